//! Sends a page of a stream. If the client is slow and other readers need the memory, the page is
//! released and read again later.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use windlass_broker::message::DeliveredJob;
use windlass_broker::routing::{Found, MemoryWait, PageMemory, StreamCursor};
use windlass_core::id::QueueName;
use windlass_core::stream::{Entry, PageSize, UnsentPage};

use super::deliver::with_number_if_it_fits;
use super::streams::{OFFSET, StreamReads};
use crate::session::AmqpSession;
use crate::wire::frame::put_content;
use crate::wire::method::{Deliver, put_deliver};

const TURN: Duration = Duration::from_millis(UnsentPage::TURN_MS);

/// The consumer for which a page is encoded. It may be cancelled before the page has been sent.
pub(super) struct Recipient {
    pub(super) channel: u16,
    pub(super) tag: Arc<str>,
    pub(super) stream: QueueName,
    /// The delivery tag of the page's first message.
    pub(super) first_delivery: u64,
    pub(super) frame_bytes_max: usize,
}

impl Recipient {
    pub(super) fn put(&self, index: usize, entry: &Entry, out: &mut BytesMut) {
        let Recipient { channel, frame_bytes_max, .. } = *self;
        let (delivery, (exchange, routing_key)) = (self.first_delivery + index as u64, entry.destination());
        put_deliver(
            out,
            channel,
            Deliver { tag: &self.tag, delivery, redelivered: false, exchange, routing_key },
        );
        let delivered = DeliveredJob::new(entry.job(), &self.stream);
        let properties = with_number_if_it_fits(&delivered.properties, OFFSET, entry.offset, frame_bytes_max);
        put_content(out, channel, &properties, delivered.body, frame_bytes_max);
    }
}

/// A page that counts for the memory budget. It is kept beside the output buffer, so that it can be released.
pub(crate) struct LargePage {
    /// The number of bytes of the output buffer that are written before the page, since the connection began.
    place: u64,
    recipient: Recipient,
    cursor: StreamCursor,
    unsent: UnsentPage,
    /// The memory of the loaded messages, and the end of this client's turn.
    memory: Option<(PageMemory, Instant)>,
}

impl LargePage {
    pub(super) fn new(place: u64, recipient: Recipient, cursor: StreamCursor, found: Found) -> LargePage {
        let unsent = UnsentPage::new(found.entries.len());
        let mut page = LargePage { place, recipient, cursor, unsent, memory: None };
        page.load(found);
        page
    }

    pub(super) fn load(&mut self, found: Found) {
        self.unsent.load((&found.entries, found.next), |index, entry, out| {
            self.recipient.put(index, entry, out);
            entry.offset
        });
        self.memory = Some((found.memory, Instant::now() + TURN));
    }

    /// Returns the read for the released messages, once the client has taken everything before them.
    pub(super) fn next_read(&self) -> Option<StreamCursor> {
        let (offset, messages) = self.unsent.missing().filter(|_| self.unsent.bytes().is_empty())?;
        Some(StreamCursor {
            offset,
            size: PageSize { messages, ..self.cursor.size },
            wait: MemoryWait::Resuming,
            ..self.cursor.clone()
        })
    }

    pub(crate) fn is_released(&self) -> bool {
        self.unsent.missing().is_some()
    }
}

impl StreamReads {
    /// Returns the next bytes for the socket. `out` is the output buffer, of which `written` bytes have gone.
    pub(crate) fn writable<'a>(&'a self, out: &'a [u8], written: u64) -> &'a [u8] {
        match &self.page {
            Some(page) if page.place == written => page.unsent.bytes(),
            Some(page) => &out[..(page.place - written) as usize],
            None => out,
        }
    }
}

impl AmqpSession {
    /// Records that some of the [writable](StreamReads::writable) bytes were written.
    pub(crate) fn wrote_from_page(&mut self, bytes: usize) {
        let Some(page) = self.stream_reads.page.as_mut().filter(|page| page.place == self.written) else {
            return self.wrote_from_buffer(bytes);
        };
        page.unsent.advance(bytes);
        if page.unsent.bytes().is_empty() {
            page.memory = None;
            self.stream_reads.page.take_if(|page| !page.is_released());
        }
    }

    /// Returns the time for [`end_turn`](AmqpSession::end_turn), if the connection holds a large page.
    pub(crate) fn turn_ends_at(&self) -> Option<Instant> {
        self.stream_reads.page.as_ref()?.memory.as_ref().map(|(_, at)| *at)
    }

    /// Releases the page if other readers need its memory, and otherwise starts another turn.
    pub(crate) fn end_turn(&mut self) {
        let Some(page) = &mut self.stream_reads.page else { return };
        if self.state.router().lacks_page_memory() {
            page.unsent.release();
            page.memory = None;
        } else if let Some((_, at)) = &mut page.memory {
            *at = Instant::now() + TURN;
        }
    }

    /// Moves the page into the output buffer for the last write, and returns its memory. Returns `None` if a
    /// frame is incomplete, so that nothing more can be sent.
    pub(crate) fn gather_output(&mut self) -> Option<PageMemory> {
        let Some(page) = self.stream_reads.page.take() else { return Some(PageMemory::default()) };
        if page.is_released() {
            return None;
        }
        let later = self.out.split_off((page.place - self.written) as usize);
        self.out.extend_from_slice(page.unsent.bytes());
        self.out.extend_from_slice(&later);
        Some(page.memory.map(|(memory, _)| memory).unwrap_or_default())
    }
}
