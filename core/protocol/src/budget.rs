//! Defines the amounts, rates and names of budgets, on which the server and its clients must agree.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::quantity::{duration_text, grouped, rate_time};

/// The beginning of the name of a wait for a budget. The budget's name, a colon and a hash follow.
pub const WAIT_PREFIX: &str = "windlass-budget:";
/// The maximum length of the name of a budget or a unit, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The number of parts into which an amount of 1 is divided.
const PARTS: u64 = 1_000_000;
const AMOUNT_MAX: f64 = 1e12;

/// Returns the budget that a wait is for, or `None` for any other wait.
pub fn of_wait(name: &str) -> Option<&str> {
    Some(name.strip_prefix(WAIT_PREFIX)?.rsplit_once(':')?.0)
}

/// Checks the name of a budget or a unit. `what` says which of the two it is.
///
/// # Errors
/// A message that states the rule.
pub fn validate_name(what: &str, name: &str) -> Result<(), String> {
    let is_allowed = |it: char| it.is_alphanumeric() || matches!(it, '_' | '-' | '.');
    if name.len() <= NAME_BYTES_MAX && name.starts_with(char::is_alphanumeric) && name.chars().all(is_allowed)
    {
        return Ok(());
    }
    Err(format!(
        "{:?} is not a valid name for a {what}; use up to {NAME_BYTES_MAX} letters, digits, _, - and ., and \
         begin with a letter or digit",
        format!("{name:.100}")
    ))
}

/// A quantity of a unit, from 0 to 10^12. It is held in millionths, so that sums are exact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
pub struct Amount(pub u64);

/// An amount for each of several units.
pub type Amounts = BTreeMap<String, Amount>;

impl Amount {
    /// Returns the amount as a number of units.
    #[expect(clippy::cast_precision_loss, reason = "both parts are below 2^53")]
    pub fn units(self) -> f64 {
        (self.0 / PARTS) as f64 + (self.0 % PARTS) as f64 / 1e6
    }

    /// Formats the amount with thousands separators, such as `4,000` or `0.25`.
    pub fn grouped(self) -> String {
        format!("{}{}", grouped(self.0 / PARTS), self.fraction())
    }

    fn fraction(self) -> String {
        format!(".{:06}", self.0 % PARTS).trim_end_matches(['0']).trim_end_matches('.').to_owned()
    }
}

impl TryFrom<f64> for Amount {
    type Error = String;

    fn try_from(units: f64) -> Result<Amount, String> {
        if !(0.0..=AMOUNT_MAX).contains(&units) {
            return Err(format!("an amount must be a number from 0 to 10^12, not {units}"));
        }
        let parts = units.trunc() as u64 * PARTS + (units.fract() * 1e6).round() as u64;
        // A tiny cost must not be free.
        Ok(Amount(parts.max(u64::from(units > 0.0))))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.0 / PARTS, self.fraction())
    }
}

impl Serialize for Amount {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.0.is_multiple_of(PARTS) {
            out.serialize_u64(self.0 / PARTS)
        } else {
            out.serialize_f64(self.units())
        }
    }
}

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Amount, D::Error> {
        Amount::try_from(f64::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}

/// Formats amounts, as in `1 requests and 4,000 tokens`.
pub fn amounts_text(amounts: &Amounts) -> String {
    Vec::from_iter(amounts.iter().map(|(unit, amount)| format!("{} {unit}", amount.grouped()))).join(" and ")
}

/// The most that may be drawn of a unit in any window of time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BudgetRate {
    /// The unit, such as `tokens`.
    pub unit: String,
    /// The limit, which must be above 0.
    pub amount: Amount,
    /// The length of the window in milliseconds, from 100 to 31 days.
    pub per_ms: u64,
    /// A group, or a pattern such as `gold/*` or `*`. Each group that matches has this limit for itself. By
    /// default all jobs share the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// Parses a shared rate such as `tokens=200000/min`.
impl FromStr for BudgetRate {
    type Err = String;

    fn from_str(text: &str) -> Result<BudgetRate, String> {
        let form = "write the rate as UNIT=AMOUNT/TIME, such as tokens=200000/1m";
        let (unit, rate) = crate::text::value(text).split_once('=').ok_or(form)?;
        if rate.contains('=') {
            return Err("give each rate separately".to_owned());
        }
        let (amount, per) = rate.split_once('/').ok_or(form)?;
        let (unit, amount) = (unit.trim(), amount.trim());
        validate_name("unit", unit)?;
        let amount: f64 =
            amount.parse().map_err(|_| format!("{amount:?} is not a number without separators; {form}"))?;
        Ok(BudgetRate {
            unit: unit.to_owned(),
            amount: amount.try_into()?,
            per_ms: rate_time(per)?,
            group: None,
        })
    }
}

/// Writes the rate in the form that is parsed, without its group.
impl fmt::Display for BudgetRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}/{}", self.unit, self.amount, duration_text(self.per_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_exact_and_never_negative_or_infinite() {
        for (json, text) in
            [("0", "0"), ("4000", "4,000"), ("0.1", "0.1"), ("1e-9", "0.000001"), ("10.50", "10.5")]
        {
            let amount: Amount = serde_json::from_str(json).unwrap();
            assert_eq!(amount.grouped(), text);
            assert_eq!(serde_json::from_value::<Amount>(serde_json::json!(amount)).unwrap(), amount);
        }
        assert_eq!(Amount::try_from(999_999_999_999.0), Ok(Amount(999_999_999_999_000_000)));
        for bad in [-1.0, f64::NAN, f64::INFINITY, 2e12] {
            assert!(Amount::try_from(bad).unwrap_err().contains("from 0 to"));
        }
    }

    #[test]
    fn rates_are_parsed_or_refused_with_a_hint() {
        for (text, plain) in [(" tokens = 200000 / min", "tokens=200000/1m"), ("usd=2.5/1d", "usd=2.5/1d")] {
            assert_eq!(text.parse::<BudgetRate>().unwrap().to_string(), plain);
        }
        for (text, hint) in [
            ("200/1m", "UNIT=AMOUNT/TIME"),
            ("tokens=200,000/1m", "without separators"),
            ("tokens=nan/1m", "from 0 to"),
            ("tokens=5/M", "ambiguous"),
            ("tokens=5/s calls=1/s", "separately"),
            ("to kens=5/s", "not a valid name"),
        ] {
            assert!(text.parse::<BudgetRate>().unwrap_err().contains(hint), "{text}");
        }
    }

    #[test]
    fn any_text_is_a_rate_that_can_be_written_again_or_is_refused() {
        let mut parsed = 0;
        for number in 0..8_usize.pow(6) {
            let text: String =
                (0..6).map(|at| ['=', '/', '7', 'é', 's', '.', ' ', '0'][number >> (3 * at) & 7]).collect();
            let Ok(rate) = text.parse::<BudgetRate>() else { continue };
            assert_eq!(rate.to_string().parse(), Ok(rate), "{text}");
            parsed += 1;
        }
        assert!(parsed > 100);
    }
}
