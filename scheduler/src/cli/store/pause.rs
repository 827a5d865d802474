//! `windlass store pause` keeps a restored store from repeating work as soon as a server opens it.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use windlass_core::horizon::paused::{Pausable, pause_copy};

use super::{check_exists, refusal};
use crate::cli::error::CliError;
use crate::cli::output::{self, Output};
use crate::cli::value;
use crate::store::copy::each_namespace;
use crate::store::{DatabaseUrl, StoreConfig};

pub(super) fn run(
    config: &StoreConfig,
    named: &BTreeMap<String, DatabaseUrl>,
    out: Output,
) -> Result<(), CliError> {
    check_exists(config)?;
    let mut names = Vec::new();
    let paused = each_namespace((config, named), |record, store| {
        names.push(record.name.to_string());
        pause_copy(store, value::now())
    });
    paused.map_err(|error| refusal(&error))?;
    if out.json {
        return out.json_value(&json!({ "store": config.place(), "namespaces": names }));
    }
    out.line(format!(
        "paused all queues, schedules and time limits; to go on, start a server and run `windlass clock accept \
         --resume` in each namespace: {}",
        names.join(", ")
    ))
}

/// Names the schedules in the data directory `dir` that will fire as soon as a server opens its copy `place`.
pub(in crate::cli) fn note_due_schedules(dir: &Path, place: &str) {
    let (config, mut due) = (StoreConfig { low_water_bytes: Some(0), ..StoreConfig::sled(dir) }, Vec::new());
    // An archive of `default` lists namespaces that it lacks, which its command has already said.
    let _ = each_namespace((&config, &BTreeMap::new()), |record, store| {
        let qualified =
            |name| if record.name.is_default() { name } else { format!("{name} (in {})", record.name) };
        due.extend(Pausable::read(store)?.due_schedules(value::now()).into_iter().map(qualified));
        Ok(Vec::new())
    });
    if !due.is_empty() {
        output::note(format!(
            "windlass: these schedules will fire at the start, even if the original has fired them since: {}; \
             `windlass store pause {place}` prevents that",
            due.join(", ")
        ));
    }
}
