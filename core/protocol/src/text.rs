//! Cleans up text from editors, shells and spreadsheets, which may have byte-order marks, surrounding quotes
//! or invisible characters.
//!
//! [`utf8`] is for whole texts: files, request bodies, payloads. [`value`] is for a single value: a setting,
//! a variable, a token in its own file.

/// The place of the first byte that is not UTF-8. The error never contains the text, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not UTF-8 in line {line}, column {column}; save it as UTF-8")]
pub struct TextError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
}

/// Removes a UTF-8 byte-order mark.
pub fn unmarked(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Decodes bytes as UTF-8 and removes a byte-order mark.
///
/// ```
/// use windlass_protocol::text::utf8;
/// assert_eq!(utf8(b"\xef\xbb\xbfport"), Ok("port"));
/// assert_eq!(utf8(b"a\nM\xfcller").unwrap_err().to_string(), "is not UTF-8 in line 2, column 2; save it as UTF-8");
/// ```
///
/// # Errors
/// [`TextError`] if the bytes are not UTF-8.
pub fn utf8(bytes: &[u8]) -> Result<&str, TextError> {
    let bytes = unmarked(bytes);
    std::str::from_utf8(bytes).map_err(|error| {
        let (good, _) = bytes.split_at(error.valid_up_to());
        let begin = good.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        TextError {
            line: good.iter().filter(|byte| **byte == b'\n').count() + 1,
            // Counts characters: all bytes except continuation bytes.
            column: good[begin..].iter().filter(|byte| **byte & 0xc0 != 0x80).count() + 1,
        }
    })
}

/// Whether a character is whitespace or one of the invisible characters that copied text often contains.
pub fn is_blank(c: char) -> bool {
    c.is_whitespace() || is_hidden(c) || matches!(c, '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
}

/// Whether a character is invisible and has no meaning within a word, such as a zero-width space, byte-order
/// mark or soft hyphen.
fn is_hidden(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Trims byte-order marks, whitespace and one pair of quotes from around a value. Shells remove quotes, but
/// Docker's `--env-file` does not.
///
/// ```
/// use windlass_protocol::text::value;
/// assert_eq!(value("\"/var/lib/windlass\"\r\n"), "/var/lib/windlass");
/// assert_eq!(value("it's 5\" long"), "it's 5\" long");
/// ```
pub fn value(text: &str) -> &str {
    const QUOTES: [(char, &[char]); 5] =
        [('"', &['"']), ('\'', &['\'']), ('“', &['”', '“']), ('„', &['“', '”']), ('‘', &['’'])];
    let text = text.trim_matches(is_blank);
    let inner = QUOTES.iter().find_map(|(open, close)| {
        let inner = text.strip_prefix(*open)?.strip_suffix(*close)?;
        (!inner.contains(*open) && !inner.contains(*close)).then_some(inner)
    });
    inner.map_or(text, |inner| inner.trim_matches(is_blank))
}

/// Returns the value on the first non-blank line, or an empty string. This is for files with further lines,
/// such as a second secret.
pub fn first_value(text: &str) -> &str {
    text.lines().map(value).find(|line| !line.is_empty()).unwrap_or_default()
}

/// Trims and checks a name that two programs must spell identically, such as a job's kind.
///
/// # Errors
/// A message if the name contains an invisible character.
pub fn name<'a>(what: &str, text: &'a str) -> Result<&'a str, String> {
    let name = text.trim_matches(is_blank);
    match name.chars().find(|c| is_hidden(*c)) {
        Some(hidden) => {
            let code = u32::from(hidden);
            Err(format!("the {what} {name:?} contains the invisible character U+{code:04X}; retype it"))
        }
        None => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoding_error_reports_line_and_column_in_characters() {
        assert_eq!(utf8("ü\r\nöä".as_bytes()), Ok("ü\r\nöä"));
        let broken = [&b"\xef\xbb\xbf"[..], "ü\r\nöä".as_bytes(), b"\xe4"].concat();
        assert_eq!(utf8(&broken), Err(TextError { line: 2, column: 3 }));
    }

    #[test]
    fn setting_is_trimmed_of_whitespace_quotes_and_byte_order_marks() {
        for text in [
            "prod",
            "prod\n",
            "\u{feff}prod\r\n",
            " 'prod' ",
            "\"prod\"",
            "“prod”",
            "„prod“",
            "\u{a0}prod\u{200b}",
            "\" prod \"",
        ] {
            assert_eq!(value(text), "prod", "{text:?}");
        }
        for kept in ["", "\"", "\"a\" and \"b\"", "\"a", "a b", "''a'"] {
            assert_eq!(value(kept), kept);
        }
        assert_eq!(first_value("\r\n\u{feff}wl_1\r\nwlf_2\r\n"), "wl_1");
        assert_eq!(first_value(" \n"), "");
    }

    #[test]
    fn name_with_an_invisible_character_is_refused() {
        assert_eq!(name("kind", "\u{a0}send mail \u{200b}"), Ok("send mail"));
        assert!(name("kind", "send\u{200b}mail").unwrap_err().contains("U+200B"));
        // Persian needs this character within words.
        assert!(name("kind", "می\u{200c}خواهم").is_ok());
    }

    proptest! {
        #[test]
        fn trimmed_setting_is_always_a_substring_of_the_input(text in "\\PC{0,12}") {
            let once = value(&text);
            prop_assert!(text.contains(once));
            prop_assert_eq!(once.trim_matches(is_blank), once);
        }
    }
}
