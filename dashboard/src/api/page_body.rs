//! Sends a page of a stream while its memory stays reserved, so that slow clients count for the budget of the
//! readers. They give up the memory while other readers need it.

use std::cell::RefCell;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use actix_web::body::{BoxBody, SizedStream};
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use windlass_protocol::requests::{ReadStream, StreamMessage, StreamPage, StreamStart};
use windlass_protocol::stream::UnsentPage;

use crate::Dashboard;

/// The size of the parts that the server copies into the buffer of the connection.
const PART_BYTES: usize = 32 * 1024;

/// The text around and for the messages of a page.
pub(super) struct Layout {
    pub(super) head: String,
    /// Appends a message. It gets the message's index in the page.
    pub(super) message: fn(usize, &StreamMessage, &mut BytesMut),
    pub(super) tail: String,
}

struct Unsent {
    page: UnsentPage,
    /// The payload of the first loaded message keeps the memory of all of them reserved.
    memory: Option<Bytes>,
}

/// The text of a page.
pub(super) struct PageBody {
    dashboard: Dashboard,
    read: ReadStream,
    layout: Layout,
    unsent: Rc<RefCell<Unsent>>,
}

impl PageBody {
    /// Encodes the result of `read`.
    pub(super) fn new(
        dashboard: &Dashboard,
        read: &ReadStream,
        found: &StreamPage,
        layout: Layout,
    ) -> PageBody {
        let incarnation = Some(found.incarnation);
        let read =
            ReadStream { consumer: None, wait_ms: 0, skip_deleted: false, incarnation, ..read.clone() };
        let unsent =
            Rc::new(RefCell::new(Unsent { page: UnsentPage::new(found.messages.len()), memory: None }));
        let body = PageBody { dashboard: dashboard.clone(), read, layout, unsent };
        body.load(found);
        body
    }

    fn load(&self, found: &StreamPage) {
        let mut unsent = self.unsent.borrow_mut();
        unsent.page.load((&found.messages, found.next), |index, message, out| {
            (self.layout.message)(index, message, out);
            message.offset
        });
        unsent.memory = found.messages.first().map(|message| message.payload.data.clone());
        if unsent.memory.is_some() {
            actix_web::rt::spawn(release_when_needed(self.dashboard.clone(), Rc::downgrade(&self.unsent)));
        }
    }

    /// Returns a body with a known length.
    pub(super) fn sized(self) -> BoxBody {
        let bytes = self.layout.head.len() + self.unsent.borrow().page.bytes().len() + self.layout.tail.len();
        BoxBody::new(SizedStream::new(bytes as u64, self.parts()))
    }

    pub(super) fn parts(mut self) -> impl Stream<Item = io::Result<Bytes>> {
        let [head, tail] = [&mut self.layout.head, &mut self.layout.tail]
            .map(|text| stream::iter((!text.is_empty()).then(|| Ok(std::mem::take(text).into()))));
        let messages = stream::try_unfold(self, |mut body| async move {
            Ok(body.next_part().await?.map(|part| (part, body)))
        });
        head.chain(messages).chain(tail)
    }

    /// Fails if released messages cannot be read again, for example because retention has deleted them.
    async fn next_part(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let missing = {
                let Unsent { page, memory } = &mut *self.unsent.borrow_mut();
                let part = Bytes::copy_from_slice(&page.bytes()[..page.bytes().len().min(PART_BYTES)]);
                page.advance(part.len());
                memory.take_if(|_| page.bytes().is_empty());
                if !part.is_empty() {
                    return Ok(Some(part));
                }
                page.missing()
            };
            let Some((offset, count)) = missing else { return Ok(None) };
            (self.read.from, self.read.limit) = (StreamStart::Offset(offset), u32::try_from(count).ok());
            let found = super::streams::page(&self.dashboard, self.read.clone()).await;
            let found = found.map_err(|error| io::Error::other(error.message))?;
            if found.next <= offset {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.load(&found);
        }
    }
}

/// Runs until the loaded messages have been sent or released. The body is not polled while its client is
/// slow.
async fn release_when_needed(dashboard: Dashboard, unsent: Weak<RefCell<Unsent>>) {
    loop {
        actix_web::rt::time::sleep(Duration::from_millis(UnsentPage::TURN_MS)).await;
        let Some(unsent) = unsent.upgrade() else { return };
        let Unsent { page, memory } = &mut *unsent.borrow_mut();
        if memory.is_none() || dashboard.inner.backend.lacks_page_memory() {
            page.release();
            *memory = None;
            return;
        }
    }
}
