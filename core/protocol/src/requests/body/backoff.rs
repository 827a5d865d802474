//! Parses the `backoff` of a job in JSON, which is either an object or a string as on the command line.

use std::fmt;

use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};

use super::BodyError;
use crate::json::Millis;
use crate::retry::Backoff;

/// A backoff in one of its two forms.
#[derive(Debug)]
pub(crate) enum BackoffBody {
    Text(Backoff),
    Object(BackoffFields),
}

impl BackoffBody {
    pub(super) fn read(self) -> Result<Backoff, BodyError> {
        match self {
            BackoffBody::Text(backoff) => Ok(backoff),
            BackoffBody::Object(fields) => fields.read(),
        }
    }
}

struct BackoffVisitor;

impl<'de> Visitor<'de> for BackoffVisitor {
    type Value = BackoffBody;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a string such as \"exp:1s:2:1h\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<BackoffBody, E> {
        text.parse().map(BackoffBody::Text).map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<BackoffBody, A::Error> {
        BackoffFields::deserialize(MapAccessDeserializer::new(map)).map(BackoffBody::Object)
    }
}

impl<'de> Deserialize<'de> for BackoffBody {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<BackoffBody, D::Error> {
        deserializer.deserialize_any(BackoffVisitor)
    }
}

/// The delay before a job is retried. The policy decides which other fields apply.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Backoff))]
pub(crate) struct BackoffFields {
    /// `fixed`, `exponential` or `list`.
    #[cfg_attr(feature = "openapi", schema(pattern = "^(fixed|exponential|list)$"))]
    policy: String,
    /// The delay in milliseconds. Required by the policy `fixed`.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    delay_ms: Option<Millis>,
    /// The first delay in milliseconds. Required by the policy `exponential`.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    base_ms: Option<Millis>,
    /// The factor between one exponential delay and the next, in tenths. Defaults to 20, which doubles it.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    factor_tenths: Option<u32>,
    /// The longest exponential delay in milliseconds. Defaults to two days.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    max_ms: Option<Millis>,
    /// The delay after each attempt, in milliseconds. Required by the policy `list`.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    delays_ms: Option<Vec<Millis>>,
    /// The maximum random jitter that is added to each delay, in percent. Defaults to 0.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(maximum = 100))]
    jitter_percent: u8,
}

impl BackoffFields {
    fn read(self) -> Result<Backoff, BodyError> {
        let jitter_percent = self.jitter_percent;
        let missing = |key: &str| {
            BodyError::invalid(format!("the backoff policy {:?} needs the key {key}", self.policy))
        };
        match self.policy.as_str() {
            "fixed" => {
                let Millis(delay_ms) = self.delay_ms.ok_or_else(|| missing("delay_ms"))?;
                Ok(Backoff::Fixed { delay_ms, jitter_percent })
            }
            "exponential" => Ok(Backoff::Exponential {
                base_ms: self.base_ms.ok_or_else(|| missing("base_ms"))?.0,
                factor_tenths: self.factor_tenths.unwrap_or(20),
                max_ms: self.max_ms.map_or(2 * 24 * 3600 * 1000, |ms| ms.0),
                jitter_percent,
            }),
            "list" => {
                let delays_ms = self.delays_ms.as_ref().ok_or_else(|| missing("delays_ms"))?;
                Ok(Backoff::List { delays_ms: delays_ms.iter().map(|ms| ms.0).collect(), jitter_percent })
            }
            other => Err(BodyError::invalid(format!(
                "there is no backoff policy {other:?}; the policies are fixed, exponential and list"
            ))),
        }
    }
}
