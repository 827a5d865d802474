//! `windlass store pause` keeps a restored store from repeating work as soon as a server opens it.

use std::collections::BTreeMap;

use serde_json::json;
use windlass_core::backup::paused::pause_copy;

use super::{check_exists, refusal};
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::value;
use crate::store::copy::{each_namespace, epoch_after};
use crate::store::{DatabaseUrl, StoreConfig};

pub(super) fn run(
    config: &StoreConfig,
    named: &BTreeMap<String, DatabaseUrl>,
    out: Output,
) -> Result<(), CliError> {
    check_exists(config)?;
    let mut names = Vec::new();
    // Another tool may have restored the store, and with it an old epoch.
    let raised = StoreConfig { epoch_min: epoch_after(0), ..config.clone() };
    let paused = each_namespace((&raised, named), |record, store| {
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
