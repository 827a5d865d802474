//! Computes the axes of a chart.

use std::fmt::Write as _;

use windlass_protocol::requests::SeriesView;
use windlass_protocol::series::{DAY_MS, HOUR_MS, MINUTE_MS};
use windlass_protocol::time::Timestamp;

use crate::format::float;

/// The possible distances between two labels of the time axis.
const TIME_STEPS_MS: [u64; 9] = [
    MINUTE_MS,
    2 * MINUTE_MS,
    10 * MINUTE_MS,
    30 * MINUTE_MS,
    2 * HOUR_MS,
    4 * HOUR_MS,
    12 * HOUR_MS,
    DAY_MS,
    5 * DAY_MS,
];
/// The maximum number of labels on the time axis. Small screens show every second one.
const TIME_LABELS_MAX: u64 = 7;

/// Returns the horizontal position of a time, from 0 to 100.
pub(super) fn percent(series: &SeriesView, at: Timestamp) -> f64 {
    float(at.since_ms(series.from)) * 100.0 / float(series.range_ms.max(1))
}

/// Labels the time axis in UTC. Scripts convert the labels to the user's time zone.
pub(super) fn times(out: &mut String, series: &SeriesView, y: u32) {
    let step_ms =
        TIME_STEPS_MS.into_iter().find(|step| series.range_ms <= step * TIME_LABELS_MAX).unwrap_or(DAY_MS);
    let (unit, pattern) = if step_ms >= DAY_MS { ("day", "%m-%d") } else { ("clock", "%H:%M UTC") };
    for number in series.from.0.div_ceil(step_ms)..=series.from.plus_ms(series.range_ms).0 / step_ms {
        let at = Timestamp(number * step_ms);
        // A centred label at the edge would be cut off.
        let (x @ 1.0..=96.0, Some(utc)) = (percent(series, at), at.to_utc()) else { continue };
        let class = if number % 2 == 0 { "tick" } else { "tick minor" };
        let _ = write!(
            out,
            "<text class=\"{class}\" x=\"{x:.2}%\" y=\"{y}\" text-anchor=\"middle\" data-{unit}=\"{}\">{}</text>",
            at.0,
            utc.format(pattern)
        );
    }
}

/// Returns the top of a value axis: a round number of at least `highest`, whose half is round too.
pub(super) fn round_top(highest: f64) -> f64 {
    if highest <= 0.0 {
        return 1.0;
    }
    let power = 10f64.powf(highest.log10().floor());
    power * [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].into_iter().find(|lead| highest <= lead * power).unwrap_or(10.0)
}

/// Like [`round_top`] for milliseconds, but round in the unit in which the duration is shown.
pub(super) fn round_duration(highest_ms: f64) -> f64 {
    let units = [DAY_MS, HOUR_MS, MINUTE_MS].map(float);
    let unit = units.into_iter().find(|unit| highest_ms >= *unit).unwrap_or(1.0);
    unit * round_top(highest_ms / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn top_of_an_axis_is_a_round_number() {
        let tops = [0.0, 0.35, 7.0, 21.0, 8_406.0].map(|highest| format!("{:.1}", round_top(highest)));
        assert_eq!(tops, ["1.0", "0.4", "8.0", "30.0", "10000.0"]);
        assert_eq!(format!("{}", round_duration(70_000.0)), "120000");
    }
}
