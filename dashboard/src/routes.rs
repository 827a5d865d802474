//! Defines the table of all routes. The router, the API reference and the tests all read this table, so none
//! of them can miss a route.

mod memory;
mod registration;
mod route;

pub(crate) use memory::RequestMemory;
pub(crate) use registration::{need_of, register, unknown};
pub use route::{Gate, Route, RouteMethod};
use windlass_protocol::access::{Need, Operation};
use windlass_protocol::requests::body::{JobBody, ScheduleBody, TriggerBody, UpdateBody};
use windlass_protocol::requests::{
    AccessTokenView, Alert, AuditPage, BindingView, BulkSpec, BulkView, ClusterView, ConnectionView,
    CreatedAccessToken, Erasure, ExchangeView, FailureList, FiringList, GroupsView, JobPage, JobSummary,
    JobView, LengthLimits, LengthView, NamespaceChange, NamespaceView, OutboxView, Overview, Published,
    QueueDefaults, QueueDefaultsChange, QueueEvents, QueueLimits, QueueLimitsView, QueueStatus,
    RetentionChange, RetentionView, SeriesView, SettingsChange, SettingsView, SizedQueue, Usage, WorkerView,
};
use windlass_protocol::requests::{
    BatchAdded, NodeResults, PublishedMany, SignalSent, StepPage, StepView, StreamChange, StreamConsumer,
    StreamPage, StreamView, WorkflowCounts, WorkflowPage, WorkflowStarted, WorkflowView, ops,
};

use crate::api::http_workers::{self as work, Count};
use crate::api::jobs::{Taken, TakenAll, output};
use crate::api::tokens::NewAccessToken;
use crate::api::{
    insights, messages, queues, reports, settings, steps, streams, test_clock, wait_many, workflows,
};
use crate::openapi::{NewJobs, NewMessage, NewMessages, NewWorkflow, Schedule, SignalValue, doc, query};
use crate::{api, assets, forms, handler, live, openapi, pages, sign_in};

macro_rules! gate {
    (Open) => {
        Gate::Open
    };
    ($need:ident) => {
        Gate::Needs(Need::$need)
    };
}

/// Defines a route with a handler of its own.
macro_rules! route {
    ($verb:ident $gate:ident $path:literal => $handler:path $(, $doc:expr)?) => {
        Route::new(RouteMethod::$verb, gate!($gate), $path, || handler::to($handler))$(.doc($doc))?
    };
}

/// Defines the route of a request whose fields are the path segments with the same names.
macro_rules! request {
    ($verb:ident $path:literal => $name:ident $({ $($field:ident),+ })?, $doc:expr) => {
        Route::new(RouteMethod::$verb, Gate::Needs(Operation::$name.need()), $path, || {
            api::operations::request(|_req| Ok(ops::$name $({ $($field: api::path(_req, stringify!($field))?),+ })?.into()))
        })
        .of(Operation::$name)
        .doc($doc)
    };
}

/// Defines the route of a call. Its arguments are the path segments and the members of the body.
macro_rules! call {
    ($verb:ident $path:literal => $name:ident, $doc:expr) => {
        call!($verb $name $path => $name, $doc)
    };
    // `$least` is the operation that a caller with a lesser role performs instead.
    ($verb:ident $least:ident $path:literal => $name:ident, $doc:expr) => {
        Route::new(RouteMethod::$verb, Gate::Needs(Operation::$least.need()), $path, || {
            api::operations::call(Operation::$name)
        })
        .doc($doc.returns::<<ops::$name as ops::Call>::Output>())
    };
}

/// Defines the route of a page or a form, which shows its errors as HTML pages.
macro_rules! page {
    (Post $gate:ident $path:literal => $handler:path) => {
        Route::new(RouteMethod::Post, gate!($gate), $path, || forms::once::to($handler))
    };
    ($verb:ident $gate:ident $path:literal => $handler:path) => {
        Route::new(RouteMethod::$verb, gate!($gate), $path, || pages::to($handler))
    };
}

/// The routes that every server has.
pub const ROUTES: &[Route] = &[
    route!(Post Enqueue "/api/v1/jobs" => api::jobs::enqueue,
        doc("jobs", "route.enqueue").body::<JobBody<'_>>().returns::<Taken>().status(&[200, 201])
            .errors(&[409])),
    route!(Post Enqueue "/api/v1/jobs/batch" => api::jobs::enqueue_batch,
        doc("jobs", "route.batch").body::<NewJobs>().returns::<TakenAll>().status(&[200, 201])
            .errors(&[409])),
    route!(Post Enqueue "/api/v1/events" => api::events::take,
        doc("jobs", "route.events").query(query::EVENTS).event_body().returns::<TakenAll>()
            .status(&[200, 201]).errors(&[404, 415])),
    route!(Post Enqueue "/api/v1/publish/{key}" => messages::publish,
        doc("messages", "route.publish").query(query::PUBLISH).any_body().returns::<Published>()
            .status(&[201]).errors(&[404])),
    route!(Post Enqueue "/api/v1/messages/{key}" => messages::publish_job,
        doc("messages", "route.message").query(query::MESSAGE).body::<NewMessage>().returns::<Published>()
            .status(&[201]).errors(&[404, 409])),
    route!(Post Enqueue "/api/v1/publish" => messages::publish_many,
        doc("messages", "route.publish_many").query(query::MESSAGE).body::<NewMessages>()
            .returns::<PublishedMany>().status(&[201]).errors(&[404, 409])),
    request!(Get "/api/v1/streams" => ListStreams,
        doc("streams", "route.streams").returns_list::<StreamView>()),
    request!(Get "/api/v1/streams/{stream}" => GetStream { stream },
        doc("streams", "route.stream").returns::<StreamView>().errors(&[404])),
    route!(Put Enqueue "/api/v1/streams/{stream}" => streams::put,
        doc("streams", "route.stream_put").body::<StreamChange>().returns::<StreamView>().errors(&[409])),
    request!(Delete "/api/v1/streams/{stream}" => DeleteStream { stream },
        doc("streams", "route.stream_delete").returns::<Count>().errors(&[404])),
    route!(Get Replay "/api/v1/streams/{stream}/messages" => streams::read,
        doc("streams", "route.stream_read").query(query::READ_STREAM).returns::<StreamPage>()
            .errors(&[404, 409, 422])),
    route!(Put Consume "/api/v1/streams/{stream}/consumers/{name}" => streams::put_consumer,
        doc("streams", "route.consumer_put").body::<streams::NewPosition>().returns::<StreamConsumer>()
            .errors(&[404, 409])),
    route!(Delete Consume "/api/v1/streams/{stream}/consumers/{name}" => streams::delete_consumer,
        doc("streams", "route.consumer_delete").returns::<Count>().errors(&[404, 422])),
    route!(Put Enqueue "/api/v1/subscriptions/{queue}" => messages::subscribe,
        doc("messages", "route.subscribe").body::<messages::Topics>().returns::<Count>()
            .errors(&[404, 409])),
    route!(Post Enqueue "/api/v1/subscriptions/{queue}/topics" => messages::add_topics,
        doc("messages", "route.add_topics").body::<messages::AddedTopics>().returns::<Count>()
            .errors(&[404, 409])),
    route!(Get Read "/api/v1/route" => messages::route,
        doc("messages", "route.route").query(query::ROUTE).returns_list::<BindingView>().errors(&[404, 422])),
    request!(Get "/api/v1/exchanges" => ListExchanges,
        doc("messages", "route.exchanges").returns_list::<ExchangeView>()),
    route!(Put Enqueue "/api/v1/exchanges/{exchange}" => messages::put_exchange,
        doc("messages", "route.exchange_put").body::<messages::NewExchange>().returns::<Count>()
            .errors(&[409])),
    request!(Delete "/api/v1/exchanges/{exchange}" => DeleteExchange { exchange },
        doc("messages", "route.exchange_delete").returns::<Count>().errors(&[404, 422])),
    route!(Post Enqueue "/api/v1/exchanges/{exchange}/bindings" => messages::bind,
        doc("messages", "route.bind").body::<messages::NewBinding>().returns::<Count>().errors(&[404, 409])),
    route!(Delete Consume "/api/v1/exchanges/{exchange}/bindings" => messages::unbind,
        doc("messages", "route.unbind").query(query::UNBIND).returns::<Count>().errors(&[404, 422])),
    route!(Get Read "/api/v1/jobs" => api::jobs::list,
        doc("jobs", "route.jobs").query(query::LIST_JOBS).returns::<JobPage>().errors(&[404, 422]))
    .of(Operation::SearchJobs),
    // These five routes must precede `/api/v1/jobs/{id}`, which matches the same paths.
    route!(Post Look "/api/v1/jobs/find" => api::jobs::find,
        doc("jobs", "route.find").body::<JobBody<'_>>().returns::<JobView>().errors(&[404])),
    route!(Post Enqueue "/api/v1/jobs/signal" => steps::signal_by_key,
        doc("steps", "route.signal_by_key").body::<steps::SignalByKeyBody<'_>>().returns::<SignalSent>()
            .errors(&[404, 409])),
    route!(Post Look "/api/v1/jobs/wait" => wait_many::wait_for_jobs,
        doc("jobs", "route.wait_many").body::<wait_many::WaitForJobs>().returns::<wait_many::EndedJobs>()),
    route!(Post Look "/api/v1/jobs/follow" => output::follow_many,
        doc("jobs", "route.follow").body::<ops::FollowJobs>().returns::<ops::OutputPages>()),
    route!(Get Read "/api/v1/jobs/summary" => insights::summary,
        doc("jobs", "route.summary").query(query::SUMMARY).returns::<JobSummary>().errors(&[404, 422]))
    .of(Operation::SummarizeJobs),
    route!(Get Look "/api/v1/jobs/{id}" => api::jobs::get,
        doc("jobs", "route.job").query(query::ONE_JOB).returns::<JobView>().errors(&[404, 409, 422])),
    route!(Get Look "/api/v1/jobs/{id}/wait" => api::jobs::wait,
        doc("jobs", "route.wait").query(query::WAIT).returns::<JobView>().errors(&[404, 409, 410, 422, 504])),
    route!(Get Look "/api/v1/jobs/{id}/output" => output::read,
        doc("jobs", "route.output").query(query::OUTPUT).returns::<ops::OutputPage>()
            .errors(&[404, 409, 422])),
    route!(Post Enqueue "/api/v1/jobs/{id}/cancel" => api::jobs::cancel,
        doc("jobs", "route.cancel").query(query::ONE_JOB).returns::<JobView>().errors(&[404, 409, 422]))
    .of(Operation::CancelJob),
    route!(Post Steer "/api/v1/jobs/{id}/terminate" => api::jobs::terminate,
        doc("jobs", "route.terminate").query(query::ONE_JOB).returns::<JobView>().errors(&[404, 409, 422])),
    route!(Post Enqueue "/api/v1/jobs/{id}/update" => api::jobs::update,
        doc("jobs", "route.update").query(query::ONE_JOB).body::<UpdateBody<'_>>().returns::<JobView>()
            .errors(&[404, 409])),
    route!(Post Steer "/api/v1/jobs/{id}/retry" => api::jobs::retry,
        doc("jobs", "route.retry").query(query::RETRY).returns::<JobView>().errors(&[404, 409, 422]))
    .of(Operation::RetryJob),
    route!(Post Steer "/api/v1/jobs/{id}/copy" => api::job_copy::copy,
        doc("jobs", "route.copy").query(query::ONE_JOB).optional_body::<api::job_copy::JobCopy<'_>>()
            .returns::<Taken>().status(&[200, 201]).errors(&[404, 409])),
    route!(Delete Steer "/api/v1/jobs/{id}" => api::jobs::delete,
        doc("jobs", "route.delete").query(query::ONE_JOB).returns::<Count>().errors(&[404, 409, 422])),
    route!(Get Read "/api/v1/failures" => insights::failures,
        doc("jobs", "route.failures").query(query::FAILURES).returns::<FailureList>().errors(&[404, 422])),
    route!(Get Read "/api/v1/failures/{failure}" => insights::failure,
        doc("jobs", "route.failure").query(query::FAILURES).returns::<FailureList>().errors(&[404, 422])),
    route!(Post Work "/api/v1/fetch" => work::fetch,
        doc("work", "route.fetch").optional_body::<work::FetchBody>().returns::<work::FetchedJson<'_>>()),
    route!(Post Work "/api/v1/heartbeat" => work::heartbeat_all,
        doc("work", "route.heartbeat_all").body::<work::HeartbeatBody>().returns::<work::Standings>()),
    route!(Post Work "/api/v1/reports" => reports::report_all,
        doc("work", "route.reports").body::<reports::ReportsBody<'_>>().returns::<reports::ReportStatuses>()),
    route!(Post Work "/api/v1/jobs/{id}/ack" => work::ack,
        doc("work", "route.ack").body::<work::AckBody<'_>>().returns::<Count>().errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/fail" => work::fail,
        doc("work", "route.fail").body::<work::FailBody>().returns::<Count>().errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/snooze" => work::snooze,
        doc("work", "route.snooze").body::<work::SnoozeBody>().returns::<Count>().errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/release" => work::release,
        doc("work", "route.release").body::<work::LeaseBody>().returns::<Count>().errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/heartbeat" => work::heartbeat,
        doc("work", "route.heartbeat").body::<work::LeaseBody>().returns::<work::Standing>().errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/progress" => work::progress,
        doc("work", "route.progress").body::<work::ProgressBody>().returns::<work::Standing>()
            .errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/output" => output::emit,
        doc("work", "route.emit").body::<output::NewOutput>().returns::<ops::Accepted>().errors(&[409])),
    route!(Post Work "/api/v1/output" => output::emit_many,
        doc("work", "route.emit_many").body::<output::NewOutputs>().returns::<output::OutputStored>()),
    route!(Get Look "/api/v1/jobs/{id}/steps" => steps::list,
        doc("steps", "route.steps").query(query::STEPS).returns::<StepPage>().errors(&[404, 409, 422])),
    route!(Put Work "/api/v1/jobs/{id}/steps/{name}" => steps::save,
        doc("steps", "route.step_save").body::<steps::SaveBody<'_>>().returns::<ops::StepSaved>()
            .errors(&[404, 409])),
    route!(Post Work "/api/v1/jobs/{id}/steps/{name}/wait" => steps::wait,
        doc("steps", "route.step_wait").body::<steps::WaitBody>().returns::<StepView>().errors(&[404, 409])),
    route!(Post Work "/api/v1/jobs/{id}/waits" => steps::wait_for_any,
        doc("steps", "route.waits").body::<steps::WaitsBody>().returns::<ops::EndedWaits>()
            .errors(&[404, 409])),
    route!(Post Work "/api/v1/jobs/{id}/wake" => steps::wake,
        doc("steps", "route.wake").body::<steps::LateCallBody>().returns::<ops::JobWoken>()
            .errors(&[404, 409])),
    route!(Post Work "/api/v1/jobs/{id}/children/{name}/cancel" => steps::cancel_children,
        doc("steps", "route.children_cancel").body::<work::LeaseBody>().returns::<Count>().errors(&[409])),
    call!(Post "/api/v1/step-failures/reset" => ResetFailures,
        doc("steps", "route.failures_reset").body::<ops::ResetFailures>()),
    call!(Get "/api/v1/time" => GetTime, doc("steps", "route.time")),
    request!(Get "/api/v1/budgets" => ListBudgets,
        doc("budgets", "route.budgets").returns_list::<ops::BudgetView>()),
    request!(Get "/api/v1/budgets/{budget}" => GetBudget { budget },
        doc("budgets", "route.budget").returns::<ops::BudgetView>().errors(&[404])),
    call!(Put "/api/v1/budgets/{budget}" => SetBudget,
        doc("budgets", "route.budget_set").body::<ops::SetBudget>().errors(&[409])),
    route!(Delete Steer "/api/v1/budgets/{budget}" => api::budgets::delete,
        doc("budgets", "route.budget_delete").query(query::DELETE_BUDGET).returns::<Count>().errors(&[404, 409])),
    call!(Post CompareDeclarations "/api/v1/budgets/{budget}/declarations" => DeclareBudget,
        doc("budgets", "route.budget_declare").body::<ops::DeclareBudget>().errors(&[409])),
    route!(Post Work "/api/v1/jobs/{id}/draws" => api::budgets::draw,
        doc("budgets", "route.draw").body::<api::budgets::DrawBody>().returns::<ops::Drawn>().errors(&[404, 409])),
    route!(Put Work "/api/v1/jobs/{id}/draws/{draw}" => api::budgets::correct,
        doc("budgets", "route.draw_correct").body::<api::budgets::CorrectionBody>().returns::<Count>()
            .errors(&[404, 409])),
    route!(Post Enqueue "/api/v1/jobs/{id}/signals/{name}" => steps::signal,
        doc("steps", "route.signal").query(query::SIGNAL).optional_body::<SignalValue>()
            .returns::<SignalSent>().errors(&[404, 409])),
    route!(Post Enqueue "/api/v1/jobs/{id}/series/{name}" => steps::append,
        doc("steps", "route.series_append").query(query::ONE_JOB).optional_body::<SignalValue>()
            .returns::<SignalSent>().errors(&[404, 409])),
    route!(Post Work "/api/v1/jobs/{id}/wake-on-cancel" => steps::wake_on_cancel,
        doc("steps", "route.wake_on_cancel").body::<work::LeaseBody>().returns::<Count>().errors(&[409])),
    route!(Delete Steer "/api/v1/jobs/{id}/steps/{name}" => steps::reset_step,
        doc("steps", "route.step_reset").query(query::ONE_JOB).returns::<Count>().errors(&[404, 409, 422])),
    route!(Delete Steer "/api/v1/jobs/{id}/signals/{name}" => steps::reset_signal,
        doc("steps", "route.signal_reset").query(query::ONE_JOB).returns::<Count>().errors(&[404, 409, 422])),
    request!(Get "/api/v1/workflow-counts" => CountWorkflows,
        doc("workflows", "route.workflow_counts").returns::<WorkflowCounts>()),
    route!(Post Enqueue "/api/v1/workflows" => workflows::start,
        doc("workflows", "route.workflow_start").body::<NewWorkflow>().returns::<WorkflowStarted>()
            .status(&[200, 201]).errors(&[404, 409])),
    route!(Get Read "/api/v1/workflows" => workflows::list,
        doc("workflows", "route.workflows").query(query::WORKFLOWS).returns::<WorkflowPage>().errors(&[422]))
    .of(Operation::ListWorkflows),
    request!(Get "/api/v1/workflows/{workflow}" => GetWorkflow { workflow },
        doc("workflows", "route.workflow").returns::<WorkflowView>().errors(&[404, 422])),
    request!(Delete "/api/v1/workflows/{workflow}" => DeleteWorkflow { workflow },
        doc("workflows", "route.workflow_delete").returns::<Count>().errors(&[404, 409, 422])),
    route!(Get Look "/api/v1/workflows/{workflow}/size" => workflows::size,
        doc("workflows", "route.workflow_size").returns::<workflows::WorkflowSize>().errors(&[404, 422])),
    route!(Get Look "/api/v1/workflows/{workflow}/wait" => workflows::wait,
        doc("workflows", "route.workflow_wait").query(query::WAIT_WORKFLOW).returns::<WorkflowView>()
            .errors(&[404, 422, 504])),
    request!(Post "/api/v1/workflows/{workflow}/cancel" => CancelWorkflow { workflow },
        doc("workflows", "route.workflow_cancel").returns::<WorkflowView>().errors(&[404, 409, 422])),
    request!(Post "/api/v1/workflows/{workflow}/terminate" => TerminateWorkflow { workflow },
        doc("workflows", "route.workflow_terminate").returns::<WorkflowView>().errors(&[404, 409, 422])),
    request!(Post "/api/v1/workflows/{workflow}/retry" => RetryWorkflow { workflow },
        doc("workflows", "route.workflow_retry").returns::<Count>().errors(&[404, 409, 422])),
    route!(Get Look "/api/v1/workflows/{workflow}/nodes/{node}/results" => workflows::results,
        doc("workflows", "route.node_results").query(query::RESULTS).returns::<NodeResults>()
            .errors(&[404, 409, 422])),
    route!(Post Enqueue "/api/v1/workflows/{workflow}/nodes/{node}/jobs" => workflows::add,
        doc("workflows", "route.batch_add").body::<NewJobs>().returns::<BatchAdded>().errors(&[404, 409])),
    route!(Put Enqueue "/api/v1/workflows/{workflow}/nodes/{node}/jobs/{offset}" => workflows::add,
        doc("workflows", "route.batch_add_at").body::<NewJobs>().returns::<BatchAdded>().errors(&[404, 409])),
    route!(Post Enqueue "/api/v1/workflows/{workflow}/nodes/{node}/signals/{name}" => steps::signal_node,
        doc("workflows", "route.node_signal").query(query::NODE_SIGNAL).optional_body::<SignalValue>()
            .returns::<SignalSent>().errors(&[404, 409])),
    route!(Post Enqueue "/api/v1/workflows/{workflow}/nodes/{node}/close" => workflows::close,
        doc("workflows", "route.batch_close").returns::<Count>().errors(&[404, 409, 422])),
    call!(Post "/api/v1/erasures/count" => CountErasure,
        doc("bulk", "route.erasure_count").body::<api::erasures::Selection>()),
    route!(Post Steer "/api/v1/erasures" => api::erasures::start,
        doc("bulk", "route.erasure_start").body::<api::erasures::Selection>().returns::<Erasure>()
            .status(&[202])),
    request!(Get "/api/v1/erasures" => ListErasures, doc("bulk", "route.erasures").returns_list::<Erasure>()),
    route!(Get Review "/api/v1/erasures/{erasure}" => api::erasures::get,
        doc("bulk", "route.erasure").returns::<Erasure>().errors(&[404])),
    route!(Post Steer "/api/v1/bulk" => api::bulk::start,
        doc("bulk", "route.bulk_start").body::<BulkSpec>().returns::<BulkView>().status(&[202])),
    request!(Get "/api/v1/bulk" => ListBulks,
        doc("bulk", "route.bulk_list").returns_list::<BulkView>()),
    route!(Get Read "/api/v1/bulk/{bulk}" => api::bulk::get,
        doc("bulk", "route.bulk_get").returns::<BulkView>().errors(&[404])),
    route!(Post Steer "/api/v1/bulk/{bulk}/cancel" => api::bulk::cancel,
        doc("bulk", "route.bulk_cancel").returns::<BulkView>().errors(&[404, 409])),
    route!(Get Read "/api/v1/queues" => queues::list,
        doc("queues", "route.queues").returns_list::<SizedQueue>()),
    request!(Get "/api/v1/queues/{queue}" => GetQueue { queue },
        doc("queues", "route.queue").returns::<QueueStatus>().errors(&[404])),
    request!(Post "/api/v1/queues/{queue}/pause" => PauseQueue { queue },
        doc("queues", "route.pause").returns::<Count>().errors(&[404])),
    request!(Post "/api/v1/queues/{queue}/resume" => ResumeQueue { queue },
        doc("queues", "route.resume").returns::<Count>().errors(&[404])),
    route!(Delete Steer "/api/v1/queues/{queue}" => queues::delete,
        doc("queues", "route.queue_delete").query(query::DELETE_QUEUE).returns::<Count>()
            .errors(&[404, 409])),
    route!(Get Read "/api/v1/queues/{queue}/settings" => settings::get,
        doc("queues", "route.settings").returns::<SettingsView>().errors(&[404])),
    route!(Patch Steer "/api/v1/queues/{queue}/settings" => settings::patch,
        doc("queues", "route.settings_patch").body::<SettingsChange>().returns::<SettingsView>()),
    request!(Get "/api/v1/queue-defaults" => GetQueueDefaults,
        doc("queues", "route.defaults").returns::<QueueDefaults>()),
    route!(Patch Steer "/api/v1/queue-defaults" => settings::patch_defaults,
        doc("queues", "route.defaults_patch").body::<QueueDefaultsChange>().returns::<QueueDefaults>()),
    request!(Get "/api/v1/usage" => GetUsage,
        doc("queues", "route.usage").returns::<Usage>()),
    route!(Get Read "/api/v1/queues/{queue}/retention" => settings::retention,
        doc("queues", "route.retention").returns::<RetentionView>().errors(&[404])),
    route!(Put Steer "/api/v1/queues/{queue}/retention" => settings::put_retention,
        doc("queues", "route.retention_put").body::<RetentionChange>().returns::<RetentionView>()
            .errors(&[404])),
    route!(Get Read "/api/v1/queues/{queue}/limits" => settings::limits,
        doc("queues", "route.limits").returns::<QueueLimitsView>().errors(&[404])),
    route!(Put Steer "/api/v1/queues/{queue}/limits" => settings::put_limits,
        doc("queues", "route.limits_put").body::<QueueLimits>().returns::<QueueLimitsView>()),
    route!(Get Read "/api/v1/queues/{queue}/length" => settings::length,
        doc("queues", "route.length").returns::<LengthView>().errors(&[404])),
    route!(Put Steer "/api/v1/queues/{queue}/length" => settings::put_length,
        doc("queues", "route.length_put").body::<LengthLimits>().returns::<LengthView>()),
    route!(Post Steer "/api/v1/queues/{queue}/purge" => queues::purge,
        doc("queues", "route.purge").optional_body::<queues::Purge>().returns::<Count>().errors(&[404])),
    route!(Get Read "/api/v1/queues/{queue}/events" => settings::events,
        doc("queues", "route.queue_events").returns::<QueueEvents>().errors(&[404])),
    route!(Put Steer "/api/v1/queues/{queue}/events" => settings::put_events,
        doc("queues", "route.queue_events_put").body::<QueueEvents>().returns::<QueueEvents>()),
    request!(Get "/api/v1/queues/{queue}/groups" => ListGroups { queue },
        doc("queues", "route.groups").returns::<GroupsView>().errors(&[404])),
    route!(Put Steer "/api/v1/queues/{queue}/groups" => queues::put_groups,
        doc("queues", "route.groups_put").body::<queues::LimitsOfGroups>().returns::<GroupsView>()),
    route!(Put Steer "/api/v1/queues/{queue}/kinds" => queues::put_kinds,
        doc("queues", "route.kinds_put").body::<queues::LimitsOfKind>().returns::<GroupsView>()),
    route!(Put Steer "/api/v1/queues/{queue}/group-by" => settings::put_group_by,
        doc("queues", "route.group_by_put").body::<queues::GroupBy>().returns::<GroupsView>()),
    route!(Post Steer "/api/v1/queues/{queue}/dead/retry" => queues::retry_dead,
        doc("queues", "route.dead_retry").query(query::RETRY_DEAD).returns::<Count>().errors(&[404])),
    route!(Post Steer "/api/v1/queues/{queue}/dead/delete" => queues::delete_dead,
        doc("queues", "route.dead_delete").query(query::DEAD_JOBS).returns::<Count>().errors(&[404])),
    call!(Post "/api/v1/queues/{queue}/dead-letters/return" => ReturnDeadLetters,
        doc("queues", "route.letters_return").optional_body::<ops::ReturnDeadLetters>().errors(&[404])),
    request!(Get "/api/v1/workers" => ListWorkers,
        doc("workers", "route.workers").returns_list::<WorkerView>()),
    route!(Delete Work "/api/v1/workers/{worker}" => work::leave,
        doc("work", "route.leave").returns::<Count>().errors(&[404])),
    route!(Post Work "/api/v1/workers/{worker}/lost" => work::lose,
        doc("work", "route.worker_lost").body::<work::LostBody>().returns::<Count>().errors(&[404])),
    call!(Post "/api/v1/workers/{worker}/stopping" => AnnounceStop,
        doc("work", "route.worker_stopping").errors(&[404, 422])),
    call!(Post "/api/v1/workers/{worker}/blocked" => AnnounceBlock,
        doc("work", "route.worker_blocked").errors(&[404, 422])),
    call!(Put "/api/v1/workers/{worker}/limit" => LimitWorker,
        doc("workers", "route.worker_limit").body::<ops::LimitWorker>().errors(&[404])),
    route!(Get Replay "/api/v1/demand" => queues::demand,
        doc("workers", "route.demand").query(query::DEMAND).returns::<ops::Demand>().errors(&[422])),
    request!(Get "/api/v1/connections" => ListConnections,
        doc("workers", "route.connections").returns_list::<ConnectionView>()),
    route!(Get Read "/api/v1/alerts" => insights::alerts,
        doc("overview", "route.alerts").returns_list::<Alert>()),
    call!(Get "/api/v1/alerts/status" => GetAlerts, doc("overview", "route.alert_status")),
    call!(Post "/api/v1/alerts/silence" => SilenceAlert,
        doc("overview", "route.alert_silence").body::<ops::SilenceAlert>().errors(&[409])),
    call!(Post "/api/v1/alerts/test" => TestAlerts, doc("overview", "route.alert_test").errors(&[409])),
    call!(Post "/api/v1/clock/accept" => AcceptClock,
        doc("overview", "route.clock_accept").optional_body::<ops::AcceptClock>()),
    call!(Get "/api/v1/store" => GetStore, doc("overview", "route.store")),
    call!(Post "/api/v1/store/rewrite" => RewriteStore, doc("overview", "route.store_rewrite")),
    call!(Put "/api/v1/queues/{queue}/alerts" => SetQueueAlerts,
        doc("queues", "route.queue_alerts").optional_body::<ops::SetQueueAlerts>().errors(&[409])),
    call!(Post CompareDeclarations "/api/v1/queues/{queue}/declarations" => DeclareQueue,
        doc("queues", "route.queue_declare").body::<ops::DeclareQueue>().errors(&[409])),
    route!(Get Read "/api/v1/series" => insights::series,
        doc("overview", "route.series").query(query::SERIES).returns::<SeriesView>().errors(&[422])),
    route!(Post Enqueue "/api/v1/annotations" => insights::annotate,
        doc("overview", "route.annotate").body::<insights::NewAnnotation>().returns::<Count>().status(&[201])),
    request!(Get "/api/v1/overview" => GetOverview,
        doc("overview", "route.overview").returns::<Overview>()),
    request!(Get "/api/v1/outboxes" => ListOutboxes,
        doc("overview", "route.outboxes").returns_list::<OutboxView>()),
    request!(Get "/api/v1/outboxes/databases" => ListOutboxDatabases,
        doc("overview", "route.outbox_databases").returns_list::<String>()),
    request!(Get "/api/v1/cluster" => GetCluster,
        doc("cluster", "route.cluster").returns::<ClusterView>()),
    route!(Post Steer "/api/v1/nodes/{name}/drain" => api::cluster::drain,
        doc("cluster", "route.node_drain").query(query::DRAIN).returns::<Count>()
            .errors(&[404, 409, 422, 504])),
    request!(Get "/api/v1/maintenance" => ListMaintenance,
        doc("cluster", "route.maintenance").returns_list::<String>()),
    route!(Put Steer "/api/v1/maintenance/{name}" => api::cluster::begin_maintenance,
        doc("cluster", "route.maintenance_begin").returns::<Count>().errors(&[404, 409])),
    route!(Delete Steer "/api/v1/maintenance/{name}" => api::cluster::end_maintenance,
        doc("cluster", "route.maintenance_end").returns::<Count>().errors(&[404, 409])),
    request!(Get "/api/v1/namespaces" => ListNamespaces,
        doc("namespaces", "route.namespaces").returns_list::<NamespaceView>()),
    route!(Get Read "/api/v1/namespaces/{namespace}" => api::namespaces::get,
        doc("namespaces", "route.namespace").returns::<NamespaceView>().errors(&[404])),
    route!(Put Manage "/api/v1/namespaces/{namespace}" => api::namespaces::put,
        doc("namespaces", "route.namespace_put").optional_body::<NamespaceChange>().returns::<NamespaceView>()
            .status(&[200, 201]).errors(&[404, 409])),
    route!(Delete Manage "/api/v1/namespaces/{namespace}" => api::namespaces::delete,
        doc("namespaces", "route.namespace_delete").query(query::DELETE_NAMESPACE).returns::<Count>()
            .errors(&[404, 409, 422])),
    request!(Get "/api/v1/schedules" => ListSchedules,
        doc("schedules", "route.schedules").returns_list::<Schedule>()),
    route!(Post Steer "/api/v1/schedules" => api::schedules::put,
        doc("schedules", "route.schedule_put").body::<ScheduleBody<'_>>().returns::<Schedule>()
            .errors(&[404, 409])),
    request!(Get "/api/v1/schedules/{name}" => GetSchedule { name },
        doc("schedules", "route.schedule").returns::<Schedule>().errors(&[404])),
    route!(Put Steer "/api/v1/schedules/{name}" => api::schedules::put,
        doc("schedules", "route.schedule_put_named").body::<ScheduleBody<'_>>().returns::<Schedule>()
            .errors(&[404, 409])),
    request!(Delete "/api/v1/schedules/{name}" => DeleteSchedule { name },
        doc("schedules", "route.schedule_delete").returns::<Count>().errors(&[404])),
    request!(Post "/api/v1/schedules/{name}/pause" => PauseSchedule { name },
        doc("schedules", "route.schedule_pause").returns::<Schedule>().errors(&[404])),
    request!(Post "/api/v1/schedules/{name}/resume" => ResumeSchedule { name },
        doc("schedules", "route.schedule_resume").returns::<Schedule>().errors(&[404])),
    route!(Post Steer "/api/v1/schedules/{name}/trigger" => api::schedules::trigger,
        doc("schedules", "route.schedule_trigger").optional_body::<TriggerBody>().returns::<Taken>()
            .status(&[201, 200]).errors(&[404, 409, 422])),
    request!(Get "/api/v1/schedules/{name}/firings" => ListFirings { name },
        doc("schedules", "route.schedule_firings").returns::<FiringList>().errors(&[404])),
    call!(Get "/api/v1/schedules/{name}/runs" => ListRuns, doc("schedules", "route.schedule_runs").errors(&[404])),
    call!(Get "/api/v1/schedule-runs" => ListLastRuns, doc("schedules", "route.last_runs")),
    request!(Get "/api/v1/tokens" => ListTokens,
        doc("access", "route.tokens").returns_list::<AccessTokenView>()),
    route!(Post Manage "/api/v1/tokens" => api::tokens::create,
        doc("access", "route.token_create").body::<NewAccessToken>().returns::<CreatedAccessToken>()
            .status(&[201]).errors(&[409])),
    request!(Delete "/api/v1/tokens/{token}" => RevokeToken { token },
        doc("access", "route.token_revoke").returns::<AccessTokenView>().errors(&[404, 409])),
    request!(Get "/api/v1/cluster/tokens" => ListClusterTokens,
        doc("access", "route.cluster_tokens").returns_list::<AccessTokenView>()),
    route!(Post Manage "/api/v1/cluster/tokens" => api::tokens::create_for_cluster,
        doc("access", "route.cluster_token_create").body::<NewAccessToken>().returns::<CreatedAccessToken>()
            .status(&[201]).errors(&[409])),
    route!(Get Manage "/api/v1/backup" => api::backup::download,
        doc("overview", "route.backup").returns_archive()),
    route!(Get Review "/api/v1/audit" => api::tokens::audit,
        doc("access", "route.audit").query(query::AUDIT).returns::<AuditPage>().errors(&[422])),
    route!(Get Known "/api/v1/openapi.json" => openapi::serve,
        doc("overview", "route.openapi")),
    route!(Get Read "/metrics" => api::metrics::metrics,
        doc("health", "route.metrics").returns_text()),
    route!(Get Read "/metrics/owned" => api::metrics::owned::serve,
        doc("health", "route.metrics_owned").returns_text()),
    route!(Get Open "/metrics/node" => api::metrics::node,
        doc("health", "route.metrics_node").returns_text()),
    route!(Get Open "/healthz" => api::metrics::healthz,
        doc("health", "route.healthz").returns_text()),
    route!(Get Open "/readyz" => api::metrics::readyz,
        doc("health", "route.readyz").query(query::READY).returns_text()),
    page!(Get Read "/" => pages::overview::show),
    page!(Get Read "/failures" => pages::failures::show),
    page!(Get Read "/failures/{failure}" => pages::failure::show),
    page!(Get Read "/queues" => pages::queues::show),
    page!(Get Read "/queues/{queue}" => pages::queue::show),
    page!(Get Steer "/queues/{queue}/limits" => forms::queue_limits::show),
    page!(Post Steer "/queues/{queue}/limits" => forms::queue_limits::submit),
    page!(Get Read "/budgets" => pages::budgets::show_list),
    page!(Get Read "/budgets/{budget}" => pages::budgets::show),
    page!(Get Read "/exchanges" => pages::exchanges::show),
    page!(Get Read "/streams" => pages::streams::show),
    page!(Get Read "/streams/{stream}" => pages::stream::show),
    page!(Get Read "/jobs" => pages::jobs::show),
    page!(Get Look "/jobs/{id}" => pages::job::show),
    page!(Get Steer "/jobs/{id}/edit" => forms::job_edit::show),
    page!(Post Steer "/jobs/{id}/edit" => forms::job_edit::submit),
    page!(Get Steer "/jobs/{id}/copy" => forms::job_copy::show),
    page!(Post Steer "/jobs/{id}/copy" => forms::job_copy::submit),
    page!(Get Read "/workflows" => pages::workflows::show),
    page!(Get Look "/workflows/{workflow}" => pages::workflow::show),
    page!(Get Read "/bulk" => pages::bulks::show),
    page!(Post Steer "/bulk" => forms::bulk::submit),
    page!(Get Read "/bulk/{bulk}" => pages::bulk::show),
    page!(Get Read "/workers" => pages::workers::show),
    page!(Get Read "/cluster" => pages::cluster::show),
    page!(Get Read "/namespaces" => pages::namespaces::show),
    page!(Get Read "/schedules" => pages::schedules::show),
    page!(Get Read "/schedules/{name}/firings" => pages::firings::show),
    page!(Get Read "/schedules/{name}" => pages::firings::redirect),
    page!(Get Steer "/schedules/new" => forms::schedule::show),
    page!(Post Steer "/schedules/new" => forms::schedule::submit),
    page!(Get Enqueue "/enqueue" => forms::enqueue::show),
    page!(Post Enqueue "/enqueue" => forms::enqueue::submit),
    page!(Post Steer "/do" => forms::action::submit),
    page!(Get Review "/erasures" => forms::erasures::show),
    page!(Post Steer "/erasures" => forms::erasures::submit),
    page!(Get Review "/audit" => pages::audit::show),
    page!(Get Open "/login" => sign_in::login::show),
    page!(Post Open "/login" => sign_in::login::submit),
    route!(Post Open "/logout" => sign_in::login::leave),
    page!(Get Known "/docs/api" => pages::docs::show),
    route!(Get Look "/live" => live::stream),
    route!(Get Open "/assets/{version}/{file:.+}" => assets::serve),
    route!(Get Read "/api/overview" => api::rabbitmq::overview),
    route!(Get Read "/api/queues" => api::rabbitmq::queues),
    route!(Get Read "/api/queues/{vhost}" => api::rabbitmq::queues),
    route!(Get Read "/api/queues/{vhost}/{queue}" => api::rabbitmq::queue),
    route!(Get Read "/api/vhosts" => api::rabbitmq_objects::virtual_hosts),
    route!(Get Read "/api/nodes" => api::rabbitmq_objects::nodes),
    route!(Get Read "/api/exchanges" => api::rabbitmq_objects::exchanges),
    route!(Get Read "/api/exchanges/{vhost}" => api::rabbitmq_objects::exchanges),
    route!(Get Read "/api/channels" => api::rabbitmq_objects::channels),
    route!(Get Read "/api/nodes/{rabbit_node}" => api::rabbitmq_objects::node),
    route!(Get Read "/api/exchanges/{vhost}/{exchange}" => api::rabbitmq_objects::exchanges),
    route!(Get Read "/api/bindings" => api::rabbitmq_objects::bindings),
    route!(Get Read "/api/bindings/{vhost}" => api::rabbitmq_objects::bindings),
    route!(Get Read "/api/vhosts/{vhost}" => api::rabbitmq_objects::one_virtual_host),
    route!(Put Known "/api/vhosts/{vhost}" => api::rabbitmq_objects::put_virtual_host),
    route!(Get Read "/api/vhosts/{vhost}/connections" => api::rabbitmq_objects::connections),
    route!(Get Read "/api/connections" => api::rabbitmq_objects::connections),
    route!(Get Read "/api/consumers" => api::rabbitmq_objects::consumers),
    route!(Get Read "/api/consumers/{vhost}" => api::rabbitmq_objects::consumers),
    route!(Get Known "/api/whoami" => api::rabbitmq_objects::whoami),
    route!(Get Known "/api/health/checks/{check}" => api::rabbitmq::health),
    route!(Get Known "/api/healthchecks/node" => api::rabbitmq::health),
    route!(Get Known "/api/aliveness-test/{vhost}" => api::rabbitmq::health),
    page!(Get Manage "/tokens" => forms::tokens::show),
    page!(Post Manage "/tokens" => forms::tokens::submit),
];

/// The additional routes of a server that was started with `--test`.
const TEST_ROUTES: &[Route] = &[
    route!(Get Known "/api/v1/test/clock" => test_clock::get,
        doc("test", "route.test_clock").returns::<test_clock::TestClock>()),
    route!(Post Manage "/api/v1/test/advance" => test_clock::advance,
        doc("test", "route.test_advance").body::<test_clock::Advance>().returns::<test_clock::TestClock>()),
];

/// Returns the routes of a server with or without a test clock.
pub(crate) fn served(has_test_clock: bool) -> impl Iterator<Item = &'static Route> + Clone {
    ROUTES.iter().chain(if has_test_clock { TEST_ROUTES } else { &[] })
}

/// Whether `path` is the path of a route that exists only with a test clock.
pub(crate) fn needs_test_clock(path: &str) -> bool {
    TEST_ROUTES.iter().any(|route| route.path == path)
}
