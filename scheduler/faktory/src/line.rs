//! Splits buffered bytes into lines that end in LF or CRLF. This module does no I/O.

use bytes::{Bytes, BytesMut};

/// The error for a line over the length limit. It closes the connection, because the rest of the line could
/// be mistaken for a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the line is longer than {max} bytes")]
pub(super) struct TooLong {
    pub(super) max: usize,
}

/// Splits a buffer into lines. It remembers its scan position, so that a long line is scanned only once.
#[derive(Debug)]
pub(super) struct Lines {
    max: usize,
    scanned: usize,
}

impl Lines {
    /// Creates a splitter for lines of at most `max` bytes, excluding the line ending.
    pub(super) fn new(max: usize) -> Lines {
        Lines { max, scanned: 0 }
    }

    /// Allows longer lines from now on.
    pub(super) fn allow(&mut self, max: usize) {
        self.max = max;
    }

    /// Removes the next complete line and returns it without its line ending. Returns `None` if more bytes
    /// are needed.
    ///
    /// # Errors
    /// Returns [`TooLong`] as soon as the line exceeds the limit, even if it is incomplete.
    pub(super) fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, TooLong> {
        let too_long = TooLong { max: self.max };
        let Some(at) = buffer[self.scanned..].iter().position(|byte| *byte == b'\n') else {
            self.scanned = buffer.len();
            // Allow one extra byte for the CR of a CRLF.
            return if self.scanned > self.max + 1 { Err(too_long) } else { Ok(None) };
        };
        let end = self.scanned + at;
        self.scanned = 0;
        let mut line = buffer.split_to(end + 1).freeze();
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        if line.len() > self.max { Err(too_long) } else { Ok(Some(line)) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn all(lines: &mut Lines, buffer: &mut BytesMut) -> Vec<Vec<u8>> {
        std::iter::from_fn(|| lines.next(buffer).expect("short lines").map(|line| line.to_vec())).collect()
    }

    #[test]
    fn lines_may_end_in_lf_or_crlf() {
        let mut buffer = BytesMut::from("END\r\nINFO\n\r\n\nhalf");
        let got = all(&mut Lines::new(10), &mut buffer);
        assert_eq!(got, [&b"END"[..], b"INFO", b"", b""]);
        assert_eq!(&buffer[..], b"half");
    }

    #[test]
    fn overlong_line_is_rejected_before_it_is_complete() {
        let mut lines = Lines::new(4);
        assert_eq!(lines.next(&mut BytesMut::from("1234\r")), Ok(None));
        assert_eq!(Lines::new(4).next(&mut BytesMut::from("123456")), Err(TooLong { max: 4 }));
        assert_eq!(Lines::new(4).next(&mut BytesMut::from("12345\n")), Err(TooLong { max: 4 }));
        assert_eq!(Lines::new(4).next(&mut BytesMut::from("1234\r\n")), Ok(Some(Bytes::from("1234"))));
    }

    proptest! {
        /// The same bytes give the same lines, however they are split into reads.
        #[test]
        fn input_is_split_into_the_same_lines_regardless_of_read_boundaries(parts in proptest::collection::vec("[a-c\r\n]{0,6}", 0..12)) {
            let whole = parts.concat();
            let expected = all(&mut Lines::new(100), &mut BytesMut::from(whole.as_str()));
            let (mut lines, mut buffer, mut got) = (Lines::new(100), BytesMut::new(), Vec::new());
            for part in &parts {
                buffer.extend_from_slice(part.as_bytes());
                got.extend(all(&mut lines, &mut buffer));
            }
            prop_assert_eq!(got, expected);
        }
    }
}
