//! Holds an encoded page until its client has received it.

use bytes::{Buf, Bytes, BytesMut};

/// The place of a message in a page.
#[derive(Debug, Clone, Copy)]
struct Start {
    /// The offset from which a read finds the message.
    offset: u64,
    /// The number of messages before it.
    index: usize,
    /// The number of encoded bytes before it.
    byte: usize,
}

/// The encoded messages of a page that have not been sent yet.
///
/// Messages never change, so the page of a slow client can be [released](UnsentPage::release) in the middle
/// of a message, and [loaded](UnsentPage::load) again when the client goes on.
#[derive(Debug)]
pub struct UnsentPage {
    bytes: Bytes,
    sent: usize,
    count: usize,
    /// The places of the messages in `bytes`.
    loaded: Vec<Start>,
    /// The first message that is not completely loaded.
    next: Start,
}

impl UnsentPage {
    /// How long a client may hold the memory of a page while other readers need it, in milliseconds.
    pub const TURN_MS: u64 = 200;
    /// The bytes that a release keeps. Writing them shows when the client reads again.
    const KEPT_BYTES: usize = 1024;

    /// Creates a page of `count` messages, which must be loaded first.
    pub fn new(count: usize) -> UnsentPage {
        let next = Start { offset: 0, index: 0, byte: 0 };
        UnsentPage { bytes: Bytes::new(), sent: 0, count, loaded: Vec::new(), next }
    }

    /// Adds some or all of the [missing](UnsentPage::missing) messages, which a read has found before the
    /// offset `next`. `encode` gets the index of a message in the page, appends the same bytes for it as
    /// before, and returns its offset.
    pub fn load<M>(
        &mut self,
        (messages, next): (&[M], u64),
        mut encode: impl FnMut(usize, &M, &mut BytesMut) -> u64,
    ) {
        let (first, mut out) = (self.next, BytesMut::new());
        self.loaded.clear();
        for (index, message) in (first.index..self.count).zip(messages) {
            let byte = first.byte + out.len();
            self.loaded.push(Start { offset: encode(index, message, &mut out), index, byte });
        }
        self.next =
            Start { offset: next, index: first.index + self.loaded.len(), byte: first.byte + out.len() };
        out.advance((self.sent - first.byte).min(out.len()));
        self.bytes = out.freeze();
    }

    /// Returns the bytes that can be sent now.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Records that the first `count` of these bytes have been sent.
    ///
    /// # Panics
    /// Panics if there are fewer.
    pub fn advance(&mut self, count: usize) {
        // An empty slice frees the buffer.
        self.bytes = self.bytes.slice(count..);
        self.sent += count;
    }

    /// Frees nearly all memory of the page.
    pub fn release(&mut self) {
        let loaded = std::mem::take(&mut self.loaded);
        if self.bytes.len() > Self::KEPT_BYTES {
            let cut = loaded.into_iter().rfind(|start| start.byte <= self.sent + Self::KEPT_BYTES);
            self.next = cut.unwrap_or(self.next);
        }
        self.bytes = Bytes::copy_from_slice(&self.bytes[..self.bytes.len().min(Self::KEPT_BYTES)]);
    }

    /// Returns the offset and the number of the messages that must be loaded once all
    /// [bytes](UnsentPage::bytes) have been sent.
    pub fn missing(&self) -> Option<(u64, usize)> {
        (self.next.index < self.count).then(|| (self.next.offset, self.count - self.next.index))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn releases_and_partial_loads_do_not_change_the_bytes(
            sizes in vec(1..3_000_usize, 1..12),
            turns in vec((100..4_000_usize, any::<bool>(), 1..12_usize), 1..8),
        ) {
            let text = |index: usize| (0..sizes[index]).map(move |at| (at % 251 + index) as u8);
            let (mut page, mut sent) = (UnsentPage::new(sizes.len()), Vec::new());
            for (bytes, releases, found) in turns.into_iter().cycle() {
                if page.bytes().is_empty() {
                    let Some((from, count)) = page.missing() else { break };
                    let offsets: Vec<u64> = (from..).take(count.min(found)).collect();
                    page.load((&offsets, from + offsets.len() as u64), |index, offset, out| {
                        assert_eq!(index as u64, *offset);
                        out.extend(text(index));
                        *offset
                    });
                }
                let bytes = bytes.min(page.bytes().len());
                sent.extend_from_slice(&page.bytes()[..bytes]);
                page.advance(bytes);
                if releases {
                    page.release();
                    prop_assert!(page.bytes().len() <= UnsentPage::KEPT_BYTES);
                }
            }
            prop_assert!(sent.into_iter().eq((0..sizes.len()).flat_map(text)));
        }
    }
}
