//! Requests the next pages of a stream early, so that the server reads them while the application is busy.

use std::collections::VecDeque;

use tokio::task::JoinHandle;
use windlass_protocol::requests::{ReadStream, StreamPage, StreamStart};

use crate::client::Client;

/// The requests for the pages after the current one, with their offsets. There are at most two.
#[derive(Debug, Default)]
pub(super) struct ReadAhead(VecDeque<(u64, JoinHandle<Option<StreamPage>>)>);

impl ReadAhead {
    /// Requests the pages from `next` that the stream already has before `end`. The second page is requested
    /// only if its offset can be guessed, because the last one had the full number of messages.
    pub(super) fn request(&mut self, client: &Client, last: &ReadStream, next: u64, end: u64) {
        let limit = u64::from(last.limit.unwrap_or_default());
        let was_full = matches!(last.from, StreamStart::Offset(from) if from + limit == next);
        let offsets = [Some(next), was_full.then_some(next + limit)];
        if self.0.front().is_some_and(|(offset, _)| *offset != next) {
            self.clear();
        }
        for offset in offsets.into_iter().flatten().filter(|offset| *offset < end).skip(self.0.len()) {
            // With these fields, the server counts no missed messages for a page that may never be used.
            let read = ReadStream {
                from: StreamStart::Offset(offset),
                wait_ms: 0,
                skip_deleted: false,
                incarnation: None,
                ..last.clone()
            };
            let client = client.clone();
            self.0.push_back((offset, tokio::spawn(async move { client.call(read).await.ok() })));
        }
    }

    /// Returns the page that `read` asks for, if it was requested early. After any failure it returns `None`,
    /// and the ordinary request finds the error. This method is cancel safe.
    pub(super) async fn take(&mut self, read: &ReadStream) -> Option<StreamPage> {
        let (_, task) = self.0.front_mut()?;
        let page = task.await.ok().flatten().filter(|page| Some(page.incarnation) == read.incarnation);
        self.0.pop_front();
        if page.is_none() {
            self.clear();
        }
        page
    }

    fn clear(&mut self) {
        self.0.drain(..).for_each(|(_, task)| task.abort());
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.clear();
    }
}
