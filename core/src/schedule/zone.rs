//! Time zones: lookup by name, local time, and suggestions for unknown names.

use chrono::{DateTime, Duration, LocalResult, NaiveDateTime, Utc};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};

use super::BadSchedule;
use crate::job::clip;

/// The maximum length of a zone name in bytes. The longest real name has 32.
const ZONE_BYTES_MAX: usize = 64;
/// The maximum length of a zone abbreviation such as `AEST`.
const ABBREVIATION_BYTES_MAX: usize = 5;

/// The zones to suggest for common abbreviations. The database does not contain these abbreviations, because
/// most apply for only half of the year and some are ambiguous.
const ABBREVIATIONS: [(&str, &str); 16] = [
    ("PST", "America/Los_Angeles"),
    ("PDT", "America/Los_Angeles"),
    ("MDT", "America/Denver"),
    ("CST", "America/Chicago or Asia/Shanghai"),
    ("CDT", "America/Chicago"),
    ("EDT", "America/New_York"),
    ("AKST", "America/Anchorage"),
    ("BRT", "America/Sao_Paulo"),
    ("BST", "Europe/London"),
    ("CEST", "Europe/Berlin"),
    ("EEST", "Europe/Athens"),
    ("MSK", "Europe/Moscow"),
    ("IST", "Asia/Kolkata, Europe/Dublin or Asia/Jerusalem"),
    ("JST", "Asia/Tokyo"),
    ("KST", "Asia/Seoul"),
    ("AEST", "Australia/Sydney"),
];

/// Formats an instant in the local time of a zone, such as `Mon 2026-03-02 03:30:00 Europe/Berlin`. Returns
/// `None` for an unknown zone.
pub fn local_time(at: crate::time::Timestamp, zone: &str, zones: &TimeZoneDatabase) -> Option<String> {
    let local = Zone::find(zone, zones).ok()?.local(at.to_utc()?)?;
    Some(format!("{} {zone}", local.format("%a %Y-%m-%d %H:%M:%S")))
}

/// A time zone.
#[derive(Debug, Clone)]
pub(super) struct Zone(TimeZone);

impl Zone {
    /// Finds a zone in `zones`, or in the compiled database if it is missing there.
    pub(super) fn find(name: &str, zones: &TimeZoneDatabase) -> Result<Zone, BadSchedule> {
        // Require a capital first letter, as in all IANA names. This excludes zone files such as `localtime`,
        // whose meaning differs between machines. The case must also match exactly, although the time zone
        // library ignores case, because the name is stored and every version of the server must be able to
        // look it up.
        let is_name = name.len() <= ZONE_BYTES_MAX && name.starts_with(|c: char| c.is_ascii_uppercase());
        let found = |zones: &TimeZoneDatabase| zones.get(name).ok().filter(|z| z.iana_name() == Some(name));
        let zone = if is_name { found(zones).or_else(|| found(&TimeZoneDatabase::bundled())) } else { None };
        zone.map(Zone).ok_or_else(|| BadSchedule::Zone {
            name: clip(name.to_owned(), ZONE_BYTES_MAX),
            hint: hint(name),
        })
    }

    /// Local time at `at`; `None` after the year 9999.
    pub(super) fn local(&self, at: DateTime<Utc>) -> Option<NaiveDateTime> {
        let instant = jiff::Timestamp::from_second(at.timestamp()).ok()?;
        Some(at.naive_utc() + seconds(self.0.to_offset(instant)))
    }

    /// The instants at which local time is `local`: none in a gap, two in a repeated hour.
    pub(super) fn instants(&self, local: NaiveDateTime) -> LocalResult<DateTime<Utc>> {
        // Convert from chrono to jiff. Fractions of a second can be dropped, since offsets change at whole
        // seconds.
        let as_utc = jiff::Timestamp::from_second(local.and_utc().timestamp());
        let Ok(civil) = as_utc.map(|at| Offset::UTC.to_datetime(at)) else { return LocalResult::None };
        let at = |offset| (local - seconds(offset)).and_utc();
        match self.0.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Unambiguous { offset } => LocalResult::Single(at(offset)),
            AmbiguousOffset::Fold { before, after } => LocalResult::Ambiguous(at(before), at(after)),
            AmbiguousOffset::Gap { .. } => LocalResult::None,
        }
    }
}

fn seconds(offset: Offset) -> Duration {
    Duration::seconds(i64::from(offset.seconds()))
}

/// Returns a suggestion to append to the error message for an unknown zone.
fn hint(name: &str) -> String {
    let meant = ABBREVIATIONS.iter().find(|(short, _)| short.eq_ignore_ascii_case(name));
    if let Some((_, zones)) = meant {
        return format!("; abbreviations are not supported, so use a full name: {zones}");
    }
    if let Some(minutes) = offset(name) {
        return offset_hint(minutes);
    }
    let zones = TimeZoneDatabase::bundled();
    if let Some(zone) = zones.available().find(|zone| zone.as_str().eq_ignore_ascii_case(name)) {
        return format!("; did you mean {zone}?");
    }
    if name.len() <= ABBREVIATION_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_uppercase())
        && !name.is_empty()
    {
        return "; abbreviations are not supported, so use a full name such as Europe/Berlin".to_owned();
    }
    match nearest(name) {
        Some(zone) => format!("; did you mean {zone}?"),
        None => "; use a name such as Europe/Berlin or UTC".to_owned(),
    }
}

/// The offset in minutes that `GMT+2`, `UTC-03:30` or `+0200` stands for.
fn offset(name: &str) -> Option<i32> {
    let upper = name.to_ascii_uppercase();
    let rest = upper.strip_prefix("ETC/").unwrap_or(&upper);
    let rest = rest.strip_prefix("GMT").or_else(|| rest.strip_prefix("UTC")).unwrap_or(rest).trim();
    let (sign, digits) = match rest.split_at_checked(1)? {
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };
    let number = |text: &str| text.parse::<u8>().ok().filter(|_| text.len() <= 2).map(i32::from);
    Some(sign * (number(hours)? * 60 + number(minutes)?))
}

/// Returns the suggestion for an offset. The `Etc/GMT` zones use the POSIX sign, where west is positive, so
/// the suggestion spells out the direction.
fn offset_hint(minutes: i32) -> String {
    let hours = minutes / 60;
    let (sign, side) = if hours < 0 { ('+', "behind") } else { ('-', "ahead of") };
    match hours {
        0 if minutes == 0 => "; did you mean UTC?".to_owned(),
        -12..=14 if minutes % 60 == 0 => {
            let hours = hours.abs();
            format!("; Etc/GMT{sign}{hours} is {hours} h {side} UTC, but prefer a name such as Europe/Berlin")
        }
        _ => "; offsets are not supported, so use a zone name such as Asia/Kolkata".to_owned(),
    }
}

/// The zone with the most similar name or city; `None` if more than a third of the name differs.
fn nearest(name: &str) -> Option<String> {
    if name.is_empty() || name.len() > ZONE_BYTES_MAX {
        return None;
    }
    let wanted = name.to_lowercase().replace(' ', "_");
    let distance = |zone: &str| {
        let zone = zone.to_lowercase();
        let city = zone.rsplit('/').next().unwrap_or(&zone);
        strsim::levenshtein(&wanted, &zone).min(strsim::levenshtein(&wanted, city))
    };
    let zones = TimeZoneDatabase::bundled();
    let near = zones.available().map(|zone| (distance(zone.as_str()), zone));
    let (edits, zone) = near.min_by_key(|(edits, _)| *edits)?;
    (edits <= wanted.len() / 3).then(|| zone.to_string())
}

#[cfg(test)]
mod tests {
    use chrono_tz::Tz;

    use super::*;

    fn find(name: &str) -> Result<Zone, BadSchedule> {
        Zone::find(name, &TimeZoneDatabase::none())
    }

    #[test]
    fn error_for_an_unknown_zone_suggests_the_closest_name() {
        assert!(find("Europe/Berlin").is_ok());
        assert!(find("UTC").is_ok());
        let hint = |name: &str| find(name).expect_err("unknown").to_string();
        assert!(hint("Europe/Berln").contains("did you mean Europe/Berlin?"));
        assert!(hint("berlin").contains("did you mean Europe/Berlin?"));
        assert!(hint("new york").contains("did you mean America/New_York?"));
        assert!(hint("asia/shanghai").contains("did you mean Asia/Shanghai?"));
        assert!(hint("PST").ends_with("not supported, so use a full name: America/Los_Angeles"));
        assert!(hint("cst").contains("America/Chicago"));
        assert!(ABBREVIATIONS.iter().all(|(short, _)| short.parse::<Tz>().is_err()));
        let places = ABBREVIATIONS.iter().flat_map(|(_, zones)| zones.split([',', ' ']));
        assert!(places.filter(|place| place.contains('/')).all(|place| place.parse::<Tz>().is_ok()));
        assert!(hint("").contains("use a name such as"));
        assert!(hint(&"x".repeat(100_000)).len() < 300, "long names are truncated");
        assert!(hint("Ünïcödé/Zöne").contains("use a name such as"));
    }
    #[test]
    fn hint_for_an_offset_says_whether_it_is_ahead_of_or_behind_utc() {
        let hint = |name: &str| find(name).expect_err("unknown").to_string();
        for east in ["GMT+2", "UTC+2", "+02:00", "+0200", "Etc/GMT+02", "utc +2"] {
            assert!(
                hint(east).contains("Etc/GMT-2 is 2 h ahead of UTC, but prefer a name"),
                "{}",
                hint(east)
            );
        }
        assert!(hint("UTC-3").contains("Etc/GMT+3 is 3 h behind UTC"));
        assert!(hint("+00:00").ends_with("did you mean UTC?"));
        for odd in ["UTC+5:30", "-0330", "GMT+99"] {
            assert!(hint(odd).contains("offsets are not supported"), "{odd}");
        }
        for none in ["", "+", "GMT+", "GMT+x", "+1:2:3", "+é", "GMT"] {
            assert_eq!(offset(none), None, "{none}");
        }
    }

    #[test]
    fn zone_abbreviations_are_not_mistaken_for_place_names() {
        let hint = |name: &str| find(name).expect_err("unknown").to_string();
        assert!(hint("CEST").ends_with("use a full name: Europe/Berlin"));
        assert!(
            hint("WEST").ends_with("use a full name such as Europe/Berlin"),
            "must not suggest Australia/West"
        );
        assert!(hint("CUBA").ends_with("did you mean Cuba?"));
        assert!(hint("utc").ends_with("did you mean UTC?"));
    }

    /// Zone names are stored, so each must be valid in every version and mean the same zone on every machine.
    #[test]
    fn only_exact_iana_names_are_accepted() {
        for name in
            ["localtime", "posixrules", "europe/berlin", "Etc/Unknown", "../Europe/Berlin", "right/UTC"]
        {
            assert!(find(name).is_err(), "{name}");
        }
    }

    /// These Canadian zones stopped changing their clocks in `tz` 2026b and 2026c
    /// (<https://github.com/eggert/tz/blob/main/NEWS>).
    #[test]
    fn compiled_zone_rules_include_the_2026_changes() {
        let winter = DateTime::from_timestamp(1_798_761_600, 0).expect("1 January 2027");
        for (name, hours) in [("America/Vancouver", -7), ("America/Edmonton", -6)] {
            let local = find(name).expect("a zone").local(winter).expect("a time");
            assert_eq!((local - winter.naive_utc()).num_hours(), hours, "{name}");
        }
    }
}
