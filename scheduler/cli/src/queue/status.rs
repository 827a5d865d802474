//! `windlass queue get` shows whether a queue keeps up, its settings, and how long its jobs wait and run.

use std::time::Duration;

use serde_json::Value;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{KindSeries, Percentiles, SeriesQuery, SettingSource, SourcedSetting, ops};
use windlass_protocol::shown::shown;
use windlass_protocol::time::millis;

use crate::connect::Server;
use crate::error::CliError;
use crate::output::{Output, TableCell, bytes, cell, count, span};
use crate::value;

/// Arguments of `windlass queue get`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Name of the queue
    name: QueueName,
    /// Count the attempts within this time, at most 30d
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = value::duration)]
    range: Duration,
}

/// Runs `windlass queue get`.
pub(super) async fn run(server: &Server, args: StatusArgs, out: Output) -> Result<(), CliError> {
    let status = server.call(ops::GetQueue { queue: args.name.clone() }).await?;
    let settings = server.call(ops::GetQueueSettings { queue: args.name.clone() }).await?.settings;
    let query =
        SeriesQuery { queue: Some(args.name), range_ms: Some(millis(args.range)), ..SeriesQuery::default() };
    let series = server.call(query).await?;
    if out.json {
        let all = serde_json::json!({ "status": status, "series": series, "settings": settings.sources });
        return out.json_value(&all);
    }
    out.table(&super::HEADERS, vec![super::row(&status.queue)])?;
    if let Some(ms) = status.empty_in_ms().filter(|ms| *ms > 0) {
        out.line(format!("empty in about {}", span(ms)))?;
    } else if let Some(growth) = status.growth_per_minute.filter(|growth| *growth >= 1.0) {
        out.line(format!("grows by {growth:.0} jobs a minute"))?;
    }
    if let Some(why) = &status.waits_because {
        out.line(format!("the oldest job waits: {}", shown(why)))?;
    }
    let set: Vec<_> =
        settings.sources.iter().filter(|it| it.source != SettingSource::Default).map(setting_row).collect();
    if !set.is_empty() {
        out.line("")?;
        out.table(&["SETTING", "VALUE", "SOURCE"], set)?;
    }
    if series.kinds.is_empty() {
        return Ok(());
    }
    out.line("")?;
    let headers = ["KIND", "DONE", "FAILED", "WAIT P50", "WAIT P95", "RUN P50", "RUN P95", "RUN P99"];
    out.table(&headers, series.kinds.iter().map(row).collect())
}

fn setting_row(SourcedSetting { name, value, source, overridden, .. }: &SourcedSetting) -> Vec<TableCell> {
    let declared = overridden
        .as_ref()
        .map(|value| format!(" (declared: {})", setting_text(name, value)))
        .unwrap_or_default();
    [name.clone(), setting_text(name, value), source.name().replace('_', " ") + &declared]
        .map(|text| cell(&text).into())
        .into()
}

fn setting_text(name: &str, value: &Value) -> String {
    match (value, value.as_u64()) {
        (_, Some(ms)) if name.ends_with("_ms") => span(ms),
        (_, Some(size)) if name.ends_with("bytes") => bytes(size),
        (Value::Null, _) => "none".to_owned(),
        _ => value.to_string(),
    }
}

fn row(KindSeries { kind, total }: &KindSeries) -> Vec<TableCell> {
    let all = |of: Option<Percentiles>| of.map_or([0; 3], |of| [of.p50_ms, of.p95_ms, of.p99_ms]).map(span);
    let times = all(total.wait).into_iter().take(2).chain(all(total.run));
    [cell(kind), count(total.succeeded), count(total.failed)]
        .into_iter()
        .chain(times)
        .map(Into::into)
        .collect()
}
