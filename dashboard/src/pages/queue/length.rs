//! Builds the card on a queue's page that shows how full the queue is.

use windlass_protocol::requests::LengthView;

use crate::format::{bytes, number};
use crate::forms::queue_settings::length_values;
use crate::i18n::Lang;

/// The usage of one length limit.
pub(super) struct Usage {
    pub(super) name: &'static str,
    /// The usage, followed by the limit if there is one, as in `3 / 10`.
    pub(super) text: String,
    /// How much of the limit is used, from 0 to 100, or `None` without a limit.
    pub(super) percent: Option<u64>,
}

/// The contents of the card.
pub(super) struct LengthCard {
    pub(super) usage: [Usage; 2],
    pub(super) refused: u64,
    /// The values of the form's fields, which are empty for no limit.
    pub(super) max_length: String,
    pub(super) max_bytes: String,
}

impl LengthCard {
    pub(super) fn new(lang: Lang, view: &LengthView) -> LengthCard {
        let usage = |key: &str, used: u64, max: Option<u64>, show: fn(u64) -> String| Usage {
            name: lang.t(key),
            text: max.map_or_else(|| show(used), |max| format!("{} / {}", show(used), show(max))),
            percent: max.map(|max| used.saturating_mul(100).checked_div(max).unwrap_or(100).min(100)),
        };
        let [max_length, max_bytes] = length_values(view);
        LengthCard {
            usage: [
                usage("length.jobs", view.length, view.max_length, number),
                usage("length.bytes", view.bytes, view.max_bytes, bytes),
            ],
            refused: view.refused,
            max_length,
            max_bytes,
        }
    }
}
