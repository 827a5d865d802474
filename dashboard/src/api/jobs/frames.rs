//! Answers the enqueues of an upgraded connection. Its frames have the same bodies as the routes.

use actix_web::http::StatusCode;
use serde::Serialize;
use windlass_protocol::requests::{ApiError, EnqueueOutcome, body, ops};
use windlass_protocol::time::Timestamp;

use super::{Taken, TakenAll, read_batch, status_of};
use crate::problem::Problem;

/// Executes the body of `POST /jobs`, or of `POST /jobs/batch` if it is a list. Returns the status and the
/// body of the response.
pub async fn enqueue_frame(
    json: &[u8],
    now: Timestamp,
    call: impl AsyncFnOnce(ops::Enqueue) -> Result<Vec<EnqueueOutcome>, ApiError>,
) -> (u16, Vec<u8>) {
    let is_batch = json.trim_ascii_start().starts_with(b"[");
    let enqueuing = async {
        let (queue, jobs) = if is_batch {
            read_batch(json, now)?
        } else {
            let (queue, job) = body::one(json)?.into_spec(body::blank(), now)?;
            (queue.unwrap_or_default(), vec![job])
        };
        let jobs: Vec<Taken> =
            call(ops::Enqueue { queue, jobs }).await?.into_iter().map(Taken::from).collect();
        let status = status_of(&jobs);
        Ok((status, if is_batch { encode(&TakenAll { jobs }) } else { encode(&jobs[0]) }))
    };
    let (status, body): (StatusCode, _) =
        enqueuing.await.unwrap_or_else(|problem: Problem| (problem.status, problem.body()));
    (status.as_u16(), body)
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("ids and texts always serialise")
}
