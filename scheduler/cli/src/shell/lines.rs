//! Splits the output of a command into lines.

/// A longer line is split, so that a command without line breaks needs little memory.
const LINE_BYTES_MAX: usize = 63 * 1024;

/// Passes on each complete line, and the rest when it is dropped.
pub(super) struct Lines<F: FnMut(&str)> {
    line: Vec<u8>,
    is_after_return: bool,
    take: F,
}

impl<F: FnMut(&str)> Lines<F> {
    pub(super) fn new(take: F) -> Lines<F> {
        Lines { line: Vec::new(), is_after_return: false, take }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            let is_after_return = std::mem::replace(&mut self.is_after_return, byte == b'\r');
            match byte {
                b'\n' if is_after_return => {}
                // A progress bar ends its lines with only a carriage return.
                b'\n' | b'\r' => self.end_line(),
                _ => {
                    // A character of UTF-8 has up to three further bytes, which stay with its first.
                    let slack = if byte & 0xc0 == 0x80 { 3 } else { 0 };
                    if self.line.len() >= LINE_BYTES_MAX + slack {
                        self.end_line();
                    }
                    self.line.push(byte);
                }
            }
        }
    }

    fn end_line(&mut self) {
        (self.take)(&String::from_utf8_lossy(&self.line));
        self.line.clear();
    }
}

impl<F: FnMut(&str)> Drop for Lines<F> {
    fn drop(&mut self) {
        if !self.line.is_empty() {
            self.end_line();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_of(bytes: &[u8], read_size: usize) -> Vec<String> {
        let mut found = Vec::new();
        let mut lines = Lines::new(|line| found.push(line.to_owned()));
        bytes.chunks(read_size).for_each(|part| lines.push(part));
        drop(lines);
        found
    }

    #[test]
    fn lines_do_not_depend_on_the_size_of_reads() {
        for size in 1..20 {
            assert_eq!(lines_of("né\r\n\n1%\r2%\nend".as_bytes(), size), ["né", "", "1%", "2%", "end"]);
        }
    }

    #[test]
    fn long_line_is_split_between_characters() {
        let text = "行".repeat(80_000);
        let lines = lines_of(text.as_bytes(), 1_000);
        assert_eq!((lines.len(), lines.concat()), (4, text));
        assert_eq!(lines_of(&[0x80; 150_000], 1_000).len(), 3);
    }
}
