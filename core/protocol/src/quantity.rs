//! Parses durations, sizes and points in time as people type them: in flags, files, request bodies and
//! filters.
//!
//! Each error message says what to write instead, and is meant to be appended to the value or its name.

use std::time::Duration;

use chrono::DateTime;

use crate::text;
use crate::time::Timestamp;

/// Units of sizes. All spellings are powers of 1,024, as usual for memory.
const SIZES: [(&str, u32); 4] = [("K", 10), ("M", 20), ("G", 30), ("T", 40)];
/// The bound up to which an `f64` represents whole numbers exactly.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Parses a duration such as `250ms`, `5m`, `1h 30m` or `2 days`. A number without a unit means seconds.
///
/// ```
/// use std::time::Duration;
/// use windlass_protocol::quantity::duration;
/// assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5_400)));
/// assert!(duration("5M").unwrap_err().contains("write 5m for minutes"));
/// ```
///
/// # Errors
/// A message that says what to write instead. The unit `M` is refused, because it could mean minutes or
/// months.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text::value(text);
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Duration::from_secs(seconds));
    }
    let duration = humantime::parse_duration(text)
        .map_err(|_| "write it as 250ms, 30s, 5m or 1h30m, in lower case".to_owned())?;
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        let minutes = text.to_lowercase();
        return Err(format!("the unit M is ambiguous; write {minutes} for minutes, or 30d for a month"));
    }
    Ok(duration)
}

/// Parses the time of a rate into milliseconds. It may be a unit without a number, as in `100/min`.
///
/// # Errors
/// Fails like [`duration`].
pub fn rate_time(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let number = if text.starts_with(char::is_alphabetic) { "1" } else { "" };
    duration(&format!("{number}{text}")).map(crate::time::millis)
}

/// Parses a size such as `256MiB`, `256M`, `512 mb` or `0.5G` into bytes.
///
/// ```
/// use windlass_protocol::quantity::size;
/// assert_eq!(size("256MiB"), size("0.25 G"));
/// ```
///
/// # Errors
/// A message that says what to write instead.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong = || "write it as 256MiB or 1GiB".to_owned();
    let text = text::value(text);
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = unit.trim_start().to_ascii_uppercase();
    let letter = unit.strip_suffix('B').unwrap_or(&unit);
    let letter = letter.strip_suffix('I').unwrap_or(letter);
    let shift = match &*unit {
        "" | "B" => 0,
        _ => SIZES.iter().find(|(name, _)| *name == letter).ok_or_else(wrong)?.1,
    };
    if let Ok(whole) = number.parse::<u64>() {
        return whole.checked_mul(1 << shift).ok_or_else(wrong);
    }
    let bytes = number.parse::<f64>().map_err(|_| wrong())? * f64::from(shift).exp2();
    // Below `EXACT_MAX` the conversion loses only a fraction of a byte.
    if bytes < EXACT_MAX { Ok(bytes as u64) } else { Err(wrong()) }
}

/// Parses a time in RFC 3339. Also accepts the variants that `date` and databases write: a space instead of
/// the `T`, an offset without a colon, and no seconds.
///
/// ```
/// use windlass_protocol::quantity::instant;
/// assert_eq!(instant("2030-01-31 10:30+0100"), instant("2030-01-31T09:30:00Z"));
/// ```
///
/// # Errors
/// A message that says what to write instead. A time without an offset is refused, because its time zone is
/// unknown.
pub fn instant(text: &str) -> Result<Timestamp, String> {
    let text = text::value(text);
    let parsed = DateTime::parse_from_rfc3339(text).ok().or_else(|| {
        let joined = text.replacen(' ', "T", 1).replace(' ', "").to_ascii_uppercase();
        let offset = joined.strip_suffix('Z').map(|time| format!("{time}+0000"));
        let joined = offset.unwrap_or(joined);
        ["%Y-%m-%dT%H:%M:%S%.f%z", "%Y-%m-%dT%H:%M%z"]
            .iter()
            .find_map(|form| DateTime::parse_from_str(&joined, form).ok())
    });
    let Some(at) = parsed else {
        return Err(
            "write a time in RFC 3339, with Z for UTC or an offset, such as 2030-01-31T09:30:00Z or \
                    2030-01-31T10:30:00+01:00"
                .to_owned(),
        );
    };
    u64::try_from(at.timestamp_millis()).map(Timestamp).map_err(|_| "the time is before 1970".to_owned())
}

/// Formats milliseconds in the largest unit that gives a whole number, such as `90d`. [`duration`] parses the
/// result to the same value.
pub fn duration_text(ms: u64) -> String {
    in_whole_units(ms, [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)], "ms")
}

/// Formats bytes in the largest unit that gives a whole number, such as `10GiB`. [`size`] parses the result
/// to the same value.
pub fn size_text(bytes: u64) -> String {
    in_whole_units(bytes, [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)], "B")
}

fn in_whole_units(value: u64, units: [(&str, u64); 4], smallest: &str) -> String {
    let whole = units.into_iter().find(|(_, unit)| value > 0 && value.is_multiple_of(*unit));
    let (name, unit) = whole.unwrap_or((smallest, 1));
    format!("{}{name}", value / unit)
}

/// Formats a number with thousands separators, such as `1,234,567`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_or_refused_with_a_hint() {
        for (text, seconds) in [("90", 90), (" 5m\n", 300), ("1 day 2 hours", 93_600), ("2w", 1_209_600)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(duration("1 month"), duration("1month"));
        for (text, advice) in [
            ("5M", "write 5m for minutes, or 30d for a month"),
            ("1h 5 M", "write 1h 5 m for minutes"),
            ("1H", "in lower case"),
            ("PT5M", "as 250ms"),
            ("soon", "as 250ms"),
            ("", "as 250ms"),
            ("1,5h", "as 250ms"),
        ] {
            let error = duration(text).unwrap_err();
            assert!(error.contains(advice), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_are_parsed_in_all_common_spellings() {
        let mib = 1 << 20;
        for (text, bytes) in [
            ("256MiB", 256 * mib),
            ("256M", 256 * mib),
            ("256m", 256 * mib),
            ("512MB", 512 * mib),
            ("256Mi", 256 * mib),
            ("0.5GiB", 512 * mib),
            ("1.5 GB", 1_536 * mib),
            ("64 kib", 65_536),
            ("1T", 1 << 40),
            ("4096", 4_096),
            ("4096 B", 4_096),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for bad in [
            "",
            "MiB",
            "1.2.3M",
            "-1M",
            "1e3M",
            "256X",
            "256MM",
            "256BM",
            "256Bi",
            "1I",
            "0,5G",
            "99999999999999T",
        ] {
            assert!(size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn times_printed_by_the_date_command_and_by_databases_are_parsed() {
        let expected = Ok(Timestamp(1_896_082_200_000));
        for text in [
            "2030-01-31T09:30:00Z",
            "2030-01-31T10:30:00+01:00",
            "2030-01-31T10:30:00+0100",
            "2030-01-31 10:30:00 +0100",
            "2030-01-31T09:30Z",
            "2030-01-31 09:30:00.000z",
        ] {
            assert_eq!(instant(text), expected, "{text}");
        }
        assert_eq!(instant("9999-12-31T23:59:59Z"), Ok(Timestamp(253_402_300_799_000)));
        for bad in ["tomorrow", "2030-01-31", "2030-01-31T09:30:00", "31.01.2030 09:30Z", ""] {
            assert!(instant(bad).unwrap_err().contains("RFC 3339"), "{bad}");
        }
        assert!(instant("1969-12-31T23:59:59Z").unwrap_err().contains("1970"));
    }
}
