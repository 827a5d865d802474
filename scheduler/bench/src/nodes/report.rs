//! This module prints the results of `windlass bench nodes` as a table or as JSON.

use serde::Serialize;
use serde_json::json;

use crate::table::machine_text;
use crate::{BenchArgs, hardware};
use windlass_cli::error::CliError;
use windlass_cli::output::{Output, TableCell, count};

const HEADERS: [&str; 8] =
    ["PHASE", "NODES", "JOBS/S", "RATIO", "NODE CPU", "DATABASE CPU", "CLIENT CPU", "THROTTLED"];

/// One measurement.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Sample {
    pub(super) nodes: usize,
    pub(super) in_batches: bool,
    /// The jobs that were enqueued and run.
    #[serde(rename = "jobs_per_second")]
    pub(super) rate: f64,
    /// The average number of cores that all nodes together used.
    pub(super) node_cores: Option<f64>,
    /// `None` if the database runs on another machine.
    pub(super) database_cores: Option<f64>,
    pub(super) client_cores: Option<f64>,
    /// The number of periods of all quotas.
    pub(super) periods: u64,
    /// The number of periods in which a node used up its quota.
    pub(super) throttled: u64,
}

/// The sample with the median rate among the rounds.
#[derive(Debug, Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    median: &'a Sample,
    /// The rate relative to the first number of nodes. `None` without a quota, when it would be meaningless.
    ratio: Option<f64>,
}

fn lines<'a>(counts: &[usize], samples: &'a [Sample], has_quota: bool) -> Vec<Line<'a>> {
    let median = |nodes: usize, in_batches: bool| {
        let mut rounds: Vec<&Sample> = samples
            .iter()
            .filter(|sample| (sample.nodes, sample.in_batches) == (nodes, in_batches))
            .collect();
        rounds.sort_by(|a, b| a.rate.total_cmp(&b.rate));
        rounds.get(rounds.len().saturating_sub(1) / 2).copied()
    };
    let mut lines = Vec::new();
    for in_batches in [false, true] {
        let medians: Vec<&Sample> = counts.iter().filter_map(|nodes| median(*nodes, in_batches)).collect();
        let base = medians.first().map(|first| first.rate).filter(|rate| has_quota && *rate > 0.0);
        lines.extend(
            medians.into_iter().map(|median| Line { median, ratio: base.map(|base| median.rate / base) }),
        );
    }
    lines
}

/// Prints the report. `cores` is the quota of each node.
pub(super) fn print(
    args: &BenchArgs,
    cores: Option<f64>,
    samples: &[Sample],
    out: Output,
) -> Result<(), CliError> {
    let (cluster, machine) = (&args.cluster, hardware::examine(None));
    let lines = lines(cluster.counts(), samples, cores.is_some());
    if out.json {
        let settings = json!({
            "namespaces": cluster.namespaces(), "spread": cluster.spread, "cpu": cores, "rounds": cluster.rounds(),
            "seconds": args.seconds.as_secs_f64(), "payload_bytes": args.payload_bytes, "producers": args.producers,
            "batch": args.batch, "in_flight": args.in_flight, "concurrency": args.concurrency,
        });
        return out.json_value(
            &json!({ "machine": machine, "settings": settings, "results": lines, "rounds": samples }),
        );
    }
    out.table(&HEADERS, lines.iter().map(|line| row(args, line)).collect())?;
    let quota = match cores {
        Some(cores) => {
            format!("{cores} cores for each node; THROTTLED is the share of periods in which it was used up")
        }
        None => "none, so the nodes compete for the same cores and no ratio is shown".to_owned(),
    };
    out.line(format!(
        "\nmachine   {}\nquota     {quota}\nsettings  namespaces: {}, {}; rounds: {}; payloads of {} bytes; windlass {}{}",
        machine_text(&machine, args.producers),
        cluster.namespaces(),
        if cluster.spread { "all used by one application" } else { "each used by one application" },
        cluster.rounds(),
        args.payload_bytes,
        machine.version,
        if machine.optimised { "" } else { " (debug build)" },
    ))
}

fn row(args: &BenchArgs, Line { median, ratio }: &Line<'_>) -> Vec<TableCell> {
    let decimal = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.2}"));
    let throttled = (100 * median.throttled).checked_div(median.periods);
    let cells = [
        if median.in_batches { format!("batches of {}", args.batch) } else { "one by one".to_owned() },
        median.nodes.to_string(),
        count(median.rate.round() as u64),
        decimal(*ratio),
        decimal(median.node_cores),
        decimal(median.database_cores),
        decimal(median.client_cores),
        throttled.map_or_else(|| "-".to_owned(), |percent| format!("{percent} %")),
    ];
    cells.into_iter().map(TableCell::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_compares_the_medians_and_needs_a_quota() {
        let rates = [(1, 90.0), (2, 500.0), (1, 300.0), (2, 10.0), (1, 100.0), (2, 190.0)];
        let samples = rates.map(|(nodes, rate)| Sample { nodes, rate, ..Sample::default() });
        let shown = |has_quota| -> Vec<_> {
            lines(&[1, 2], &samples, has_quota).iter().map(|line| (line.median.rate, line.ratio)).collect()
        };
        assert_eq!(shown(true), [(100.0, Some(1.0)), (190.0, Some(1.9))]);
        assert_eq!(shown(false), [(100.0, None), (190.0, None)]);
    }
}
