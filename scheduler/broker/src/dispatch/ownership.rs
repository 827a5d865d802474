//! Keeps a replaced owner from telling a client that its job or lease does not exist.
//!
//! An owner that was suspended or cut off learns of its successor only from its next commit. Until then it
//! knows nothing of the jobs and leases that the successor has created. A client gives up when it is told
//! that they do not exist, so such a response waits until the ownership is confirmed.

use std::time::Duration;

use windlass_core::requests::{ApiError, ErrorCode, LeaseStatus, Response, WorkResponse};
use windlass_core::store::Room;
use windlass_core::wire::ReportResult;

use crate::store::writer::StoreWriter;

/// How long a response waits for the database. The libraries give up on a heartbeat after 5 s.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// A response that may report something as missing.
pub(super) trait Absence {
    fn reports_absence(&self) -> bool;
}

impl Absence for ErrorCode {
    fn reports_absence(&self) -> bool {
        matches!(self, ErrorCode::NotFound | ErrorCode::StaleLease)
    }
}

impl Absence for ReportResult {
    fn reports_absence(&self) -> bool {
        matches!(self, ReportResult::Refused(code) if code.reports_absence())
    }
}

impl Absence for WorkResponse {
    fn reports_absence(&self) -> bool {
        match self {
            WorkResponse::Heartbeat(it) | WorkResponse::Progress(it) => {
                it.leases.contains(&LeaseStatus::Lost)
            }
            WorkResponse::Report(results) => results.iter().any(Absence::reports_absence),
            WorkResponse::Fetch(_) | WorkResponse::Leave(()) => false,
        }
    }
}

impl Absence for Response {
    fn reports_absence(&self) -> bool {
        let Response::EndedJobs(jobs) = self else { return false };
        jobs.iter().any(|(_, outcome)| outcome.as_ref().is_err_and(|error| error.code.reports_absence()))
    }
}

/// Returns `result`, or `Unavailable` if it reports something as missing and the node may have been replaced.
pub(super) async fn confirmed<T: Absence>(
    writer: &StoreWriter,
    result: Result<T, ApiError>,
) -> Result<T, ApiError> {
    let is_absent = result.as_ref().map_or_else(|error| error.code.reports_absence(), T::reports_absence);
    if !is_absent || !writer.store().is_shared() {
        return result;
    }
    let may_commit = writer.store().room() != Room::Closed;
    if may_commit
        && matches!(tokio::time::timeout(CONFIRM_TIMEOUT, writer.confirm_ownership()).await, Ok(Ok(())))
    {
        return result;
    }
    let text = "this node does not have the requested item, and cannot confirm with the database that it is \
                still the owner; try again";
    Err(ApiError::new(ErrorCode::Unavailable, text))
}
