//! Decodes a file to UTF-8 while it is read. Invalid bytes are errors, and are never replaced.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The size of the buffer for decoded text, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// A reader that returns the text of another reader as UTF-8, without a byte-order mark.
///
/// All text before an invalid byte is returned before the error, so the caller knows the line of the error.
pub(super) struct Decoded<R> {
    source: R,
    decoder: Decoder,
    buffer: Vec<u8>,
    /// The part of `buffer` that the caller has not read yet.
    unread: std::ops::Range<usize>,
    /// The result of reading after `unread`. `None` while the source may have more text.
    end: Option<Result<(), String>>,
}

impl<R: BufRead> Decoded<R> {
    /// A byte-order mark takes precedence over `encoding`. Without either, the text is UTF-8.
    pub(super) fn new(source: R, encoding: Option<&'static Encoding>) -> Decoded<R> {
        let decoder = encoding.unwrap_or(UTF_8).new_decoder();
        Decoded { source, decoder, buffer: vec![0; BUFFER_BYTES], unread: 0..0, end: None }
    }

    fn decode_more(&mut self) -> io::Result<()> {
        let input = self.source.fill_buf()?;
        let is_last = input.is_empty();
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(input, &mut self.buffer, is_last);
        self.source.consume(read);
        let nul = self.buffer[..written].iter().position(|byte| *byte == 0);
        self.unread = 0..nul.unwrap_or(written);
        self.end = match result {
            _ if nul.is_some() => Some(Err(
                "the text contains a zero byte; if the file is a workbook or an archive, save it as CSV in UTF-8; \
                 if it is UTF-16, pass --encoding utf-16le or utf-16be"
                    .to_owned(),
            )),
            DecoderResult::Malformed(..) => Some(Err(format!(
                "the text is not {}; name its encoding, as in --encoding windows-1252, or save it \
                 as CSV in UTF-8, also if it is a workbook or an archive",
                self.decoder.encoding().name()
            ))),
            DecoderResult::InputEmpty if is_last => Some(Ok(())),
            _ => None,
        };
        Ok(())
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            match &self.end {
                Some(Ok(())) => return Ok(0),
                Some(Err(why)) => return Err(io::Error::other(why.clone())),
                None => self.decode_more()?,
            }
        }
        let count = (&self.buffer[self.unread.clone()]).read(into)?;
        self.unread.start += count;
        Ok(count)
    }
}
