//! Accepts JSON as other languages write it, with unpaired surrogates in strings and with whole numbers such
//! as `5.0`.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, Visitor};

/// The maximum number of characters of invalid JSON that an error message quotes.
const FOUND_CHARS_MAX: usize = 12;
/// The length in bytes of an escape such as `\ud83d`.
const ESCAPE_BYTES: usize = 6;
/// 2^53. Above this value an `f64` cannot represent every integer, so it may differ from the intended number.
const EXACT_MS_MAX: f64 = 9_007_199_254_740_992.0;

/// Describes a JSON syntax error and quotes the text at its position, such as a comment, a trailing comma or
/// `NaN`.
///
/// ```
/// use windlass_protocol::requests::json::syntax;
/// let text = "{\"a\": NaN}";
/// let error = serde_json::from_str::<serde_json::Value>(text).unwrap_err();
/// assert_eq!(syntax(text, &error), "expected value at line 1 column 7, near \"NaN}\"");
/// ```
pub fn syntax(text: &str, error: &serde_json::Error) -> String {
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    let behind = line.get(error.column().saturating_sub(1)..).unwrap_or_default().trim_end();
    if error.is_eof() || behind.is_empty() {
        return error.to_string();
    }
    let found: String = behind.chars().take(FOUND_CHARS_MAX).collect();
    format!("{error}, near {found:?}")
}

/// Replaces unpaired surrogates with U+FFFD, because a strict parser would refuse the whole text. Python and
/// JavaScript write such surrogates for text that was truncated within an emoji, and for file names that are
/// not UTF-8.
///
/// ```
/// use windlass_protocol::requests::json::without_lone_surrogates;
/// assert_eq!(&*without_lone_surrogates(br#""half \ud83d""#), br#""half \ufffd""#);
/// assert_eq!(&*without_lone_surrogates(br#""whole \ud83d\ude00""#), br#""whole \ud83d\ude00""#);
/// ```
pub fn without_lone_surrogates(json: &[u8]) -> Cow<'_, [u8]> {
    let mut out = Cow::Borrowed(json);
    let mut at = 0;
    while let Some(next) = json[at..].iter().position(|byte| *byte == b'\\') {
        at += next;
        at += match (surrogate(json, at), surrogate(json, at + ESCAPE_BYTES)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 2 * ESCAPE_BYTES,
            (Some(_), _) => {
                out.to_mut()[at..at + ESCAPE_BYTES].copy_from_slice(br"\ufffd");
                ESCAPE_BYTES
            }
            // Skips the escaped character too, because an escaped backslash does not start another escape.
            (None, _) => 2,
        };
        if at >= json.len() {
            break;
        }
    }
    out
}

/// Parses the `\uXXXX` escape at this position, if it encodes a UTF-16 surrogate.
fn surrogate(json: &[u8], at: usize) -> Option<u16> {
    unit(json, at).filter(|unit| (0xd800..=0xdfff).contains(unit))
}

/// Parses the `\uXXXX` escape at this position, if there is one.
fn unit(json: &[u8], at: usize) -> Option<u16> {
    let digits = json.get(at..at + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
    let digits = std::str::from_utf8(digits).ok().filter(|text| !text.starts_with('+'))?;
    u16::from_str_radix(digits, 16).ok()
}

/// Decodes the escapes in JSON, for display and search. The result is not valid JSON.
///
/// ```
/// use windlass_protocol::requests::json::unescaped;
/// assert_eq!(unescaped(r#"{"name":"M\u00fcller \ud83d\ude00\n"}"#), "{\"name\":\"Müller 😀\n\"}");
/// ```
pub fn unescaped(json: &str) -> Cow<'_, str> {
    let mut out = String::new();
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let bytes = rest.as_bytes();
        let units = [unit(bytes, 0), unit(bytes, ESCAPE_BYTES)].into_iter().map_while(|unit| unit);
        let (c, length) = match char::decode_utf16(units).next() {
            Some(Ok(c)) => (Some(c), ESCAPE_BYTES * c.len_utf16()),
            Some(Err(_)) => (Some(char::REPLACEMENT_CHARACTER), ESCAPE_BYTES),
            None => {
                let escaped = rest[1..].chars().next();
                (escaped.map(of_letter), 1 + escaped.map_or(0, char::len_utf8))
            }
        };
        out.extend(c);
        rest = &rest[length..];
    }
    if out.is_empty() && rest.len() == json.len() {
        return Cow::Borrowed(json);
    }
    out.push_str(rest);
    Cow::Owned(out)
}

/// Returns the character for the letter of an escape such as `\t`.
fn of_letter(letter: char) -> char {
    match letter {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'b' => '\u{8}',
        'f' => '\u{c}',
        other => other,
    }
}

/// Milliseconds, as a whole number or a fraction. Fractions are rounded up, so that nothing happens too
/// early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Millis(pub u64);

struct ReadMillis;

impl Visitor<'_> for ReadMillis {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number of milliseconds")
    }

    fn visit_u64<E: Error>(self, ms: u64) -> Result<u64, E> {
        Ok(ms)
    }

    fn visit_f64<E: Error>(self, ms: f64) -> Result<u64, E> {
        ceil(ms).ok_or_else(|| E::invalid_value(serde::de::Unexpected::Float(ms), &self))
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Millis, D::Error> {
        deserializer.deserialize_u64(ReadMillis).map(Millis)
    }
}

struct ReadWhole;

impl Visitor<'_> for ReadWhole {
    type Value = i64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<i64, E> {
        Ok(number)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<i64, E> {
        Ok(i64::try_from(number).unwrap_or(i64::MAX))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<i64, E> {
        let is_whole = number.fract() == 0.0 && number.abs() < EXACT_MS_MAX;
        // The cast from `f64` to an integer is exact in this range.
        is_whole
            .then_some(number as i64)
            .ok_or_else(|| E::invalid_value(serde::de::Unexpected::Float(number), &self))
    }
}

struct Whole(i64);

impl<'de> Deserialize<'de> for Whole {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Whole, D::Error> {
        deserializer.deserialize_i64(ReadWhole).map(Whole)
    }
}

/// Deserialises an optional integer field, for use with `deserialize_with`. Also accepts `5.0`, because data
/// frames write an integer column as floats if one of its values is missing.
///
/// # Errors
/// The deserializer's error.
pub fn whole<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    Ok(Option::<Whole>::deserialize(deserializer)?.map(|Whole(number)| number))
}

/// Rounds up to whole milliseconds. Returns `None` if the number is negative or too large.
pub(crate) fn ceil(ms: f64) -> Option<u64> {
    // The cast from `f64` to `u64` is exact in this range.
    (0.0..EXACT_MS_MAX).contains(&ms).then(|| ms.ceil() as u64)
}

/// Deserialises an optional field in milliseconds. Use it as
/// `#[serde(default, deserialize_with = "json::millis")]`.
///
/// # Errors
/// The deserializer's error if the value is not a valid number of milliseconds.
pub fn millis<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(Option::<Millis>::deserialize(deserializer)?.map(|ms| ms.0))
}

/// Returns whether two JSON texts differ only in spacing, escapes and the order of keys.
pub(crate) fn is_equivalent(one: &[u8], other: &[u8]) -> bool {
    /// Indentation and escapes do not make a text this much longer. The limit keeps the cost of comparing
    /// many small payloads with a large one in proportion to the small ones.
    const GROWTH_MAX: usize = 32;
    let parse = |json: &[u8]| serde_json::from_slice::<serde_json::Value>(json).ok();
    let are_equal = |one: &[u8], other: &[u8]| parse(one).is_some_and(|one| Some(one) == parse(other));
    one.len().max(other.len()) <= GROWTH_MAX * one.len().min(other.len())
        && are_equal(one, other)
        // The parser rounds long numbers, so different ids can become the same value.
        && are_equal(&with_quoted_numbers(one), &with_quoted_numbers(other))
}

/// Turns each number of a valid JSON text into a string.
fn with_quoted_numbers(json: &[u8]) -> Vec<u8> {
    let (mut out, mut in_string, mut is_escaped, mut in_number) = (Vec::new(), false, false, false);
    for &byte in json.iter().chain(b" ") {
        let is_number =
            !in_string && (b"-0123456789".contains(&byte) || in_number && b"+.eE".contains(&byte));
        if is_number != in_number {
            out.push(b'"');
        }
        out.push(byte);
        in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        in_number = is_number;
    }
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn repaired(json: &str) -> String {
        String::from_utf8(without_lone_surrogates(json.as_bytes()).into_owned())
            .expect("the result is valid UTF-8")
    }

    #[test]
    fn only_unpaired_surrogates_are_replaced() {
        for (sent, taken) in [
            (r#""\ud83d""#, r#""\ufffd""#),
            (r#""\uDE00\uD83D""#, r#""\ufffd\ufffd""#),
            (r#""\ud83d\ud83d\ude00""#, r#""\ufffd\ud83d\ude00""#),
            (r#""\ud83dx\ude00""#, r#""\ufffdx\ufffd""#),
            // An escaped backslash, followed by letters.
            (r#""\\ud83d""#, r#""\\ud83d""#),
            (r#""\\\ud83d""#, r#""\\\ufffd""#),
            (r#""\ud7ff\ue000\u00e9é""#, r#""\ud7ff\ue000\u00e9é""#),
            (r#""\ud8"#, r#""\ud8"#),
            ("\"\\", "\"\\"),
        ] {
            assert_eq!(repaired(sent), taken);
        }
        assert!(matches!(without_lone_surrogates(br#"{"a":"\ud83d\ude00"}"#), Cow::Borrowed(_)));
    }

    #[test]
    fn equivalent_texts_have_the_same_digits() {
        for (one, other, expected) in [
            (
                r#"{"a":-1.5e3,"b":["\\",true,"\"7"]}"#,
                r#"{ "b": ["\\", true, "\u00227"], "a": -1.5e3 }"#,
                true,
            ),
            ("7", " 7", true),
            ("100000000000000000001", "100000000000000000002", false),
            (r#"["\\",0.10000000000000000001]"#, r#"["\\",0.1]"#, false),
            ("1", r#""1""#, false),
            ("{", "{ ", false),
        ] {
            assert_eq!(is_equivalent(one.as_bytes(), other.as_bytes()), expected, "{one} {other}");
        }
    }

    #[test]
    fn unescaped_decodes_all_escapes() {
        for (json, text) in [
            (r#""plain""#, "\"plain\""),
            (r"\u00FC\u0041", "üA"),
            (r"\\u00fc", r"\u00fc"),
            (r"\ud83d\u0041", "\u{fffd}A"),
            (r#"\"\/\t"#, "\"/\t"),
            (r"\", ""),
            (r"\u00", "u00"),
            (r"\ü", "ü"),
        ] {
            assert_eq!(unescaped(json), text, "{json}");
        }
        assert!(matches!(unescaped("ü"), Cow::Borrowed(_)));
    }

    #[test]
    fn milliseconds_may_have_a_fraction() {
        let read = |text: &str| millis(&mut serde_json::Deserializer::from_str(text));
        for (text, ms) in [("1500", 1500), ("1500.0", 1500), ("1.5e3", 1500), ("0.2", 1), ("0", 0)] {
            assert_eq!(read(text).expect(text), Some(ms));
        }
        assert_eq!(read("null").expect("nothing"), None);
        for text in ["-1", "-0.5", "1e30", "\"1500\"", "true"] {
            let error = read(text).expect_err(text).to_string();
            assert!(error.contains("a whole number of milliseconds"), "{error}");
        }
    }

    proptest! {
        /// A strict parser accepts the result, whichever UTF-16 units the original string contained.
        #[test]
        fn repaired_json_parses_strictly(units in proptest::collection::vec(0xd700u16..0xe100, 0..8)) {
            let text: String = units.iter().map(|unit| format!("\\u{unit:04x}")).collect();
            let read: String = serde_json::from_str(&repaired(&format!("\"{text}\""))).expect("JSON");
            prop_assert_eq!(read, String::from_utf16_lossy(&units));
        }
    }
}
