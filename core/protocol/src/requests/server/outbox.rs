//! Defines the response that describes the outboxes of a server.

use serde::{Deserialize, Serialize};

use crate::id::JobId;

/// An outbox: a table in an application's PostgreSQL database whose rows the server turns into jobs. The
/// numbers of rows are refreshed about once a second, and cover the first 200,000 rows of the table.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Outbox))]
pub struct OutboxView {
    /// The name of the outbox in the server's settings.
    pub name: String,
    /// The hosts and the name of the database, without credentials.
    pub database: String,
    /// Whether the last attempt to read the table succeeded.
    pub connected: bool,
    /// Why the last attempt to read the table failed. The server keeps trying.
    pub error: Option<String>,
    /// The number of rows that have not become jobs yet, excluding refused rows.
    pub pending: u64,
    /// The age of the oldest pending row in milliseconds, or 0 if there is none.
    pub oldest_age_ms: u64,
    /// Why rows have to wait, if a queue does not accept them at the moment.
    pub waiting_reason: Option<String>,
    /// The number of rows that stay in the table because they cannot become jobs.
    pub refused: u64,
    /// The first ten refused rows.
    pub refused_rows: Vec<RefusedRow>,
    /// The number of rows that this server has enqueued and deleted since it became the owner.
    pub relayed_total: u64,
}

/// A row of an outbox that cannot become a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RefusedRow {
    /// The row's primary key.
    pub seq: i64,
    /// The id that the job would have had.
    pub id: JobId,
    /// Why the row was refused.
    pub reason: String,
}
