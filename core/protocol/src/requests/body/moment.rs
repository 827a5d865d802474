//! Parses a point in time, which JSON gives as a number or as a text.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Visitor};

use super::BodyError;
use crate::json;
use crate::quantity;
use crate::time::Timestamp;

/// The smallest accepted timestamp in milliseconds. A smaller number would be a date before 1974, so it is
/// probably in seconds by mistake.
const MS_PLAUSIBLE_MIN: u64 = 100_000_000_000;

/// A point in time: milliseconds since the epoch, or RFC 3339.
#[derive(Debug)]
pub(in crate::requests) enum Moment {
    Millis(u64),
    Text(String),
}

struct ReadMoment;

impl Visitor<'_> for ReadMoment {
    type Value = Moment;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("milliseconds since 1970, or RFC 3339 such as \"2030-01-31T09:30:00Z\"")
    }

    fn visit_u64<E: serde::de::Error>(self, ms: u64) -> Result<Moment, E> {
        Ok(Moment::Millis(ms))
    }

    fn visit_f64<E: serde::de::Error>(self, ms: f64) -> Result<Moment, E> {
        let ms = json::ceil(ms).ok_or_else(|| E::invalid_value(serde::de::Unexpected::Float(ms), &self))?;
        Ok(Moment::Millis(ms))
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Moment, E> {
        Ok(Moment::Text(text.to_owned()))
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Moment, D::Error> {
        deserializer.deserialize_any(ReadMoment)
    }
}

impl Moment {
    pub(super) fn read(self, key: &str) -> Result<Timestamp, BodyError> {
        match self {
            Moment::Millis(ms) if ms < MS_PLAUSIBLE_MIN => Err(BodyError::invalid(format!(
                "{key} must be in milliseconds since 1970, but {ms} looks like seconds"
            ))),
            Moment::Millis(ms) => Ok(Timestamp(ms)),
            Moment::Text(text) => quantity::instant(&text)
                .map_err(|advice| BodyError::invalid(format!("{key} is {text:?}; {advice}"))),
        }
    }
}
