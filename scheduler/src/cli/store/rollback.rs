//! Applies the [rules for a restore](windlass_core::backup::rollback) in every command that restores, and
//! asks about the tokens whose revocations it cannot know.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;

use windlass_core::backup::rollback::{Corrections, State};
use windlass_core::catalog::{guard_write, read_own_record, store_write};
use windlass_core::namespace::{NamespaceName, NamespaceRecord};
use windlass_core::store::Store;

use super::refusal;
use crate::cli::error::CliError;
use crate::cli::{output, value};
use crate::store::Keys;
use crate::store::copy::each_namespace;
use crate::store::{DatabaseUrl, StoreConfig};

/// The states of the namespaces of a store.
pub(in crate::cli) type States = BTreeMap<NamespaceName, State>;
/// The corrections for the namespaces of a backup.
pub(in crate::cli) type Plan = BTreeMap<NamespaceName, Corrections>;

/// The flags that decide about the tokens of a backup.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(in crate::cli) struct TokenFlags {
    /// Restore the tokens of the backup, even if the command cannot know whether they were revoked since
    #[arg(long)]
    keep_tokens: bool,
    /// Leave out the tokens of the backup; authentication stays on
    #[arg(long, conflicts_with = "keep_tokens")]
    without_tokens: bool,
}

impl TokenFlags {
    /// The flags for a copy under another name, which the tokens of the original must not open.
    pub(in crate::cli) const WITHOUT: TokenFlags = TokenFlags { keep_tokens: false, without_tokens: true };

    pub(in crate::cli) fn is_given(self) -> bool {
        self.keep_tokens || self.without_tokens
    }

    /// Returns the corrections for a backup. `later` has the namespaces whose last state is known, and
    /// `remedy` continues the list of flags in the error.
    pub(in crate::cli) fn plan(
        self,
        backup: &States,
        later: &States,
        remedy: &str,
    ) -> Result<Plan, CliError> {
        let unknown = backup.iter().filter(|(name, _)| !later.contains_key(*name));
        let doubtful =
            unknown.flat_map(|(name, state)| state.token_names().map(move |it| qualified(it, name)));
        let doubtful = Vec::from_iter(doubtful).join(", ");
        let keeps_doubtful = if doubtful.is_empty() || self.is_given() {
            self.keep_tokens
        } else {
            let problem = format!("these tokens may have been revoked since the backup: {doubtful}");
            if !std::io::stdin().is_terminal() {
                return Err(CliError::usage(format!(
                    "{problem}; pass --keep-tokens or --without-tokens{remedy}"
                )));
            }
            output::confirmed(format!("{problem}; restore them?"))?
        };
        let correct = |(name, state): (&NamespaceName, &State)| {
            let keeps_tokens = if later.contains_key(name) { !self.without_tokens } else { keeps_doubtful };
            (name.clone(), state.corrections(later.get(name), keeps_tokens, value::now()))
        };
        Ok(backup.iter().map(correct).collect())
    }
}

fn qualified(name: &str, namespace: &NamespaceName) -> String {
    if namespace.is_default() { name.to_owned() } else { format!("{name} (in {namespace})") }
}

/// Returns the name of a namespace. The backup of a single one opens as if it were `default`.
fn name_of(record: &NamespaceRecord, store: &dyn Store) -> NamespaceName {
    read_own_record(store)
        .filter(|_| record.name.is_default())
        .map_or_else(|| record.name.clone(), |own| own.name)
}

/// Returns the settings for a data directory that no server uses, which needs no reserve of free space.
pub(in crate::cli) fn directory(dir: &Path, keys: &Keys) -> StoreConfig {
    StoreConfig { low_water_bytes: Some(0), keys: keys.without_conversion(), ..StoreConfig::sled(dir) }
}

/// Reads a store on which no server runs.
pub(in crate::cli) fn read(
    config: &StoreConfig,
    named: &BTreeMap<String, DatabaseUrl>,
) -> Result<States, CliError> {
    let mut states = States::new();
    let catalog = each_namespace((config, named), |record, store| {
        states.insert(name_of(record, store), State::read(store)?);
        Ok(Vec::new())
    });
    let catalog = catalog.map_err(|error| refusal(&error))?;
    if let Some(default) = states.get_mut(&NamespaceName::default()) {
        default.add_catalog(&catalog);
    }
    Ok(states)
}

/// Reads the store that a restore replaces.
pub(in crate::cli) fn read_replaced(
    config: &StoreConfig,
    named: &BTreeMap<String, DatabaseUrl>,
) -> Result<States, CliError> {
    super::check_exists(config).and_then(|()| read(config, named)).map_err(|error| error.about("--replaces"))
}

/// Corrects a data directory before it gets its final place, and raises its epochs above the `later` ones.
pub(in crate::cli) fn apply(dir: &Path, keys: &Keys, plan: &Plan, later: &States) -> Result<(), CliError> {
    let epoch_min = later.values().map(|state| state.epoch + 1).max().unwrap_or(0);
    let applied = each_namespace(
        (&StoreConfig { epoch_min, ..directory(dir, keys) }, &BTreeMap::new()),
        |record, store| {
            let Corrections { mut writes, catalog, .. } =
                plan.get(&name_of(record, store)).cloned().unwrap_or_default();
            writes.extend(catalog.iter().map(store_write).chain((!catalog.is_empty()).then(guard_write)));
            Ok(writes)
        },
    );
    applied.map(drop).map_err(|error| refusal(&error))
}

/// Says what a restore has left out.
pub(in crate::cli) fn announce(plan: &Plan) {
    let list = |part: fn(&Corrections) -> &Vec<String>| {
        let names = plan.iter().flat_map(|(name, it)| part(it).iter().map(move |it| qualified(it, name)));
        Some(Vec::from_iter(names).join(", ")).filter(|list| !list.is_empty())
    };
    if let Some(tokens) = list(|it| &it.tokens) {
        let is_whole = plan.values().any(|it| !it.catalog.is_empty());
        let advice = if is_whole {
            "; if no admin token is left, start the server with --admin-token-file"
        } else {
            ""
        };
        output::note(format!("windlass: these tokens were left out: {tokens}{advice}"));
    }
    if let Some(schedules) = list(|it| &it.schedules) {
        output::note(format!(
            "windlass: these schedules skip their times since the backup, because the original may have fired \
             them: {schedules}; `windlass schedule backfill` fires those that it has not"
        ));
    }
}
