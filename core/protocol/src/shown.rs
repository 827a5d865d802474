//! Makes user text safe to display by escaping control characters and characters that change the writing
//! direction.

use std::borrow::Cow;

/// Whether a character would control the display instead of being shown. This covers control characters,
/// which start escape sequences, and characters that change the writing direction (`Bidi_Control` in
/// Unicode).
pub fn steers(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes control and writing-direction characters in the form `\u{202e}`. Line feeds and tabs are kept.
///
/// ```
/// use windlass_protocol::shown::shown;
/// assert_eq!(shown("a\x1b[2Jb\n"), "a\\u{1b}[2Jb\n");
/// assert_eq!(shown("gpj.\u{202e}exe"), "gpj.\\u{202e}exe");
/// ```
pub fn shown(text: &str) -> Cow<'_, str> {
    let is_hidden = |c: char| steers(c) && !matches!(c, '\n' | '\t');
    if !text.contains(is_hidden) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_hidden(c) { out.extend(c.escape_unicode()) } else { out.push(c) }
    }
    Cow::Owned(out)
}

/// Removes the escape sequences with which programs colour their output, move the cursor or mark links.
///
/// ```
/// use windlass_protocol::shown::without_colours;
/// assert_eq!(without_colours("\x1b[37;41mno disk\x1b(B\x1b[m"), "no disk");
/// assert_eq!(without_colours("\x1b]8;;file:///a\x1b\\a.rb\x1b]8;;\x07 é\x1b"), "a.rb é");
/// ```
pub fn without_colours(text: &str) -> Cow<'_, str> {
    let Some((start, rest)) = text.split_once('\x1b') else { return Cow::Borrowed(text) };
    let after_sequences = rest.split('\x1b').map(|part| {
        // ECMA-48 gives each kind of sequence a range of inner bytes, and then one final byte.
        let rest = match part.split_at_checked(1) {
            Some(("]", rest)) => {
                return rest.find(['\x07', '\n']).map_or("", |at| rest[at..].trim_start_matches('\x07'));
            }
            Some(("[", rest)) => rest.trim_start_matches(|c| matches!(c, ' '..='?')),
            _ => part.trim_start_matches(|c| matches!(c, ' '..='/')),
        };
        rest.strip_prefix(|c| matches!(c, '0'..='~')).unwrap_or(rest)
    });
    Cow::Owned([start].into_iter().chain(after_sequences).collect())
}

/// Writes text as one word of a POSIX shell command, in quotes if it needs them.
///
/// ```
/// use windlass_protocol::shown::shell_word;
/// assert_eq!(shell_word("mail.eu/high"), "mail.eu/high");
/// assert_eq!(shell_word("Ada's #1"), r"'Ada'\''s #1'");
/// ```
pub fn shell_word(text: &str) -> Cow<'_, str> {
    if is_plain_word(text) {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(format!("'{}'", text.replace('\'', r"'\''")))
    }
}

/// Whether the text needs no quotes or escapes in a shell or in a JSON string.
pub(crate) fn is_plain_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.:/@".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_is_not_escaped() {
        for text in ["", "plain", "two\nlines\tand a tab", "שלום", "مرحبا", "naïve 🙂", "e\u{301}"]
        {
            assert!(matches!(shown(text), Cow::Borrowed(same) if same == text), "{text:?}");
        }
    }

    #[test]
    fn all_control_and_direction_characters_are_escaped() {
        let all: String = (0..=0x10_ffff).filter_map(char::from_u32).filter(|c| steers(*c)).collect();
        assert_eq!(all.chars().count(), 65 + 12);
        assert!(shown(&all).chars().all(|c| !steers(c) || matches!(c, '\n' | '\t')));
    }
}
