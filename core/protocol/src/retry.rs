//! Computes the delay before the next attempt, as a pure function of policy, attempt number and seed.

use std::str::FromStr;
use std::time::Duration;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::InvalidName;
use crate::limits;
use crate::quantity::duration;
use crate::time::millis;

/// The policy for the delay between attempts. All times are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "policy")]
pub enum Backoff {
    /// Always the same delay.
    Fixed {
        /// The delay.
        delay_ms: u64,
        /// The maximum random jitter that is added, in percent of the delay.
        #[serde(default)]
        jitter_percent: u8,
    },
    /// A delay of `base · factor^(attempt − 1)`, capped at `max_ms`.
    Exponential {
        /// The delay after the first attempt.
        base_ms: u64,
        /// The growth factor per attempt, in tenths. A value of 20 doubles the delay.
        factor_tenths: u32,
        /// The longest delay.
        max_ms: u64,
        /// The maximum random jitter that is added, in percent of the delay.
        #[serde(default)]
        jitter_percent: u8,
    },
    /// One delay per attempt; the last one repeats.
    List {
        /// The delays.
        delays_ms: Vec<u64>,
        /// The maximum random jitter that is added, in percent of the delay.
        #[serde(default)]
        jitter_percent: u8,
    },
}

impl Default for Backoff {
    /// Exponential from 2 s, doubling, at most 2 days, 20 % jitter.
    fn default() -> Backoff {
        Backoff::exponential(Duration::from_secs(2), Duration::from_secs(2 * 24 * 3600))
    }
}

impl FromStr for Backoff {
    type Err = String;

    /// Parses `fixed:5s`, `exp:1s:2:1h` (first delay, factor, longest delay) or `list:1s,5s,1m`. A suffix
    /// such as `~20` adds up to 20 % jitter. The error message says what to write instead.
    fn from_str(text: &str) -> Result<Backoff, String> {
        const FORMS: &str = "write fixed:5s, exp:1s:2:1h or list:1s,5s,1m, and append ~20 for 20 % jitter";
        let (shape, jitter_percent) = match text.split_once('~') {
            Some((shape, jitter)) => {
                let percent = jitter.trim_end_matches('%').parse::<u8>().ok().filter(|p| *p <= 100);
                (shape, percent.ok_or("the jitter must be from 0 to 100 percent")?)
            }
            None => (text, 0),
        };
        let wait = |text: &str| duration(text).map(millis);
        match shape.split_once(':').ok_or(FORMS)? {
            ("fixed", delay) => Ok(Backoff::Fixed { delay_ms: wait(delay)?, jitter_percent }),
            ("exp", rest) => {
                let parts: Vec<_> = rest.split(':').collect();
                let [base, factor, max] = parts[..] else { return Err(FORMS.to_owned()) };
                let factor = factor.parse::<f64>().ok().filter(|f| (1.0..=100.0).contains(f));
                let factor =
                    factor.ok_or("the factor of an exp backoff must be from 1 to 100, such as 2 or 1.5")?;
                // The range check above keeps the product small and positive.
                let factor_tenths = (factor * 10.0).round() as u32;
                let (base_ms, max_ms) = (wait(base)?, wait(max)?);
                if max_ms < base_ms {
                    return Err(format!(
                        "the longest delay ({max}) is shorter than the first delay ({base}); the format \
                         is exp:FIRST:FACTOR:LONGEST"
                    ));
                }
                Ok(Backoff::Exponential { base_ms, factor_tenths, max_ms, jitter_percent })
            }
            ("list", rest) => {
                let delays_ms = rest.split(',').map(wait).collect::<Result<Vec<_>, _>>()?;
                Ok(Backoff::List { delays_ms, jitter_percent })
            }
            _ => Err(FORMS.to_owned()),
        }
    }
}

impl Backoff {
    /// Always the same delay.
    ///
    /// ```
    /// use std::time::Duration;
    /// use windlass_protocol::retry::Backoff;
    /// let policy = Backoff::fixed(Duration::from_secs(5));
    /// assert_eq!([1, 2, 9].map(|attempt| policy.delay_ms(attempt, 7)), [5_000, 5_000, 5_000]);
    /// ```
    pub fn fixed(wait: Duration) -> Backoff {
        Backoff::Fixed { delay_ms: millis(wait), jitter_percent: 0 }
    }

    /// A delay that starts with `from`, doubles with each attempt, and stops growing at `to`. Up to 20 % are
    /// added at random, so that jobs which failed together are not retried together.
    pub fn exponential(from: Duration, to: Duration) -> Backoff {
        Backoff::Exponential {
            base_ms: millis(from),
            factor_tenths: 20,
            max_ms: millis(to),
            jitter_percent: 20,
        }
    }

    /// Returns the delay in milliseconds after attempt number `attempt` (starting at 1) has failed. `seed`
    /// determines the jitter.
    ///
    /// ```
    /// use windlass_protocol::retry::Backoff;
    /// let policy = Backoff::Exponential { base_ms: 100, factor_tenths: 20, max_ms: 1_000, jitter_percent: 0 };
    /// let waits: Vec<u64> = (1..=5).map(|attempt| policy.delay_ms(attempt, 7)).collect();
    /// assert_eq!(waits, [100, 200, 400, 800, 1_000]);
    /// ```
    pub fn delay_ms(&self, attempt: u32, seed: u64) -> u64 {
        let (wait, jitter) = match self {
            Backoff::Fixed { delay_ms, jitter_percent } => (*delay_ms, *jitter_percent),
            Backoff::Exponential { base_ms, factor_tenths, max_ms, jitter_percent } => {
                let mut wait = *base_ms;
                for _ in 1..attempt {
                    if wait >= *max_ms {
                        break;
                    }
                    wait = wait.saturating_mul(u64::from(*factor_tenths)) / 10;
                }
                (wait.min(*max_ms), *jitter_percent)
            }
            Backoff::List { delays_ms, jitter_percent } => {
                let index = (attempt.max(1) as usize - 1).min(delays_ms.len().saturating_sub(1));
                (delays_ms.get(index).copied().unwrap_or(0), *jitter_percent)
            }
        };
        let span = u128::from(wait) * u128::from(jitter) / 100;
        let extra = (span * u128::from(mix(seed ^ u64::from(attempt)) >> 32)) >> 32;
        wait.saturating_add(u64::try_from(extra).unwrap_or(u64::MAX)).min(limits::DELAY_MS_MAX)
    }

    /// Checks that the delays are within their limits.
    pub fn validate(&self) -> Result<(), InvalidName> {
        match self {
            Backoff::List { delays_ms, .. }
                if delays_ms.is_empty() || delays_ms.len() > limits::BACKOFF_LIST_MAX =>
            {
                Err(InvalidName(format!("a list backoff must have 1 to {} delays", limits::BACKOFF_LIST_MAX)))
            }
            Backoff::Exponential { factor_tenths, .. } if *factor_tenths < 10 => Err(InvalidName(
                "the factor of an exponential backoff must be at least 1.0 (10 tenths)".to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

/// SplitMix64 (Steele, Lea, Flood 2014): a hash of 64 bits.
pub fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The jitter stays within its percentage, and nothing overflows.
        #[test]
        fn backoff_jitter_stays_within_its_percentage(base in 0u64..1 << 40, jitter in 0u8..=100, attempt in 0u32..5_000, seed: u64) {
            let policy = Backoff::Fixed { delay_ms: base, jitter_percent: jitter };
            let wait = policy.delay_ms(attempt, seed);
            let most = base + base * u64::from(jitter) / 100;
            prop_assert!(wait >= base.min(limits::DELAY_MS_MAX) && wait <= most.min(limits::DELAY_MS_MAX));
            let _ = Backoff::default().delay_ms(attempt, seed);
        }
    }

    #[test]
    fn default_backoff_is_exponential() {
        let days = |n: u64| Duration::from_secs(n * 24 * 3_600);
        assert_eq!(Backoff::exponential(Duration::from_secs(2), days(2)), Backoff::default());
    }

    #[test]
    fn list_backoff_repeats_its_last_delay() {
        let policy = Backoff::List { delays_ms: vec![1, 5], jitter_percent: 0 };
        assert_eq!([1, 2, 3, 9].map(|n| policy.delay_ms(n, 0)), [1, 5, 5, 5]);
    }
}
