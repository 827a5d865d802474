//! Encodes replies in RESP2. Clients require the exact reply type for each command.

use bytes::{BufMut, BytesMut};

/// Faktory's error text for a job whose unique key is taken.
pub(super) const NOT_UNIQUE: &str = "NOTUNIQUE Job not unique";

/// A reply to a Faktory command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FaktoryReply {
    /// `+OK`.
    Ok,
    /// `-NOTUNIQUE`: another job has the same unique key.
    NotUnique,
    /// `-ERR text`.
    Error(String),
    /// A bulk string.
    Bulk(String),
    /// The null bulk string, `$-1`.
    Null,
}

/// The error text of a rejected command.
pub(super) struct CommandError(String);

impl<E: std::fmt::Display> From<E> for CommandError {
    fn from(error: E) -> CommandError {
        CommandError(error.to_string())
    }
}

impl From<CommandError> for FaktoryReply {
    fn from(CommandError(text): CommandError) -> FaktoryReply {
        FaktoryReply::Error(text)
    }
}

impl FaktoryReply {
    /// Creates an `-ERR` reply.
    pub(super) fn error(text: impl std::fmt::Display) -> FaktoryReply {
        FaktoryReply::Error(text.to_string())
    }

    /// Appends the encoded reply to `out`.
    pub(super) fn write(&self, out: &mut BytesMut) {
        match self {
            FaktoryReply::Ok => out.put_slice(b"+OK\r\n"),
            FaktoryReply::Null => out.put_slice(b"$-1\r\n"),
            FaktoryReply::NotUnique => out.put_slice(format!("-{NOT_UNIQUE}\r\n").as_bytes()),
            FaktoryReply::Error(text) => {
                out.put_slice(b"-ERR ");
                // Replace line breaks, because clients read an error as a single line.
                let one_line =
                    text.bytes().map(|byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte });
                out.extend(one_line);
                out.put_slice(b"\r\n");
            }
            FaktoryReply::Bulk(text) => {
                out.put_slice(format!("${}\r\n", text.len()).as_bytes());
                out.put_slice(text.as_bytes());
                out.put_slice(b"\r\n");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_encoded_as_resp() {
        let bytes = |reply: FaktoryReply| {
            let mut out = BytesMut::new();
            reply.write(&mut out);
            String::from_utf8(out.to_vec()).expect("text")
        };
        assert_eq!(bytes(FaktoryReply::Ok), "+OK\r\n");
        assert_eq!(bytes(FaktoryReply::Null), "$-1\r\n");
        assert_eq!(bytes(FaktoryReply::NotUnique), "-NOTUNIQUE Job not unique\r\n");
        assert_eq!(bytes(FaktoryReply::Bulk("é".to_owned())), "$2\r\né\r\n");
        assert_eq!(bytes(FaktoryReply::error("two\r\nlines")), "-ERR two  lines\r\n");
    }
}
