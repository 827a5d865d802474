//! Parses the terms of a filter: looks up the field, and converts the values to its type.

use chrono::{NaiveDate, NaiveTime};

use super::field::{FIELDS, FilterField, NumberField, TextField};
use super::scan::{RawTerm, scan};
use super::{Compare, Filter, FilterError, Pattern, Span, Term, Test, normal};
use crate::id::JobId;
use crate::job::{JobState, payload_path};
use crate::quantity;
use crate::suggest::nearest;
use crate::time::{Timestamp, millis};

/// The number of milliseconds from the first to the last millisecond of a day.
const DAY_LESS_ONE_MS: u64 = 24 * 3_600 * 1_000 - 1;

pub(super) fn parse(text: &str) -> Result<Filter, FilterError> {
    let terms = scan(text)?.into_iter().map(|raw| check_path(&raw).and_then(|()| term(raw)));
    Ok(Filter { terms: terms.collect::<Result<_, _>>()?, ..Filter::default() })
}

pub(super) fn parse_stored(text: &str) -> Result<Filter, FilterError> {
    let terms = scan(text)?.into_iter().map(term).collect::<Result<_, _>>()?;
    Ok(Filter { terms, ..Filter::default() })
}

/// Refuses a path in another notation, such as `args.items[0].sku`.
fn check_path(raw: &RawTerm) -> Result<(), FilterError> {
    match &raw.head {
        Some((name, _))
            if matches!(FilterField::of(name), Some(FilterField::Args(_))) && !name.contains('"') =>
        {
            payload_path::check_spelling(name).map_err(|message| FilterError { column: raw.column, message })
        }
        _ => Ok(()),
    }
}

fn term(raw: RawTerm) -> Result<Term, FilterError> {
    let RawTerm { column, negated, head, value_column, values } = raw;
    let at_value = |message: String| FilterError { column: value_column, message };
    let Some((name, operator)) = head else {
        let word = values.into_iter().next().map(normalized).unwrap_or_default();
        if word.pieces.iter().all(String::is_empty) {
            return Err(FilterError { column, message: "the search text is empty".to_owned() });
        }
        return Ok(Term { negated, test: Test::Anywhere(word) });
    };
    let field = FilterField::of(&name).ok_or_else(|| FilterError { column, message: unknown(&name) })?;
    let compare = compare_of(operator);
    let values: Vec<Pattern> = values.into_iter().map(|value| canonical(&field, value)).collect();
    if values.iter().any(|value| value.literal() == Some("")) {
        return Err(at_value(format!("{name} needs a non-empty value")));
    }
    let moment = || single(&name, &values).and_then(|text| instant(&name, text)).map_err(at_value);
    let test = match field {
        FilterField::Args(path) if compare == Compare::Equal || !path.is_empty() => {
            let ordered = compare != Compare::Equal;
            if ordered && (values.len() > 1 || values[0].literal().is_none()) {
                return Err(at_value(format!("{name} can only be compared with a single value without *")));
            }
            Test::Args(path, compare, values)
        }
        FilterField::State | FilterField::Text(_) | FilterField::Header(_) | FilterField::Args(_)
            if compare != Compare::Equal =>
        {
            return Err(FilterError {
                column,
                message: format!("{name} does not support < or >; write {name}:VALUE"),
            });
        }
        FilterField::State => {
            Test::State(values.iter().map(|value| state(value).map_err(at_value)).collect::<Result<_, _>>()?)
        }
        FilterField::Text(field) => Test::Text(field, values),
        FilterField::Header(header) => Test::Header(header, values),
        FilterField::Args(path) => Test::Args(path, compare, values),
        FilterField::Number(field) => Test::Number(
            field,
            compare,
            number(field, single(&name, &values).map_err(at_value)?).map_err(at_value)?,
        ),
        FilterField::Age => {
            if compare == Compare::Equal {
                let message = "age cannot be tested for equality; use > or <, as in age>10m".to_owned();
                return Err(FilterError { column, message });
            }
            Test::Age(compare, duration(single(&name, &values).map_err(at_value)?).map_err(at_value)?)
        }
        FilterField::AsOf if negated || compare != Compare::Equal => {
            let message = "as_of cannot be negated or compared; write as_of:TIME".to_owned();
            return Err(FilterError { column, message });
        }
        // If the value is a date, use the end of that day so that its jobs are included.
        FilterField::AsOf => Test::AsOf(moment()?.last),
        FilterField::Moment(field) => Test::Moment(field, compare, moment()?),
    };
    Ok(Term { negated, test })
}

fn normalized(value: Pattern) -> Pattern {
    Pattern { pieces: value.pieces.iter().map(|piece| normal(piece).into_owned()).collect() }
}

/// Normalises a value for comparison with the given field.
fn canonical(field: &FilterField, value: Pattern) -> Pattern {
    match field {
        // Do not normalise queue names, because names that differ only in their Unicode form are different
        // queues.
        FilterField::Text(TextField::Queue) => value,
        FilterField::Text(TextField::Id) => match value.literal().and_then(|text| text.parse::<JobId>().ok())
        {
            Some(id) => Pattern { pieces: vec![id.to_string()] },
            None => value.to_lowercase(),
        },
        FilterField::Text(TextField::Failure) => value.to_lowercase(),
        _ => normalized(value),
    }
}

fn compare_of(operator: &str) -> Compare {
    match operator {
        "<" => Compare::Less,
        "<=" => Compare::LessOrEqual,
        ">" => Compare::More,
        ">=" => Compare::MoreOrEqual,
        _ => Compare::Equal,
    }
}

fn unknown(name: &str) -> String {
    if name.is_empty() {
        return "a field name is missing before the operator".to_owned();
    }
    match name.split_once('.') {
        Some((first @ ("args" | "header"), _)) => {
            return format!("the path after {first}. has an empty segment");
        }
        Some((first, _)) if FIELDS.iter().any(|field| field.name == first) => {
            return format!("{first} cannot be followed by a path; only args and header can");
        }
        _ => {}
    }
    match nearest(name, FIELDS.iter().map(|field| field.name)) {
        Some(near) => format!("there is no field {name:?}; did you mean {near:?}?"),
        None => {
            let names: Vec<&str> = FIELDS.iter().map(|field| field.name).collect();
            format!(
                "there is no field {name:?}; the fields are {}; put text with a colon in quotes",
                names.join(", ")
            )
        }
    }
}

/// Returns the value of a term that allows only one value and no wildcard.
fn single<'a>(name: &str, values: &'a [Pattern]) -> Result<&'a str, String> {
    match values {
        [only] => only.literal().ok_or_else(|| format!("{name} does not support the wildcard *")),
        _ => Err(format!("{name} takes one value")),
    }
}

fn state(value: &Pattern) -> Result<JobState, String> {
    let names = || JobState::ALL.into_iter().map(JobState::name);
    let text = value.to_string();
    let text = value.literal().unwrap_or(&text);
    let known = JobState::ALL.into_iter().find(|state| state.name().eq_ignore_ascii_case(text));
    known.ok_or_else(|| match nearest(text, names()) {
        Some(near) => format!("there is no state {text:?}; did you mean {near:?}?"),
        None => {
            format!("there is no state {text:?}; the states are {}", names().collect::<Vec<_>>().join(", "))
        }
    })
}

fn number(field: NumberField, text: &str) -> Result<i64, String> {
    if field == NumberField::Took {
        return duration(text).map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    }
    let size = || quantity::size(text).ok().filter(|_| field == NumberField::Size);
    let number = text.parse().ok().or_else(|| size().and_then(|bytes| i64::try_from(bytes).ok()));
    number.ok_or_else(|| format!("{} needs a whole number, not {text:?}", field.name()))
}

/// Parses a duration such as `90s`, `1h30m` or `2d` into milliseconds. A number without a unit is refused as
/// ambiguous.
fn duration(text: &str) -> Result<u64, String> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("write a duration with a unit, such as 90s, 10m, 1h30m or 2d, not {text:?}"));
    }
    quantity::duration(text).map(millis)
}

/// Parses a point in time, or a date that stands for the whole day in UTC.
fn instant(name: &str, text: &str) -> Result<Span, String> {
    let wrong = || format!("{name} needs a time such as 2026-11-24 or 2026-11-24T18:00:00Z, not {text:?}");
    let Some(day) = day(text) else {
        let at = quantity::instant(text).map_err(|_| wrong())?;
        return Ok(Span { first: at, last: at });
    };
    let first = day.and_time(NaiveTime::MIN).and_utc().timestamp_millis();
    let first = u64::try_from(first).map(Timestamp).map_err(|_| wrong())?;
    Ok(Span { first, last: first.plus_ms(DAY_LESS_ONE_MS) })
}

/// A date such as `2026-11-24`.
pub(super) fn day(text: &str) -> Option<NaiveDate> {
    NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()
}
