//! Defines the keys of the region [`WORKFLOWS`](region::WORKFLOWS). The second byte is the type of the
//! record.
//!
//! | key | value |
//! |---|---|
//! | `w` id | the workflow. The id is inverted, so that a scan returns the newest first |
//! | `u` id | none: the workflow is unfinished |
//! | `i` name | the id |
//! | `q` queue name, id | none: an unfinished workflow uses this queue |
//! | `t` time, id | none: the workflow needs work at this time |
//! | `d` id `n` node | the job of a node that has not started |
//! | `d` id `r` node, member | a result |
//! | `d` id `a` node, hash of a key | none: an addition with this idempotency key was made |
//! | `d` id `o` node, hash of a key | the number of jobs that were added at offsets with this key |
//! | `d` id `m` node, member | the [members](super::members) of a batch from this one on |
//! | `d` id `s` node, member | the subject of a job, which may be gone before its result |
//! | `d` id `h` | the digest of a parent's jobs |
//! | `d` id `c` id | none: a job of the first workflow has started the second, in which jobs can run |
//! | `d` id `p` | the id of the workflow that has such a link to this one |
//! | `e` queue number, epoch, ticket, part | an [end record](crate::ends) |

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::id::{JobId, QueueName, WorkflowId};
use crate::store::ReadError;
use crate::store::keys::region;
use crate::time::Timestamp;

pub(super) const RECORDS: [u8; 2] = [region::WORKFLOWS, b'w'];
pub(super) const UNFINISHED: [u8; 2] = [region::WORKFLOWS, b'u'];
pub(super) const TIMERS: [u8; 2] = [region::WORKFLOWS, b't'];
const DATA: [u8; 2] = [region::WORKFLOWS, b'd'];
/// The records that count for the size of the workflows. The others are small or short-lived.
pub(super) const COUNTED: [[u8; 2]; 2] = [DATA, RECORDS];

fn join(parts: &[&[u8]]) -> Bytes {
    parts.concat().into()
}

fn inverted(id: WorkflowId) -> [u8; 16] {
    id.0.0.map(|byte| !byte)
}

/// Returns the key of a workflow in [`RECORDS`] or [`UNFINISHED`].
pub(super) fn listed(list: [u8; 2], id: WorkflowId) -> Bytes {
    join(&[&list, &inverted(id)])
}

pub(super) fn name(name: &str) -> Bytes {
    join(&[&[region::WORKFLOWS, b'i'], name.as_bytes()])
}

pub(super) fn id_value(id: WorkflowId) -> Bytes {
    join(&[&inverted(id)])
}

pub(super) fn queue_prefix(queue: &QueueName) -> Bytes {
    let name = queue.as_str().as_bytes();
    // A queue name has at most 255 bytes.
    join(&[&[region::WORKFLOWS, b'q', name.len() as u8], name])
}

pub(super) fn queue_use(queue: &QueueName, id: WorkflowId) -> Bytes {
    join(&[&queue_prefix(queue), &inverted(id)])
}

pub(super) fn timers_from(at: Timestamp) -> Bytes {
    join(&[&TIMERS, &at.0.to_be_bytes()])
}

pub(super) fn timer(at: Timestamp, id: WorkflowId) -> Bytes {
    join(&[&timers_from(at), &inverted(id)])
}

pub(super) fn data_prefix(id: WorkflowId) -> Bytes {
    join(&[&DATA, &id.0.0])
}

pub(super) fn node_job(id: WorkflowId, node: u16) -> Bytes {
    join(&[&data_prefix(id), b"n", &node.to_be_bytes()])
}

pub(super) fn results(id: WorkflowId, node: u16) -> Bytes {
    join(&[&data_prefix(id), b"r", &node.to_be_bytes()])
}

pub(super) fn result(id: WorkflowId, node: u16, member: u64) -> Bytes {
    join(&[&data_prefix(id), b"r", &node.to_be_bytes(), &member.to_be_bytes()])
}

pub(super) fn subject(id: WorkflowId, node: u16, member: u64) -> Bytes {
    join(&[&data_prefix(id), b"s", &node.to_be_bytes(), &member.to_be_bytes()])
}

pub(super) fn addition(id: WorkflowId, node: u16, key: &str) -> Bytes {
    join(&[&data_prefix(id), b"a", &node.to_be_bytes(), &Sha256::digest(key)[..16]])
}

pub(super) fn offset(id: WorkflowId, node: u16, key: &str) -> Bytes {
    join(&[&data_prefix(id), b"o", &node.to_be_bytes(), &Sha256::digest(key)[..16]])
}

pub(super) fn members(id: WorkflowId, node: u16, first: u64) -> Bytes {
    join(&[&data_prefix(id), b"m", &node.to_be_bytes(), &first.to_be_bytes()])
}

pub(super) fn digest(id: WorkflowId) -> Bytes {
    join(&[&data_prefix(id), b"h"])
}

pub(super) fn links(id: WorkflowId) -> Bytes {
    join(&[&data_prefix(id), b"c"])
}

pub(super) fn link(id: WorkflowId, child: WorkflowId) -> Bytes {
    join(&[&links(id), &inverted(child)])
}

pub(super) fn ancestor(id: WorkflowId) -> Bytes {
    join(&[&data_prefix(id), b"p"])
}

fn too_short() -> ReadError {
    ReadError::Damaged("a key of a workflow is too short".to_owned())
}

/// Returns the id at the end of a key, or in the value of a name.
pub(super) fn id_in(bytes: &[u8]) -> Result<WorkflowId, ReadError> {
    Ok(WorkflowId(JobId(bytes.last_chunk().ok_or_else(too_short)?.map(|byte: u8| !byte))))
}

/// Returns the bytes after the type of a key: the time of a timer, or the queue of an end record.
pub(super) fn first_field<const N: usize>(key: &[u8]) -> Result<[u8; N], ReadError> {
    key.get(2..).and_then(<[u8]>::first_chunk).copied().ok_or_else(too_short)
}

pub(super) fn member_in(result_key: &[u8]) -> Result<u64, ReadError> {
    Ok(u64::from_be_bytes(*result_key.last_chunk().ok_or_else(too_short)?))
}
