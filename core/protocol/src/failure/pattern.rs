//! Removes the variable parts from an error, so that errors with the same cause get the same text.

use super::headline;

/// The maximum length of a pattern in characters.
const PATTERN_CHARS_MAX: usize = 200;
/// The number of bytes of an error's line that are read. Searching for closing quotes is quadratic in it.
const LINE_BYTES_MAX: usize = 1_024;
/// A number of up to three digits is kept after these words, because status 404 is not status 503.
const BEFORE_CODES: [&str; 7] = ["status", "code", "errno", "error", "http", "exit", "signal"];
/// Counts follow these words too, so only an HTTP error status at the end of the text is kept after them.
const BEFORE_STATUSES: [&str; 4] = [" returned ", " responded ", " responded with ", " failed with "];
/// Quoted text after these words is the input of a parser, even if it looks like an identifier.
const BEFORE_VALUES: [&str; 3] = ["invalid literal", "could not convert", "Unexpected token"];
/// The members of a JSON error that contain its message.
const MESSAGE_KEYS: [&str; 4] = ["error", "message", "detail", "reason"];
/// A port from this number on is probably that of a client, and differs for each connection.
const CLIENT_PORT_MIN: u16 = 32_768;
/// The maximum length of a code that is added to a pattern.
const CODE_BYTES_MAX: usize = 32;
/// Follows the cause in the traceback of `raise … from`.
const PYTHON_CAUSE: &str = "The above exception was the direct cause";
/// Replaces a word that contains a digit, `@` or a path separator.
const WORD: &str = "#";
/// Replaces quoted text.
const QUOTE: &str = "'…'";

/// Returns the [`headline`] of an error with `#` in place of ids, numbers, addresses and paths, and `'…'` in
/// place of quoted text. The error's type, status codes, the ports of services, quoted identifiers and a
/// quoted message are kept.
pub(super) fn pattern(error: &str) -> String {
    let error = &*crate::shown::without_colours(error);
    let line = headline(error);
    let (above, below) = crate::attempt_log::without_log(error).rsplit_once(line).unwrap_or_default();
    let pattern = match (invalid_field(line, below), message_below(error, line)) {
        (Some(field), _) => field,
        (None, Some(message)) => of_line(&format!("{line} {message}")),
        (None, None) => of_line(line),
    };
    let cause =
        above.rsplit_once(PYTHON_CAUSE).map(|(cause, _)| split_type(headline(cause)).0.trim_end_matches(':'));
    let cause =
        cause.filter(|name| !name.is_empty()).map(|name| format!(" (from {name})")).unwrap_or_default();
    let code =
        nested_code(line, below).filter(|code| !pattern.contains(code)).map(|code| format!(" ({code})"));
    let end = code.unwrap_or_default() + &cause;
    let room = PATTERN_CHARS_MAX.saturating_sub(end.chars().count());
    pattern.trim_end().chars().take(room).chain(end.chars()).take(PATTERN_CHARS_MAX).collect()
}

/// Returns a code that the pattern would hide, because it is quoted, in a tuple or on the next line: an errno
/// of `requests`, a reply code of `smtplib` or a status of gRPC.
fn nested_code<'a>(line: &'a str, below: &'a str) -> Option<&'a str> {
    let word = |text: &'a str| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next();
    let errno = || line.get(line.rfind("[Errno ")? + 1..)?.split(']').next();
    let reply = || word(line.split_once("SMTP")?.1.split_once('(')?.1).filter(|it| it.parse::<u16>().is_ok());
    let status = || word(below.split_once("status = StatusCode.")?.1);
    errno().or_else(reply).or_else(status).filter(|code| code.len() <= CODE_BYTES_MAX)
}

fn of_line(line: &str) -> String {
    let end = (0..=line.len().min(LINE_BYTES_MAX)).rfind(|end| line.is_char_boundary(*end)).unwrap_or(0);
    let (error_type, message) = split_type(&line[..end]);
    generalize(error_type, message)
}

/// Returns the pattern with the first field and the type of its error, which pydantic and zod write below
/// their first line.
fn invalid_field(line: &str, below: &str) -> Option<String> {
    let between = |start, end: &[char]| below.split_once(start)?.1.split(end).next();
    let (model, path, kind) = if let Some((_, model)) = line.split_once(" validation error") {
        let path = below.lines().nth(1).filter(|field| !field.starts_with(' '));
        (model.split_once(" for")?.1, path.unwrap_or_default(), between("type=", &[',', ')'])?)
    } else if line.ends_with("ZodError: [") {
        // The alternatives of a union have paths of their own, which are indented further.
        ("", between("\n    \"path\": [", &[']'])?, between("\n    \"code\": \"", &['"'])?)
    } else {
        return None;
    };
    // Anything else is an index, or probably the key of a map.
    let is_field = |name: &&str| {
        name.starts_with(|c: char| !c.is_numeric())
            && name.chars().all(|c| c.is_alphanumeric() || c == '_')
            && name.chars().filter(char::is_ascii_digit).count() <= 1
    };
    let names: Vec<_> =
        path.split(['.', ',']).map(|name| name.trim().trim_matches('"')).filter(is_field).collect();
    Some(format!("{}{model} ({}: {})", split_type(line).0, names.join("."), kind.lines().next()?))
}

/// If a word is an address or a port, returns it without the host. The port tells a database from a cache,
/// while the hosts of one service vary.
fn service_port(word: &str, before: &str) -> Option<String> {
    let is_service = |port: &str| port.parse().is_ok_and(|port: u16| port < CLIENT_PORT_MIN);
    let is_connection = || before.to_ascii_lowercase().contains("conn");
    match word.rsplit_once(':') {
        Some((host, port)) => {
            let is_ip = host.rsplit('/').next()?.parse::<core::net::IpAddr>().is_ok();
            let is_name =
                ["REFUSED ", "REFUSED ::", " to ", " host "].iter().any(|end| before.ends_with(end));
            (is_service(port) && (is_ip || is_name && is_connection())).then(|| format!("{WORD}:{port}"))
        }
        None => {
            let is_port = [" port ", " port=", "failed ('…', "].iter().any(|end| before.ends_with(end));
            (is_port && is_service(word) && is_connection()).then(|| word.to_owned())
        }
    }
}

/// If `line` has only the error's type, returns the last line before the stack, where Prisma has the cause.
fn message_below<'a>(error: &'a str, line: &str) -> Option<&'a str> {
    let (_, below) = crate::attempt_log::without_log(error).split_once(line)?;
    let lines = below.lines().map(str::trim).filter(|line| !line.is_empty());
    split_type(line).1.is_empty().then(|| lines.take_while(|line| !line.starts_with("at ")).last())?
}

/// Whether quoted text after `before` is the message of a JSON error, or of an error that Rust has unwrapped.
fn introduces_message(before: &str) -> bool {
    let key = before.trim_end().strip_suffix(':').and_then(|key| key.strip_suffix(['"', '\'']));
    key.is_some_and(|key| MESSAGE_KEYS.iter().any(|known| key.ends_with(known)))
        || before.ends_with('(') && before.contains("`Err` value: ")
}

/// Whether quoted text is the cause rather than a value: a status with its phrase, or the whole message.
fn is_cause(text: &str, before: &str, expects_code: bool) -> bool {
    let starts_with_code =
        text.split_once(' ').is_some_and(|(code, _)| code.len() == 3 && code.parse::<u16>().is_ok());
    let words_min = if before.ends_with("#, ") { 2 } else { 4 };
    starts_with_code && expects_code
        || introduces_message(before) && text.contains(' ')
        || !before.contains(char::is_alphabetic) && text.split(' ').count() >= words_min
}

/// Returns the type, followed by the message without its variable parts.
fn generalize(error_type: &str, mut rest: &str) -> String {
    let mut out = error_type.to_owned();
    let mut expects_code = true;
    while let Some(first) = rest.chars().next() {
        let length = if let Some((text, length)) = quoted(rest, &out) {
            let is_identifier = text.chars().all(|c| c.is_ascii_alphabetic() || c == '_')
                && !BEFORE_VALUES.iter().any(|words| out.contains(words));
            if is_cause(text, out.get(error_type.len()..).unwrap_or_default(), expects_code) {
                out = format!("{out}'{}'", generalize("", text));
            } else {
                push_part(&mut out, if is_identifier { &rest[..length] } else { QUOTE });
            }
            expects_code = false;
            length
        } else if let Some(word) = word(rest) {
            let is_code = expects_code && word.len() <= 3 && word.bytes().all(|byte| byte.is_ascii_digit());
            let is_status = rest.trim_end_matches('.').parse().is_ok_and(|it| (400_u16..600).contains(&it))
                && BEFORE_STATUSES.iter().any(|verb| out.ends_with(verb));
            // At the start of a line, a small number is more often a count than a status.
            let is_kept = is_code && (!out.is_empty() || word.len() == 3) || !word.contains(is_variable);
            let port = service_port(word, &out);
            push_part(&mut out, if is_kept || is_status { word } else { port.as_deref().unwrap_or(WORD) });
            let name = word.split('/').next().unwrap_or(word);
            expects_code = BEFORE_CODES.iter().any(|known| ends_with_word(name, known));
            word.len()
        } else {
            if first.is_alphanumeric() {
                // The Chinese words for status code and error code end in this character.
                expects_code = first == '码';
            }
            if !(first.is_whitespace() && out.ends_with(' ')) {
                out.push(if first.is_whitespace() { ' ' } else { first });
            }
            first.len_utf8()
        };
        rest = &rest[length..];
    }
    out
}

/// Splits off the error's type: a first word that ends in a colon, such as `S3UploadError:`.
fn split_type(line: &str) -> (&str, &str) {
    let first = line.split(' ').next().unwrap_or_default();
    let is_type = first.starts_with(|c: char| c.is_ascii_alphabetic())
        && first.ends_with(':')
        && first.chars().all(|c| c.is_ascii_alphanumeric() || "_.:$".contains(c))
        && first.contains(|c: char| c.is_ascii_uppercase())
        && first.chars().filter(char::is_ascii_digit).count() <= 3
        && first.trim_end_matches(':').rsplit(':').next().is_none_or(|last| last.parse::<u32>().is_err());
    line.split_at(if is_type { first.len() } else { 0 })
}

/// If `text` begins with a quotation, returns its content and its length with the quotation marks. `before`
/// is the preceding text, which tells an apostrophe from an opening mark.
fn quoted<'a>(text: &'a str, before: &str) -> Option<(&'a str, usize)> {
    let opening = text.chars().next()?;
    let closing: &[char] = match opening {
        '\'' => &['\''],
        '"' => &['"'],
        '`' => &['`', '\''],
        '“' => &['”'],
        '‘' => &['’'],
        '「' => &['」'],
        _ => return None,
    };
    // Python writes bytes as b'…'.
    let prefix = before.rsplit(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
    if opening == '\'' && !matches!(prefix, "" | "b") {
        return None;
    }
    let inner = &text[opening.len_utf8()..];
    // Python quotes a list of quoted arguments without escaping them.
    if let Some(at) = inner.find("]'").filter(|_| text.starts_with("'['")) {
        return Some((&inner[..=at], at + "']'".len()));
    }
    let (at, mark) = inner.match_indices(closing).find(|(at, mark)| {
        let is_apostrophe = *mark == "'" && inner[at + 1..].starts_with(|c: char| c.is_ascii_alphanumeric());
        !is_apostrophe && !inner[..*at].ends_with('\\')
    })?;
    Some((&inner[..at], opening.len_utf8() + at + mark.len()))
}

/// Returns the word at the beginning of `text`, without the punctuation that follows it.
fn word(text: &str) -> Option<&str> {
    // Chinese and Japanese have no spaces, so their characters end a word unless they are part of a path.
    let is_letter = |c: char| c.is_alphanumeric() && c < '\u{2e80}';
    let mut is_path = false;
    let continues = |c: char| {
        is_path |= matches!(c, '/' | '\\');
        is_letter(c) || "_-.:/\\@+%~".contains(c) || is_path && (c.is_alphanumeric() || "?&=#".contains(c))
    };
    let word = &text[..text.len() - text.trim_start_matches(continues).len()];
    let word = word.trim_end_matches(['.', ':']);
    (!word.is_empty() && !word.starts_with(':')).then_some(word)
}

fn is_variable(c: char) -> bool {
    c.is_numeric() || matches!(c, '@' | '/' | '\\')
}

/// Whether `name` is `word` or ends in it as `status_code` and `statusCode` do, ignoring case.
fn ends_with_word(name: &str, word: &str) -> bool {
    let Some((head, tail)) = name.split_at_checked(name.len().saturating_sub(word.len())) else {
        return false;
    };
    tail.eq_ignore_ascii_case(word)
        && (head.is_empty() || head.ends_with('_') || tail.starts_with(|c: char| c.is_ascii_uppercase()))
}

/// Appends a part. Repeated placeholders become one, because lists and dates have different lengths.
fn push_part(out: &mut String, part: &str) {
    let before = out.trim_end_matches([' ', ',']);
    if matches!(part, WORD | QUOTE) && before.ends_with(part) {
        out.truncate(before.len());
    } else {
        out.push_str(part);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Each cause in the file is a line with `=` and its pattern, followed by its errors. `\n`, `\r` and `\t`
    /// are escapes, as in Rust.
    #[test]
    fn errors_of_six_languages_are_grouped_by_cause() {
        let (mut expected, mut counts) = ("", BTreeMap::new());
        let lines = include_str!("errors.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with("//")) {
            if let Some(cause) = line.strip_prefix("= ") {
                assert_eq!(counts.insert(cause, 0), None, "two causes have the pattern {cause}");
                expected = cause;
            } else {
                assert_eq!(
                    pattern(&line.replace("\\n", "\n").replace("\\t", "\t").replace("\\r", "\r")),
                    expected,
                    "{line}"
                );
                *counts.entry(expected).or_default() += 1;
            }
        }
        assert!(
            counts.values().sum::<u32>() >= 60 && counts.values().all(|errors| *errors > 0),
            "{counts:?}"
        );
    }

    #[test]
    fn traceback_in_the_log_lines_does_not_change_the_pattern() {
        let log = "Traceback (most recent call last):\n  File \"a.py\", line 1\nKeyError: 'x'";
        assert_eq!(pattern(&crate::attempt_log::append("refused".to_owned(), log)), "refused");
    }

    proptest! {
        #[test]
        fn pattern_is_one_short_line_for_any_text(error in "(\\PC|['\"`“:/ \n]){0,1500}") {
            let pattern = pattern(&error);
            prop_assert!(pattern.chars().count() <= PATTERN_CHARS_MAX && !pattern.contains('\n'));
        }

        #[test]
        fn numbers_and_paths_do_not_change_the_pattern(id in 0u64.., path in "(/[a-zé报.]{1,8}){1,4}[a-z]") {
            let error = format!("IOError: order {id} has no file {path}, giving up");
            prop_assert_eq!(pattern(&error), "IOError: order # has no file #, giving up");
        }
    }
}
