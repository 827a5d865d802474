//! A client's stream that records its progress, and reports the end of the client's data to the handlers.
//! actix does neither.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::task::task_tracker::TaskTrackerToken;
use windlass_broker::listener::{PeerOrigin, Stream};
use windlass_dashboard::{CurrentPhase, Hangup};

use super::upgrade::UpgradeSignal;

/// The progress of a connection.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) phase: CurrentPhase,
    /// Whether the socket has refused the last write.
    pub(super) is_blocked: Cell<bool>,
    /// The number of checks since bytes were last read or written. Counting them needs no clock.
    pub(super) quiet_checks: Cell<u32>,
}

pub(super) struct Watched {
    /// It is shared with the task of the connection, which takes it for an upgrade.
    pub(super) stream: Rc<RefCell<Stream>>,
    pub(super) upgrade: UpgradeSignal,
    pub(super) hangup: Hangup,
    pub(super) progress: Rc<Progress>,
    pub(super) origin: PeerOrigin,
    /// Counts the connection as open.
    pub(super) _open: TaskTrackerToken,
}

impl Watched {
    fn note_write<T>(&self, cx: &Context<'_>, written: Poll<T>) -> Poll<T> {
        if self.progress.is_blocked.replace(written.is_pending()) && written.is_ready() {
            // The reads that were held back have registered no waker.
            cx.waker().wake_by_ref();
        }
        written
    }
}

impl AsyncRead for Watched {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // actix would buffer further requests and their responses for a client that takes none.
        if self.progress.is_blocked.get() {
            return Poll::Pending;
        }
        let room = buf.remaining();
        let read = ready!(Pin::new(&mut *self.stream.borrow_mut()).poll_read(cx, buf));
        if room > 0 && buf.remaining() == room {
            self.hangup.notify();
        } else if self.progress.phase.record_input() {
            self.progress.quiet_checks.set(0);
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.stream.borrow_mut()).poll_write(cx, buf);
        if written.is_ready() {
            self.progress.quiet_checks.set(0);
        }
        self.note_write(cx, written)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut *self.stream.borrow_mut()).poll_flush(cx);
        self.note_write(cx, flushed)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_shutdown(cx)
    }
}
