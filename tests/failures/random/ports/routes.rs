//! Translates write requests into calls of the HTTP API and into dashboard forms.

use serde_json::{Value, json};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::RunAt;
use windlass_core::limits::DRAIN_HOLD_MS_DEFAULT;
use windlass_core::requests::{GroupLimits, JobUpdate, Request, RetentionChange, SettingsChange, ops};
use windlass_core::schedule::{ScheduleSpec, When};

use super::http::Call;

/// Returns the HTTP API call for `request`, if there is one.
pub(super) fn api(request: &Request) -> Option<Call> {
    if let Some((id, queue, act)) = job_action(request) {
        let route = match act {
            "delete" => "DELETE /api/v1/jobs/{id}".to_owned(),
            act => format!("POST /api/v1/jobs/{{id}}/{act}"),
        };
        return Some(Call::new(&route, &[&id.to_string()]).query(&json!({"queue": queue})));
    }
    update_api(request)
        .or_else(|| queue_api(request))
        .or_else(|| routing_api(request))
        .or_else(|| other_api(request))
}

fn job_action(request: &Request) -> Option<(JobId, Option<&QueueName>, &'static str)> {
    Some(match request {
        Request::CancelJob(it) => (it.id, it.queue.as_ref(), "cancel"),
        Request::RetryJob(it) if !it.reset_attempts => (it.id, it.queue.as_ref(), "retry"),
        Request::DeleteJob(it) => (it.id, it.queue.as_ref(), "delete"),
        _ => return None,
    })
}

fn update_api(request: &Request) -> Option<Call> {
    Some(match request {
        Request::UpdateJob(ops::UpdateJob { id, queue, update }) => {
            let fields = json!({"delay_ms": delay_ms(update), "max_attempts": update.max_attempts});
            // Insert the payload as text, because its mark must stay the first member.
            let payload = update.payload.as_ref().map(|payload| String::from_utf8_lossy(&payload.data));
            let payload = payload.map(|text| format!(r#""payload":{text},"#)).unwrap_or_default();
            let body =
                format!(r#"{{{payload}"priority":{},{}"#, json!(update.priority), &fields.to_string()[1..]);
            Call::new("POST /api/v1/jobs/{id}/update", &[&id.to_string()])
                .query(&json!({"queue": queue}))
                .json(&body)
        }
        Request::FindJob(ops::FindJob { queue, job }) => Call::new("POST /api/v1/jobs/find", &[])
            .json(&json!({"queue": queue, "kind": job.kind, "unique": job.unique_option()})),
        Request::RetryJob(ops::RetryJob { id, queue, .. }) => {
            Call::new("POST /api/v1/jobs/{id}/retry", &[&id.to_string()])
                .query(&json!({"queue": queue, "reset_attempts": true}))
        }
        _ => return None,
    })
}

fn delay_ms(update: &JobUpdate) -> Option<u64> {
    if let Some(RunAt::AfterMs(ms)) = update.run_at { Some(ms) } else { None }
}

fn queue_api(request: &Request) -> Option<Call> {
    let call = |method: &str, queue: &QueueName, rest: &str| {
        Call::new(&format!("{method} /api/v1/queues/{{queue}}{rest}"), &[queue.as_str()])
    };
    let with = |mut object: Value, name: &str, value: &str| {
        object[name] = json!(value);
        object
    };
    Some(match request {
        Request::PauseQueue(ops::PauseQueue { queue }) => call("POST", queue, "/pause"),
        Request::ResumeQueue(ops::ResumeQueue { queue }) => call("POST", queue, "/resume"),
        Request::DeleteQueue(ops::DeleteQueue { queue, if_empty, running }) => {
            call("DELETE", queue, "").query(&json!({"if_empty": if_empty, "running": running}))
        }
        Request::RetryDead(it) => call("POST", &it.queue, "/dead/retry")
            .query(&json!({"kind": it.kind, "reset_attempts": it.reset_attempts.then_some(true)})),
        Request::DeleteDead(ops::DeleteDead { queue, kind }) => {
            call("POST", queue, "/dead/delete").query(&json!({"kind": kind}))
        }
        Request::ChangeQueueSettings(it) => {
            let (route, body) = part_of_settings(&it.change)?;
            call("PUT", &it.queue, route).json(&body)
        }
        Request::PurgeQueue(ops::PurgeQueue { queue, all }) => {
            call("POST", queue, "/purge").json(&json!({"all": all}))
        }
        Request::ChangeGroupLimits(it) => {
            call("PUT", &it.queue, "/groups").json(&with(json!(limits_of(it)), "groups", &it.groups))
        }
        Request::SetKindLimits(ops::SetKindLimits { queue, kind, limits }) => {
            call("PUT", queue, "/kinds").json(&with(json!(limits), "kind", kind))
        }
        _ => return None,
    })
}

/// Returns the route and the body for a change of one part of the settings.
fn part_of_settings(change: &SettingsChange) -> Option<(&'static str, Value)> {
    let parts = [
        change.retention.map(|retention| ("/retention", json!(retention))),
        change.at_once.map(|at_once| ("/limits", json!({"at_once": at_once, "rate": change.rate}))),
        change.max_length.map(|max| ("/length", json!({"max_length": max, "max_bytes": change.max_bytes}))),
        change.events.as_ref().map(|states| ("/events", json!({"states": states}))),
        change.group_by.as_ref().map(|path| ("/group-by", json!({"path": path}))),
    ];
    parts.into_iter().flatten().next()
}

fn limits_of(change: &ops::ChangeGroupLimits) -> GroupLimits {
    GroupLimits {
        at_once: change.at_once.flatten(),
        rate: change.rate.flatten(),
        weight: change.weight.flatten(),
        in_order: change.in_order == Some(Some(true)),
        dead_blocks: change.dead_blocks == Some(Some(true)),
    }
}

fn routing_api(request: &Request) -> Option<Call> {
    Some(match request {
        Request::Subscribe(to) if !to.keep_others => {
            let mut body = json!({"topics": to.topics, "filter": to.filter});
            if let Some(ms) = to.expires_ms {
                body["expires_ms"] = json!(ms);
            }
            Call::new("PUT /api/v1/subscriptions/{queue}", &[to.queue.as_str()]).json(&body)
        }
        Request::Subscribe(to) => {
            Call::new("POST /api/v1/subscriptions/{queue}/topics", &[to.queue.as_str()])
                .json(&json!({"topics": to.topics, "filter": to.filter}))
        }
        Request::PutExchange(ops::PutExchange { exchange, kind }) => {
            Call::new("PUT /api/v1/exchanges/{exchange}", &[exchange]).json(&json!({"type": kind}))
        }
        Request::DeleteExchange(ops::DeleteExchange { exchange }) => {
            Call::new("DELETE /api/v1/exchanges/{exchange}", &[exchange])
        }
        Request::BindQueue(ops::BindQueue { binding: it }) => {
            Call::new("POST /api/v1/exchanges/{exchange}/bindings", &[&it.exchange])
                .json(&json!({"queue": it.queue, "routing_key": it.routing_key, "filter": it.filter}))
        }
        Request::UnbindQueue(ops::UnbindQueue { binding: it }) => {
            Call::new("DELETE /api/v1/exchanges/{exchange}/bindings", &[&it.exchange])
                .query(&json!({"queue": it.queue, "routing_key": it.routing_key}))
        }
        _ => return None,
    })
}

fn other_api(request: &Request) -> Option<Call> {
    Some(match request {
        Request::PutSchedule(ops::PutSchedule { spec }) if spec.job.priority == 0 => {
            Call::new("POST /api/v1/schedules", &[]).json(&schedule(spec))
        }
        Request::PutSchedule(ops::PutSchedule { spec }) => {
            Call::new("PUT /api/v1/schedules/{name}", &[&spec.name]).json(&schedule(spec))
        }
        Request::PauseSchedule(ops::PauseSchedule { name }) => {
            Call::new("POST /api/v1/schedules/{name}/pause", &[name])
        }
        Request::ResumeSchedule(ops::ResumeSchedule { name }) => {
            Call::new("POST /api/v1/schedules/{name}/resume", &[name])
        }
        Request::TriggerSchedule(ops::TriggerSchedule { name, nominal: None }) => {
            Call::new("POST /api/v1/schedules/{name}/trigger", &[name])
        }
        Request::TriggerSchedule(ops::TriggerSchedule { name, nominal }) => {
            Call::new("POST /api/v1/schedules/{name}/trigger", &[name]).json(&json!({"nominal": nominal}))
        }
        Request::DeleteSchedule(ops::DeleteSchedule { name }) => {
            Call::new("DELETE /api/v1/schedules/{name}", &[name])
        }
        Request::StartBulk(spec) => Call::new("POST /api/v1/bulk", &[]).json(
            &json!({"act": spec.act, "filter": spec.filter, "pace": spec.pace, "dry_run": spec.dry_run}),
        ),
        Request::CancelBulk(ops::CancelBulk { id }) => {
            Call::new("POST /api/v1/bulk/{bulk}/cancel", &[&id.to_string()])
        }
        Request::CreateToken(ops::CreateToken { spec }) => {
            Call::new("POST /api/v1/tokens", &[]).json(&json!({
                "name": spec.name, "role": spec.role, "queues": spec.queues, "topics": spec.topics,
                "expires_in_ms": spec.expires_in_ms, "faktory": spec.faktory,
            }))
        }
        Request::CreateClusterToken(ops::CreateClusterToken { spec }) => {
            Call::new("POST /api/v1/cluster/tokens", &[])
                .json(&json!({"name": spec.name, "role": spec.role, "expires_in_ms": spec.expires_in_ms}))
        }
        Request::CreateNamespace(ops::CreateNamespace { name, change })
        | Request::ChangeNamespace(ops::ChangeNamespace { name, change }) => {
            Call::new("PUT /api/v1/namespaces/{namespace}", &[name.as_str()]).json(&json!(change))
        }
        Request::DeleteNamespace(ops::DeleteNamespace { name, force }) => {
            Call::new("DELETE /api/v1/namespaces/{namespace}", &[name.as_str()])
                .query(&json!({"force": force}))
        }
        Request::RevokeToken(ops::RevokeToken { token }) => {
            Call::new("DELETE /api/v1/tokens/{token}", &[token])
        }
        Request::ListMaintenance => Call::new("GET /api/v1/maintenance", &[]),
        Request::SetMaintenance(ops::SetMaintenance { node, is_on: true }) => {
            Call::new("PUT /api/v1/maintenance/{name}", &[node])
        }
        Request::SetMaintenance(ops::SetMaintenance { node, is_on: false }) => {
            Call::new("DELETE /api/v1/maintenance/{name}", &[node])
        }
        Request::DrainNode(ops::DrainNode { node: Some(name), hold_ms }) => {
            Call::new("POST /api/v1/nodes/{name}/drain", &[name]).query(&json!({"hold_ms": hold_ms}))
        }
        _ => return None,
    })
}

fn schedule(spec: &ScheduleSpec) -> Value {
    let mut body = json!({"name": spec.name, "zone": spec.zone, "kind": spec.job.kind});
    let options = spec.options;
    (body["catch_up"], body["catch_up_max"]) = (json!(spec.catch_up_name()), json!(options.catch_up_max));
    (body["overlap"], body["spread_ms"]) = (json!(options.overlap), json!(options.spread_ms));
    (body["from"], body["until"]) = (json!(options.from), json!(options.until));
    match &spec.when {
        When::Cron(cron) => body["cron"] = json!(cron),
        When::EveryMs(ms) => body["every_ms"] = json!(ms),
    }
    match spec.job.destination() {
        Some((exchange, key)) => (body["exchange"], body["publish"]) = (json!(exchange), json!(key)),
        None => body["queue"] = json!(spec.queue),
    }
    body
}

/// Returns the dashboard form for `request`, if there is one.
pub(super) fn form(request: &Request) -> Option<Call> {
    if let Some((action, mut fields)) = button(request) {
        (fields["do"], fields["confirm"]) = (json!(action), json!("yes"));
        return Some(Call::new("POST /do", &[]).form(&fields));
    }
    let yes = |is_set: bool| is_set.then_some("yes");
    Some(match request {
        Request::ChangeGroupLimits(it) => {
            let limits = limits_of(it);
            Call::new("POST /queues/{queue}/limits", &[it.queue.as_str()]).form(&json!({
                "groups": it.groups, "at_once": limits.at_once, "weight": limits.weight,
                "starts": limits.rate.map(|rate| rate.starts),
                "per": limits.rate.map(|rate| format!("{}ms", rate.per_ms)),
                "in_order": yes(limits.in_order), "dead_blocks": yes(limits.dead_blocks),
            }))
        }
        Request::UpdateJob(ops::UpdateJob { id, queue, update }) => {
            Call::new("POST /jobs/{id}/edit", &[&id.to_string()]).query(&json!({"queue": queue})).form(
                &json!({
                    "priority": update.priority, "max_attempts": update.max_attempts,
                    "delay_s": delay_ms(update).map(|ms| ms / 1_000),
                    "payload": update.payload.as_ref().map(|payload| String::from_utf8_lossy(&payload.data)),
                }),
            )
        }
        Request::StartBulk(spec) => Call::new("POST /bulk", &[]).form(
            &json!({"act": spec.act, "filter": spec.filter, "pace": spec.pace, "run": yes(!spec.dry_run)}),
        ),
        Request::PutSchedule(ops::PutSchedule { spec }) if spec.job.destination().is_none() => {
            let mut fields = schedule(spec);
            fields["every_s"] = json!(fields["every_ms"].take().as_u64().map(|ms| ms / 1_000));
            Call::new("POST /schedules/new", &[]).form(&fields)
        }
        _ => return None,
    })
}

fn button(request: &Request) -> Option<(String, Value)> {
    if let Some((id, queue, act)) = job_action(request) {
        return Some((format!("job:{act}"), json!({"id": id, "queue": queue})));
    }
    let (action, fields) = match request {
        Request::RetryJob(ops::RetryJob { id, queue, .. }) => {
            ("job:reset", json!({"id": id, "queue": queue}))
        }
        Request::PauseQueue(ops::PauseQueue { queue }) => ("queue:pause", json!({"queue": queue})),
        Request::ResumeQueue(ops::ResumeQueue { queue }) => ("queue:resume", json!({"queue": queue})),
        Request::DeleteQueue(ops::DeleteQueue { queue, if_empty: false, .. }) => {
            ("queue:delete", json!({"queue": queue}))
        }
        Request::PurgeQueue(ops::PurgeQueue { queue, all: false }) => {
            ("queue:purge", json!({"queue": queue}))
        }
        Request::ChangeQueueSettings(it) => settings_button(&it.queue, &it.change)?,
        Request::ChangeGroupLimits(it) if limits_of(it).is_empty() => {
            ("limits:remove", json!({"queue": it.queue, "groups": it.groups}))
        }
        Request::RetryDead(ops::RetryDead { queue, kind, reset_attempts: false }) => {
            ("dead:retry", json!({"queue": queue, "kind": kind}))
        }
        Request::DeleteDead(ops::DeleteDead { queue, kind }) => {
            ("dead:delete", json!({"queue": queue, "kind": kind}))
        }
        Request::PauseSchedule(ops::PauseSchedule { name }) => ("schedule:pause", json!({"name": name})),
        Request::ResumeSchedule(ops::ResumeSchedule { name }) => ("schedule:resume", json!({"name": name})),
        Request::TriggerSchedule(ops::TriggerSchedule { name, nominal: None }) => {
            ("schedule:trigger", json!({"name": name}))
        }
        Request::DeleteSchedule(ops::DeleteSchedule { name }) => ("schedule:delete", json!({"name": name})),
        Request::DrainNode(ops::DrainNode { node, hold_ms: DRAIN_HOLD_MS_DEFAULT }) => {
            ("node:drain", json!({"name": node}))
        }
        Request::SetMaintenance(ops::SetMaintenance { node, is_on }) => {
            (if *is_on { "node:maintain" } else { "node:resume" }, json!({"name": node}))
        }
        Request::DeleteNamespace(ops::DeleteNamespace { name, force: false }) => {
            ("namespace:delete", json!({"name": name}))
        }
        Request::CancelBulk(ops::CancelBulk { id }) => ("bulk:stop", json!({"bulk": id})),
        Request::RevokeToken(ops::RevokeToken { token }) => ("token:revoke", json!({"token": token})),
        _ => return None,
    };
    Some((action.to_owned(), fields))
}

fn settings_button(queue: &QueueName, change: &SettingsChange) -> Option<(&'static str, Value)> {
    let typed = |limit: Option<u64>| limit.map(|limit| limit.to_string()).unwrap_or_default();
    if let (Some(jobs), Some(bytes)) = (change.max_length, change.max_bytes) {
        let fields = json!({"queue": queue, "max_length": typed(jobs), "max_bytes": typed(bytes)});
        return Some(("length:set", fields));
    }
    if let Some((kind, None)) = change.on_failure.iter().flatten().flatten().next() {
        return Some(("hook:remove", json!({"queue": queue, "kind": kind})));
    }
    if let Some(path) = &change.group_by {
        return Some(("groups:by", json!({"queue": queue, "path": path})));
    }
    let retention = change.retention.flatten().filter(|retention| retention.finished_max.is_none())?;
    Some(("retention:set", retention_fields(queue, &retention)))
}

fn retention_fields(queue: &QueueName, change: &RetentionChange) -> Value {
    let text = |value: Option<Option<u64>>, unit: &str| {
        value.map(|value| value.map(|number| format!("{number}{unit}")).unwrap_or_default())
    };
    json!({
        "queue": queue, "succeeded": text(change.succeeded_ms, "ms"),
        "cancelled": text(change.cancelled_ms, "ms"), "expired": text(change.expired_ms, "ms"),
        "dead": text(change.dead_ms, "ms"), "max_bytes": text(change.max_bytes, "B"),
    })
}
