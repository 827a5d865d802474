//! Provides the OpenAPI schemas that cannot be derived from a type's definition.
//!
//! All other types of the HTTP API derive `ToSchema` where they are defined. Their doc comments become the
//! descriptions in the API reference, so these comments must not contain rustdoc links.

use std::borrow::Cow;

use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder, SchemaFormat};
use utoipa::openapi::{KnownFormat, Ref, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

use super::body::Moment;
use super::body::backoff::{BackoffBody, BackoffFields};
use super::jobs::json::JobJson;
use super::json::Millis;
use super::{
    EdgeKind, FailureId, JobView, NodeState, StartRate, StepState, WorkflowNodeState, WorkflowState,
};
use crate::access::{AccessTokenId, QueuePattern, Role};
use crate::budget::Amount;
use crate::id::{JobId, QueueName, WorkerId, WorkflowId};
use crate::job::JobState;
use crate::namespace::{NamespaceName, NamespaceState};
use crate::store::StoreStats;
use crate::time::Timestamp;
use crate::unique::{Unique, UniqueOption};

/// Implements `ToSchema` for each type, with the given schema name and schema.
macro_rules! schemas {
    ($($type:ident as $name:literal = $schema:expr;)+) => {$(
        impl PartialSchema for $type {
            fn schema() -> RefOr<Schema> {
                RefOr::<Schema>::from($schema)
            }
        }

        impl ToSchema for $type {
            fn name() -> Cow<'static, str> {
                Cow::Borrowed($name)
            }
        }
    )+};
}

schemas! {
    Timestamp as "Timestamp" = milliseconds();
    Amount as "Amount" = ObjectBuilder::new().schema_type(Type::Number).minimum(Some(0)).maximum(Some(1e12)).build();
    Millis as "Millis" = milliseconds();
    JobId as "JobId" = string().format(Some(SchemaFormat::Custom("uuid".into())));
    FailureId as "FailureId" = string().pattern(Some("^[0-9a-f]{16}$"));
    WorkerId as "WorkerId" = string();
    AccessTokenId as "AccessTokenId" = string();
    QueueName as "QueueName" = string();
    NamespaceName as "NamespaceName" = string().pattern(Some("^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$"));
    NamespaceState as "NamespaceState" =
        string().enum_values(Some(NamespaceState::ALL.map(NamespaceState::name)));
    QueuePattern as "QueuePattern" = string();
    JobState as "JobState" = string().enum_values(Some(JobState::ALL.map(JobState::name)));
    NodeState as "NodeState" = string().enum_values(Some(NodeState::ALL.map(NodeState::name)));
    WorkflowId as "WorkflowId" = string().format(Some(SchemaFormat::Custom("uuid".into())));
    WorkflowState as "WorkflowState" = string().enum_values(Some(WorkflowState::ALL.map(WorkflowState::name)));
    WorkflowNodeState as "WorkflowNodeState" =
        string().enum_values(Some(WorkflowNodeState::ALL.map(WorkflowNodeState::name)));
    EdgeKind as "EdgeKind" = string()
        .enum_values(Some([EdgeKind::Success, EdgeKind::End, EdgeKind::Death].map(EdgeKind::name)));
    StepState as "StepState" = string().enum_values(Some(StepState::ALL.map(StepState::name)));
    Role as "Role" = string().enum_values(Some(Role::ALL.map(Role::name)));
    EndState as "EndState" = string()
        .enum_values(Some(JobState::ALL.into_iter().filter(|state| state.is_final()).map(JobState::name)));
    Moment as "Moment" = OneOfBuilder::new()
        .item(milliseconds().title(Some("milliseconds since the epoch")))
        .item(string().title(Some("RFC 3339")));
    BackoffBody as "NewBackoff" =
        OneOfBuilder::new().item(Ref::from_schema_name(BackoffFields::name())).item(string());
    StoreStats as "Store" =
        ObjectBuilder::new().description(Some("Statistics of the store. The keys depend on its engine."));
}

fn string() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String)
}

fn milliseconds() -> ObjectBuilder {
    let format = SchemaFormat::KnownFormat(KnownFormat::Int64);
    ObjectBuilder::new().schema_type(Type::Integer).format(Some(format)).minimum(Some(0))
}

/// Implements `ToSchema` for a type with the schema of another type.
macro_rules! same_schema {
    ($type:ty, $described_by:ty) => {
        impl PartialSchema for $type {
            fn schema() -> RefOr<Schema> {
                <$described_by>::schema()
            }
        }

        impl ToSchema for $type {
            fn name() -> Cow<'static, str> {
                <$described_by>::name()
            }

            fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
                <$described_by>::schemas(schemas);
            }
        }
    };
}

same_schema!(JobView, JobJson<'_>);
same_schema!(Unique, UniqueJson);
same_schema!(UniqueOption, UniqueJson);

/// A final state of a job.
pub(super) enum EndState {}

/// A member of the gossip, as its id, role and address.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only its schema is used")]
pub(super) struct Member(Vec<String>);

/// The limits of a job kind. The fields are those of `QueueLimits`, except that `at_once` may be 0.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only its schema is used")]
pub(super) struct KindLimitFields {
    /// The maximum number of jobs of this kind that run at the same time. 0 pauses the kind.
    at_once: Option<u32>,
    /// The rate limit for jobs of this kind.
    rate: Option<StartRate>,
}

/// Allows at most one job with the same key.
#[derive(ToSchema)]
#[schema(as = Unique)]
#[expect(dead_code, reason = "only its schema is used")]
struct UniqueJson {
    /// The key. Defaults to the payload's values at the paths in `by`.
    #[schema(min_length = 1, max_length = 1_024)]
    key: Option<String>,
    /// Paths in the payload, such as `customer.id`, whose values form the key. Defaults to the whole payload.
    #[schema(nullable = false)]
    by: Option<Vec<String>>,
    /// Whether the key is unique among the jobs of the same kind or of the whole queue. Defaults to `kind`.
    #[schema(nullable = false, pattern = "^(kind|queue)$")]
    per: Option<String>,
    /// When the job releases its key. Defaults to `end`, or to `start` with `rerun`.
    #[schema(nullable = false, pattern = "^(start|end|success|time)$")]
    until: Option<String>,
    /// The longest time for which the job holds its key, in milliseconds. Required if `until` is `time`.
    #[schema(minimum = 1)]
    for_ms: Option<u64>,
    /// The action to take if another job already holds the key. Defaults to `skip`.
    #[schema(nullable = false, pattern = "^(skip|refuse|replace|reschedule|debounce)$")]
    on_conflict: Option<String>,
    /// Whether at most one job with the key runs and at most one waits. The waiting job starts after the
    /// running one has ended. Cannot be combined with `for_ms`, or with an `until` other than `start`.
    #[schema(nullable = false)]
    rerun: Option<bool>,
}
