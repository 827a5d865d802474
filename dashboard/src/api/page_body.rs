//! Sends a page of a stream while its memory stays reserved, so that slow clients count for the budget of the
//! readers.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use actix_web::body::{BoxBody, SizedStream};
use bytes::Bytes;
use futures_util::{Stream, stream};
use windlass_core::requests::StreamPage;

/// The size of the parts that the server copies into the buffer of the connection.
const PART_BYTES: usize = 32 * 1024;
/// A client that takes no part for this long loses its response, because other readers need the memory.
const STALL: Duration = Duration::from_secs(30);

struct Unsent {
    text: Bytes,
    /// The payload of the first message keeps the memory of the whole page reserved.
    _payload: Option<Bytes>,
}

/// The text of a page.
pub(super) struct PageBody(Unsent);

impl PageBody {
    pub(super) fn new(text: Vec<u8>, page: &StreamPage) -> PageBody {
        PageBody(Unsent {
            text: text.into(),
            _payload: page.messages.first().map(|it| it.payload.data.clone()),
        })
    }

    /// Returns a body with a known length.
    pub(super) fn sized(self) -> BoxBody {
        match self.0.text.len() {
            0..=PART_BYTES => BoxBody::new(self.0.text),
            bytes => BoxBody::new(SizedStream::new(bytes as u64, self.parts())),
        }
    }

    pub(super) fn parts(self) -> impl Stream<Item = io::Result<Bytes>> {
        let mut left = self.0.text.len();
        let unsent = Rc::new(RefCell::new(Some(self.0)));
        if left > PART_BYTES {
            let watched = Rc::downgrade(&unsent);
            actix_web::rt::spawn(async move {
                let mut before = left;
                loop {
                    actix_web::rt::time::sleep(STALL).await;
                    let Some(unsent) = watched.upgrade() else { return };
                    unsent
                        .borrow_mut()
                        .take_if(|it| std::mem::replace(&mut before, it.text.len()) == it.text.len());
                }
            });
        }
        stream::iter(std::iter::from_fn(move || {
            let bytes = Some(left.min(PART_BYTES)).filter(|bytes| *bytes > 0)?;
            left -= bytes;
            let part = unsent.borrow_mut().as_mut().map(|it| it.text.split_to(bytes));
            Some(part.ok_or_else(|| io::ErrorKind::TimedOut.into()))
        }))
    }
}
