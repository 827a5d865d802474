//! Decides which jobs a queue admits. One table, [`Origin::rules`], says which rules apply to each origin.
//!
//! The table separates new work from the progress of work that was accepted earlier. A quota, a length limit
//! or a low disk stops new work. Progress goes on until the allowance beyond a quota or a low disk is used up
//! too. Outcomes and deletions are not admitted here, and always pass.

pub(super) mod compare;
pub(super) mod enqueue;
pub(super) mod id_filter;
pub(super) mod ids;
pub(super) mod length;
pub(super) mod replace;
pub(super) mod rerun;
pub(super) mod shortage;
pub(super) mod size;
pub(super) mod unique;

use self::length::Length;
use super::command::Command;
use crate::job::JobSpec;
use crate::requests::{LengthLimits, StepState};
use crate::step::StepAction;
use crate::store::Room;
use crate::time::Timestamp;

/// A signal up to this size reaches a job that waits for it even beyond the allowance. In bytes.
const SMALL_SIGNAL_BYTES_MAX: usize = 4 * 1024;

/// Where new jobs come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// An enqueue through any port, by a schedule or from an outbox.
    Request,
    /// A published message whose sender waits for room, as AMQP publishers and outboxes do.
    Message,
    /// A message of a stream to which the queue is subscribed. It is confirmed, and would be lost when the
    /// stream's retention ends. Without ample room, the feed sends a few jobs whenever none is ready.
    Stream,
    /// A message that was accepted while there was room. It may be stored as a [transfer](crate::transfer).
    Transfer,
    /// A dead letter of another queue.
    DeadLetter,
    /// An event about a job of another queue.
    Event,
    /// A job of a workflow that has been accepted.
    Node,
    /// Like `Transfer`, from a publisher that has no earlier message waiting. It passes blocked messages.
    Progress,
    /// A small job of a schedule on a low disk. It may be the one that frees space.
    Firing,
}

/// The rules for the jobs of one [`Origin`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// The jobs are admitted while the store has at least this much room.
    pub room: Room,
    /// Whether a client sends the jobs straight to the queue. The queue then refuses them for lack of room
    /// and at its limits on length and groups. Other jobs wait for room instead. Their sender checks the
    /// limits before it routes them, if they are new work.
    pub(crate) is_direct: bool,
    /// Whether the jobs make the queue drop its oldest ready jobs at a length limit declared over AMQP.
    pub(crate) drops_head: bool,
}

impl Origin {
    /// Returns the rules for jobs of this origin.
    pub fn rules(self) -> Rules {
        let (room, is_direct, drops_head) = match self {
            Origin::Request => (Room::Ample, true, false),
            Origin::Message => (Room::Ample, false, true),
            Origin::Stream
            | Origin::Transfer
            | Origin::Progress
            | Origin::DeadLetter
            | Origin::Event
            | Origin::Firing => (Room::Low, false, true),
            // The coordinator starts no node without room. A round that has begun must not wait, because
            // the next round may cancel a workflow and free space.
            Origin::Node => (Room::Exhausted, false, true),
        };
        Rules { room, is_direct, drops_head }
    }

    /// Returns the origin of these jobs once they are stored as a transfer.
    #[must_use]
    pub fn stored(self) -> Origin {
        if self.rules().room == Room::Ample { Origin::Transfer } else { self }
    }
}

impl Command {
    /// Returns the room that the store must have for a client's command, or `None` if it always passes.
    pub(super) fn room(&self) -> Option<Room> {
        match self {
            Command::Enqueue { .. } => Some(Origin::Request.rules().room),
            Command::Update { update, .. } => update.payload.as_ref().map(|_| Room::Ample),
            Command::AddDead { .. } => Some(Room::Low),
            // Without ample room the output is dropped, and only that fact is stored.
            Command::Step { step, .. } if matches!(&step.action, StepAction::Emit(call) if !call.is_only_progress()) => {
                Some(Room::Exhausted)
            }
            Command::Step { step, .. } => {
                step.action.value()?;
                let is_needed = match step.action {
                    // The step has had its effect, so it is stored. Its job may have to wait afterwards.
                    StepAction::Save(..) => true,
                    // The signal of a child workflow repeats stored results, and lets its parent finish.
                    StepAction::Signal { is_from_children: true, .. } => true,
                    // A job that is suspended frees its steps only after it has got its signal.
                    _ => {
                        self.small_signal_bytes().is_some()
                            && step.stored.values().any(|stored| stored.state == StepState::Suspended)
                    }
                };
                Some(if is_needed { Room::Exhausted } else { Room::Low })
            }
            _ => None,
        }
    }

    /// Returns the approximate stored size of a small signal, or `None` for any other command.
    pub(super) fn small_signal_bytes(&self) -> Option<usize> {
        let Command::Step { step, .. } = self else { return None };
        let (StepAction::Signal { value, .. } | StepAction::Append(value)) = &step.action else {
            return None;
        };
        (value.data.len() <= SMALL_SIGNAL_BYTES_MAX).then_some(value.data.len() + step.name.len() + 64)
    }

    /// Whether the command frees space, or may be needed to do so. Its batch and the earlier ones may use the
    /// store's reserve.
    pub(super) fn repairs(&self) -> bool {
        use super::LoadFrom::{History, Kept};
        matches!(
            self,
            Command::Purge { .. }
                | Command::Delete { .. }
                | Command::DeleteDead { .. }
                | Command::AdoptDead { .. }
                | Command::ChangeSettings { .. }
                | Command::Declare { .. }
                | Command::EvictFinished(_)
                | Command::Loaded { from: History { .. } | Kept { .. }, .. }
        )
    }
}

/// The settings of an AMQP declaration that the queue applies itself. The routing table stores them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct DeclaredRules {
    /// The length beyond which the oldest ready jobs are dropped.
    pub ready_max: Option<Length>,
    /// Whether the queue has a dead-letter exchange.
    pub has_dead_letters: bool,
    /// The time to live of a message in milliseconds.
    pub message_ttl_ms: Option<u64>,
}

/// The limits and conditions under which a queue admits jobs.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    pub(super) limits: LengthLimits,
    pub(super) declared: DeclaredRules,
    /// The admitted messages that are still on their way to the queue.
    pub(super) reserved: Length,
    /// How the jobs of the current command compare with those that were read from the store for it.
    stored_comparisons: compare::StoredComparisons,
}

impl Admission {
    /// Applies the queue's declaration to the AMQP messages among directly enqueued jobs, such as copies.
    /// Otherwise a rejected message would be dropped, and one in a delay queue would stay there.
    pub(super) fn mark_messages(&self, jobs: &mut [JobSpec], now: Timestamp) {
        let DeclaredRules { has_dead_letters, message_ttl_ms, .. } = self.declared;
        if !has_dead_letters && message_ttl_ms.is_none() {
            return;
        }
        for job in jobs {
            let start = job.run_at.after(now);
            let Some(options) = job.options.as_mut() else { continue };
            if options.meta.envelope.amqp_properties.is_none() {
                continue;
            }
            options.meta.envelope.is_dead_lettered |= has_dead_letters;
            // Only a published message can expire on arrival.
            let end = message_ttl_ms.map(|ms| start.plus_ms(ms.max(1)));
            options.expires_at = options.expires_at.into_iter().chain(end).min();
        }
    }
}
