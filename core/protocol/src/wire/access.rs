//! Finds the operation and the queues of a frame, so that the server can check the rights of its sender.

use super::ClientFrame;
use crate::access::{Operation, Target};
use crate::id::QueueName;

impl Operation {
    /// Returns the operation of a frame of the native protocol.
    pub fn of_frame(frame: &ClientFrame) -> Operation {
        match frame {
            // A heartbeat needs no further right. It only renews leases if the client is a worker, and a
            // worker's rights were checked in the handshake.
            ClientFrame::Hello(_)
            | ClientFrame::HelloIn { .. }
            | ClientFrame::Heartbeat { .. }
            | ClientFrame::Goodbye => Operation::Greet,
            ClientFrame::Call { body, .. } => Operation::of(body),
            ClientFrame::Subscribe(_)
            | ClientFrame::Labels(_)
            | ClientFrame::Credit { .. }
            | ClientFrame::Quiet => Operation::Fetch,
            ClientFrame::Resume(_) => Operation::Heartbeat,
            ClientFrame::Report(_) => Operation::Report,
            ClientFrame::Progress { .. } => Operation::Progress,
        }
    }
}

impl<'a> Target<'a> {
    /// Returns the queues that a frame of the native protocol names.
    pub fn of_frame(frame: &'a ClientFrame) -> Vec<&'a QueueName> {
        match frame {
            ClientFrame::Subscribe(subscription) => {
                subscription.queues.iter().map(|(queue, _)| queue).collect()
            }
            ClientFrame::Resume(leases) => leases.iter().map(|lease| &lease.queue).collect(),
            ClientFrame::Report(report) => report.outcomes.iter().map(|outcome| &outcome.queue).collect(),
            ClientFrame::Progress { lease, .. } => vec![&lease.queue],
            // A `Call` names no queue here, because access to its target is checked when the call is
            // executed.
            ClientFrame::Hello(_)
            | ClientFrame::HelloIn { .. }
            | ClientFrame::Call { .. }
            | ClientFrame::Credit { .. }
            | ClientFrame::Heartbeat { .. }
            | ClientFrame::Quiet
            | ClientFrame::Labels(_)
            | ClientFrame::Goodbye => Vec::new(),
        }
    }
}
