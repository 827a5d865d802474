//! Follows the state of the store: its room, the results of commits, a full disk, a failure, and the deletion
//! of the queue.

use super::{Driver, Output, Progress, Shell, store_failed};
use crate::queue::{Command, Reply, Shortage, Ticket};
use crate::requests::{ApiError, ErrorCode};
use crate::store::keys::QueueNo;
use crate::store::{CommitError, Room};
use crate::time::Now;

impl<S: Shell> Driver<S> {
    /// Sets the error with which everything that adds data is refused from now on. With `None`, the store has
    /// ample room again.
    pub fn set_closed(&mut self, why: Option<ApiError>) {
        self.set_room(why.map(|why| (Room::Closed, why)));
    }

    /// Sets the room that the store has, and the error for requests that need more. With `None`, the room is
    /// ample.
    pub fn set_room(&mut self, shortage: Option<(Room, ApiError)>) {
        self.gate.set(shortage);
    }

    /// Sets whether the namespace has room for the finished jobs that only the default retention keeps.
    /// Without it, the jobs that finish stay only in memory.
    pub fn set_room_for_finished(&mut self, has_room: bool) {
        self.queue.ended.archive.set_suspended(!has_room);
    }

    /// Whether the store has refused a batch that is still not durable.
    pub fn is_stalled(&self) -> bool {
        self.durable < self.stalled_until
    }

    /// Whether the command only repeats jobs that are stored. It then needs no room, and a refusal would make
    /// its sender believe that the jobs do not exist.
    pub(super) fn is_repeated_enqueue(&self, command: &Command) -> bool {
        let Command::Enqueue { new, .. } = command else { return false };
        self.gate.room() != Room::Closed
            && !self.is_stalled()
            && self.queue.find_duplicates(new).iter().all(|answer| answer.duplicate)
    }

    /// Tells the queue about a change of the shortage. Returns whether there was one.
    #[inline]
    pub(super) fn update_shortage(&mut self, now: Now) -> bool {
        let known = self.queue.shortage.current();
        let shortage = match self.gate.room() {
            _ if self.is_stalled() => Shortage::Outcomes,
            Room::Exhausted => Shortage::Steps,
            // A busy writer says nothing about the space.
            Room::Closed if known != Shortage::None => Shortage::Steps,
            _ => Shortage::None,
        };
        let has_changed = shortage != known && self.stopped.is_none();
        if has_changed {
            self.apply_without_reply(now, Command::SetShortage(shortage));
        }
        has_changed
    }

    /// Supplies the writer's latest results for the submitted batches.
    pub fn progressed(&mut self, now: Now, progress: &Progress) {
        self.batches.drop_durable(progress.durable);
        if progress.durable > self.durable && self.stopped.is_none() {
            self.release_durable(now, progress.durable);
            self.apply_without_reply(now, Command::Durable(progress.durable));
        }
        match &progress.error {
            None => {}
            Some(CommitError::Full(_)) if self.full => {}
            Some(CommitError::Full(text)) => {
                (self.full, self.stalled_until) = (true, Ticket::MAX);
                self.outputs.push_back(Output::Full(text.clone()));
            }
            Some(error) => self.stop(error.clone()),
        }
    }

    /// Releases the outputs that were waiting for batches up to `durable`.
    fn release_durable(&mut self, now: Now, durable: Ticket) {
        self.durable = durable;
        while self.held.front().is_some_and(|held| held.ticket <= durable) {
            if let Some(held) = self.held.pop_front() {
                self.release_held(now, held);
            }
        }
    }

    /// Reports that the writer's mailbox was full and the last batch was not accepted. The driver submits the
    /// batch again after [`Driver::poll`] has next returned `None`.
    pub fn writer_busy(&mut self) {
        self.batches.not_taken();
        self.busy = true;
    }

    /// Resubmits the batches that failed with [`Output::Full`]. Call this only when the writer has responded
    /// to [all submissions](Driver::submissions) and accepts batches of this queue again.
    pub fn resend(&mut self, progress: &Progress) {
        self.batches.drop_durable(progress.durable);
        self.batches.resend();
        (self.full, self.stalled_until) = (false, self.queue.tickets().0);
    }

    /// Stops all writing permanently. All pending and future requests are refused with the first error, but
    /// reads continue to work.
    pub fn stop(&mut self, error: CommitError) {
        if self.stopped.is_some() {
            return;
        }
        self.drop_held(true);
        self.refuse_all(&store_failed(&error));
        self.outputs.push_back(Output::Stopped(error.clone()));
        self.stopped = Some(error);
    }

    /// Resumes the queue after the action of [`Output::Exclusive`], and sends `answer` to the caller that
    /// requested it.
    pub fn go_on(&mut self, then: S::Then, answer: Result<Reply, ApiError>) {
        self.suspended = false;
        self.answer(then, answer);
    }

    /// Replaces a deleted queue with an empty queue that has the same name and a new queue number. The writer
    /// must have answered all batches of the old queue. Those that it has refused are discarded.
    pub fn recreate(&mut self, now: Now, queue: QueueNo, progress: &Progress) {
        self.batches.drop_durable(progress.durable);
        // Do not send `Command::Durable` to the old queue. It could respond with new writes while its keys
        // are being deleted.
        self.release_durable(now, progress.durable);
        self.drop_held(false);
        (self.durable, self.full, self.stalled_until) = (self.queue.tickets().0, false, 0);
        self.refuse_all(&self.gone());
        self.batches.rename(queue);
        self.consumers.is_due = true;
        let effects = self.queue.recreate(queue, now);
        self.execute(effects);
    }

    fn gone(&self) -> ApiError {
        let text = format!("the job was deleted together with its queue {}", self.queue.name());
        self.stopped.as_ref().map_or_else(|| ApiError::new(ErrorCode::NotFound, text), store_failed)
    }
}
