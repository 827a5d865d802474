//! Rewrites serde's JSON errors for users, so that they name the key and the expected value instead of Rust
//! types.

use serde::Deserialize;
use serde_path_to_error::Segment;

use crate::job::clip;
use crate::suggest::nearest;

/// The maximum number of bytes of an invalid value that an error message quotes.
const FOUND_BYTES_MAX: usize = 100;

/// Explains why `text`, which is valid JSON, does not match `T`. Parses it again to find the key.
pub(super) fn data<'a, T: Deserialize<'a>>(text: &'a str, error: &serde_json::Error) -> String {
    let message = error.to_string();
    if message.contains("unknown field") {
        return explain(&message);
    }
    let mut reader = serde_json::Deserializer::from_str(text);
    let (place, message) = match serde_path_to_error::deserialize::<_, T>(&mut reader) {
        Ok(_) => (BodyLocation::default(), message),
        Err(error) => (BodyLocation::of(error.path()), error.into_inner().to_string()),
    };
    at_place(place, &message)
}

/// Rewords a message of serde about the value at `place`.
fn at_place(BodyLocation { job, key }: BodyLocation, message: &str) -> String {
    let message = message.rsplit_once(" at line ").map_or(message, |(message, _)| message);
    let rest = match mismatch(message) {
        Some((expected, found)) => {
            let what = if key.is_empty() { "this" } else { &key };
            format!("{what} must be {expected}, not {found}")
        }
        None if key.is_empty() => plain(message),
        None => format!("{key}: {}", plain(message)),
    };
    job.map_or(rest.clone(), |number| format!("job {number}: {rest}"))
}

/// The location of an invalid value in a request body.
#[derive(Default)]
struct BodyLocation {
    /// The position of the job in a batch, starting at 1.
    job: Option<usize>,
    /// The path to the value, as keys separated by dots.
    key: String,
}

impl BodyLocation {
    fn of(path: &serde_path_to_error::Path) -> BodyLocation {
        let mut place = BodyLocation::default();
        for segment in path {
            match segment {
                Segment::Seq { index } if place.job.is_none() && matches!(&*place.key, "" | "jobs") => {
                    place = BodyLocation { job: Some(index + 1), key: String::new() };
                }
                Segment::Seq { index } => place.key.push_str(&format!(" (value {})", index + 1)),
                Segment::Map { key } | Segment::Enum { variant: key } => {
                    if !place.key.is_empty() {
                        place.key.push('.');
                    }
                    place.key.push_str(key);
                }
                Segment::Unknown => {}
            }
        }
        place
    }
}

/// Extracts the expected and the found value from a serde message, in plain words. Returns `None` if the
/// message is not about a wrong type or value.
fn mismatch(message: &str) -> Option<(String, String)> {
    let rest = message.strip_prefix("invalid type: ").or_else(|| message.strip_prefix("invalid value: "))?;
    let (found, expected) = rest.rsplit_once(", expected ")?;
    let expected = match expected {
        "i8" | "i16" | "i32" | "i64" | "isize" => "a whole number",
        "u8" => "a whole number from 0 to 255",
        "u16" if !found.contains('-') && found.starts_with("integer") => "a whole number from 0 to 65535",
        "u32" if !found.contains('-') && found.starts_with("integer") => {
            "a whole number from 0 to 4294967295"
        }
        "u16" | "u32" | "u64" | "usize" => "a whole number that is not negative",
        "f32" | "f64" => "a number",
        "a boolean" => "true or false",
        "a string" | "a borrowed string" => "a string",
        "a sequence" => "a list",
        "a map" => "an object",
        other if other.starts_with("struct ") => "an object",
        other => other,
    };
    let found = match found {
        "map" => "an object".to_owned(),
        "sequence" => "a list".to_owned(),
        text if text.starts_with("string ") => text.replacen("string", "the string", 1),
        // A number or boolean, in backticks.
        other => other.split('`').nth(1).unwrap_or(other).to_owned(),
    };
    Some((expected.to_owned(), clip(found, FOUND_BYTES_MAX)))
}

/// Rewrites a serde message that is not about a wrong type or value.
fn plain(message: &str) -> String {
    let quoted = message.split('`').nth(1).unwrap_or_default();
    if message.starts_with("missing field") {
        format!("the key {quoted:?} is missing")
    } else if message.starts_with("duplicate field") {
        format!("the key {quoted:?} appears twice")
    } else {
        explain(message)
    }
}

/// Keys that other job queues use, and their equivalents here. Spelling alone would suggest a wrong key.
const SYNONYMS: [(&str, &str); 6] = [
    ("task", "kind"),
    ("class", "kind"),
    ("args", "payload"),
    ("kwargs", "payload"),
    ("data", "payload"),
    ("id", "name"),
];

/// Adds a suggestion to serde's message about an unknown key or value.
pub fn explain(message: &str) -> String {
    let quoted: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
    let Some((unknown, known)) = quoted.split_first() else { return message.to_owned() };
    if message.contains("unknown variant") {
        let small = unknown.to_lowercase();
        return match nearest(&small, known.iter().copied()) {
            Some(near) => format!("{unknown:?} is not a valid value; did you mean {near:?}?"),
            None => format!("{unknown:?} is not a valid value; use one of {}", known.join(", ")),
        };
    }
    if !message.contains("unknown field") {
        return message.to_owned();
    }
    let place =
        message.rsplit_once(" at line ").map_or(String::new(), |(_, place)| format!(" (line {place})"));
    let synonym = SYNONYMS.iter().find(|(other, ours)| other == unknown && known.contains(ours));
    match synonym.map(|(_, ours)| *ours).or_else(|| nearest(unknown, known.iter().copied())) {
        Some(near) => format!("there is no key {unknown:?}{place}; did you mean {near:?}?"),
        None => format!("there is no key {unknown:?}{place}; the keys are {}", known.join(", ")),
    }
}
