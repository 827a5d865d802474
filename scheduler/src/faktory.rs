//! The Faktory door: clients and workers of the Faktory Work Protocol, unchanged. A job pushed here is a job like any other,
//! visible and steerable through every other door; a job enqueued elsewhere can be fetched here.
//!
//! ```text
//!   socket ──lines──► connection ──Op──► queue actors
//!                        │   ▲               │
//!             reservation│   │jobs           │FromQueue
//!                        ▼   └──── inbox ◄───┘
//!               FaktoryState ◄── keeper: renews leases, ends those whose time or worker is gone
//! ```
//!
//! - Pure: `line`, `parse`, `reply` (the wire), `json`, `jid`, `pushed_job`, `fetched_job`, `failure`, `glob`, `greeting` (what stands in
//!   it), `reservations`, `processes` (who holds what, who lives).
//! - [`FaktoryState`] is what all connections share; `reaper` says what ends as time passes; `connection` serves one peer. Inbox
//!   and keeper are those of all protocols, in `workers`.
//!
//! A session decides nothing about jobs: each command becomes operations on queue actors. What the protocol promises beyond
//! them, such as a reservation that outlives its connection, is kept here on top of leases (docs/adr/0014). Speaks the protocol
//! as real clients meet it; docs/faktory.md says what maps to what.

mod ack;
mod admin;
mod arguments;
mod connection;
mod execute;
mod failure;
mod fetched_job;
mod glob;
mod greeting;
mod info;
mod jid;
mod json;
mod line;
mod mutate;
mod parse;
mod permissions;
mod processes;
mod push;
mod pushed_job;
mod reaper;
mod reply;
mod reservations;
mod service;
mod shared_state;

pub use greeting::Password;
pub(crate) use service::refusal;
pub use service::{FaktoryParts, open};
pub use shared_state::{FaktoryState, FaktoryStateParts};

use std::time::Duration;

use windlass_core::limits;

#[doc(hidden)]
pub use crate::renamed::faktory::*;

/// Longest line, in bytes: a `PUSHB` of a thousand jobs, or one job of the largest payload, with room to spare.
pub const LINE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
/// Longest line before the peer has said `HELLO`, so that strangers cannot make the server allocate.
pub const LINE_BYTES_MAX_UNGREETED: usize = limits::FRAME_BYTES_MAX_UNGREETED;
/// Buffer of a connection that costs nobody a share of the budget for long lines.
pub const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Bytes of long lines that may be arriving or be worked on at the same time, over all connections.
pub const ARRIVING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Most connections; the reference allows 2,000.
pub const CONNECTIONS_MAX: u32 = 4_000;
/// Most jobs that may be reserved at the same time, so that clients which fetch and never finish are held up.
pub const RESERVATIONS_MAX: usize = 100_000;
/// Most workers that are remembered at the same time; one more is served, but not listed or watched.
pub const WORKERS_MAX: usize = 10_000;
/// Most queues of one `FETCH`.
pub const FETCH_QUEUES_MAX: usize = limits::WORKER_QUEUES_MAX;
/// Most jobs of one `PUSHB`.
pub const PUSH_JOBS_MAX: usize = limits::BATCH_JOBS_MAX;

/// Time that a `FETCH` waits for a job. Clients give up after 5 s.
const FETCH_WAIT: Duration = Duration::from_secs(2);
/// Time for a job to reach a peer that has closed, and for its reset to come back.
const RESET_WAIT: Duration = Duration::from_millis(200);
/// Time that a started line may take to arrive.
const LINE_TIME: Duration = Duration::from_secs(30);
/// Time that a peer may take to read an answer.
const WRITE_TIME: Duration = Duration::from_secs(10);

const _: () = assert!(ARRIVING_BYTES_MAX >= 2 * LINE_BYTES_MAX, "two can send their longest line at once");
const _: () =
    assert!(LINE_BYTES_MAX > 2 * limits::PAYLOAD_BYTES_MAX, "a job of the largest payload fits into a line");

/// The decoders, for suites that feed them arbitrary bytes.
pub mod fuzz {
    use bytes::BytesMut;
    use windlass_core::time::Timestamp;

    /// Lines and commands, then what each command carries. Returns how many lines there were.
    #[must_use]
    pub fn conversation(bytes: &[u8]) -> usize {
        let mut buffer = BytesMut::from(bytes);
        let mut lines = super::line::Lines::new(super::LINE_BYTES_MAX);
        let mut seen = 0;
        while let Ok(Some(line)) = lines.next(&mut buffer) {
            seen += 1;
            if let Ok(text) = std::str::from_utf8(&line) {
                argument(super::parse::FaktoryCommand::read(text));
            }
        }
        seen
    }

    /// A job as `PUSH` brings it, and as `FETCH` hands it out; `None` when it is refused.
    #[must_use]
    pub fn job(text: &str) -> Option<String> {
        let now = Timestamp(1_700_000_000_000);
        super::pushed_job::PushedJob::read(text, now).ok().map(|pushed| pushed.round_trip(now))
    }

    fn argument(command: super::parse::FaktoryCommand<'_>) {
        use super::parse::FaktoryCommand;
        match command {
            FaktoryCommand::Push(text) => {
                let _ = job(text);
            }
            FaktoryCommand::PushMany(text) => {
                let _ = super::pushed_job::read_many(text, Timestamp(1_700_000_000_000));
            }
            FaktoryCommand::Ack(text) => {
                let _ = super::arguments::jid_of_ack(text);
            }
            FaktoryCommand::Fail(text) => {
                let _ = super::failure::FailArguments::read(text).map(|report| report.to_error());
            }
            FaktoryCommand::Beat(text) => {
                let _ = super::arguments::Beat::read(text);
            }
            FaktoryCommand::Mutate(text) => {
                let _ = super::mutate::Mutation::read(text);
            }
            FaktoryCommand::Hello(text) => {
                let _ = super::greeting::FaktoryHello::read(text);
            }
            _ => {}
        }
    }
}
