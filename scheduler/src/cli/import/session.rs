//! Sends the declarations to the server. All virtual hosts are tried in a dry run before anything changes.

use std::collections::BTreeMap;

use windlass_broker::definitions::import::rehearse;
use windlass_broker::definitions::policies::PolicyLists;
use windlass_core::access::{AccessTokenText, Caller};
use windlass_core::limits::NAMESPACES_MAX;
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{Declaration, Declared, ErrorCode, NamespaceView, StreamChange, ops};
use windlass_core::routing::{Topology, TopologyLimits};

use super::definitions::Definitions;
use super::objects;
use crate::cli::connect::{ClientArgs, Server};
use crate::cli::error::CliError;
use crate::cli::messaging::stream::{count_deleted, describe_deleted};

/// The number of declarations per request. Each waits for a commit of its own.
const DECLARATIONS_PER_REQUEST: usize = 200;
/// The number of deletions that the question lists.
const DELETIONS_SHOWN: usize = 20;

/// The import of one virtual host.
pub(super) struct Import {
    pub(super) host: String,
    pub(super) namespace: NamespaceName,
    /// The declarations, which end with the policies if the server can store them.
    pub(super) objects: Vec<Declaration>,
    pub(super) is_new: bool,
    pub(super) outcomes: Vec<Declared>,
}

/// Returns `false` if the user has declined the deletion of messages. `notes` gets their numbers.
pub(super) async fn run(
    client: &ClientArgs,
    definitions: &Definitions,
    replace_policies: bool,
    imports: &mut [Import],
    (dry_run, yes): (bool, bool),
    notes: &mut Vec<String>,
) -> Result<bool, CliError> {
    let stopped = |host: &str, hint: &str, error: CliError| CliError {
        text: format!("the import has stopped at the virtual host {host:?}: {}; {hint}", error.text),
        ..error
    };
    let (mut namespaces, mut deletions) = (None, Vec::new());
    for import in &mut *imports {
        let declarations = |host: &str, stored| {
            objects::of(definitions, host, stored, replace_policies, notes).map_err(CliError::failure)
        };
        let tried = import.try_out(client, &mut namespaces, declarations).await;
        tried.map_err(|error| stopped(&import.host, "nothing has changed", error))?;
        let counted = import.deletions(client).await;
        deletions.extend(counted.map_err(|error| stopped(&import.host, "nothing has changed", error))?);
    }
    let asks = !dry_run && !yes && !deletions.is_empty();
    if asks && !crate::cli::deletion::confirm(&describe(&deletions))? {
        return Ok(false);
    }
    notes.append(&mut deletions);
    for import in imports.iter_mut().filter(|_| !dry_run) {
        let done = import.apply(client).await;
        done.map_err(|error| {
            stopped(&import.host, "what was imported stays, and the command can be repeated", error)
        })?;
    }
    Ok(true)
}

fn describe(deletions: &[String]) -> String {
    let (shown, others) = deletions.split_at(deletions.len().min(DELETIONS_SHOWN));
    let more = (!others.is_empty()).then(|| format!("\nand {} more, which --dry-run lists", others.len()));
    format!("{}{}", shown.join("\n"), more.unwrap_or_default())
}

async fn stored_policies(server: &Server) -> Result<PolicyLists, CliError> {
    let objects = vec![Declaration::Policies { json: None, replace: false }];
    let outcomes = server.call(ops::Declare { objects, dry_run: true }).await?;
    let json = if let [Declared::Policies(json)] = &outcomes[..] { json } else { "{}" };
    PolicyLists::parse(json).map_err(CliError::failure)
}

impl Import {
    pub(super) fn new(host: &str, namespace: &NamespaceName) -> Import {
        let (host, namespace) = (host.to_owned(), namespace.clone());
        Import { host, namespace, objects: Vec::new(), is_new: false, outcomes: Vec::new() }
    }

    async fn connect_to_cluster(&self, client: &ClientArgs) -> Result<Server, CliError> {
        Ok(Server::connect(&client.in_namespace(None)).await?.about(format!("namespace {}", self.namespace)))
    }

    /// Finds out what the import would do. `namespaces` are those that would exist by then, once they are
    /// known. `declarations` builds the objects of a virtual host, given its stored policies.
    async fn try_out(
        &mut self,
        client: &ClientArgs,
        namespaces: &mut Option<Vec<NamespaceName>>,
        declarations: impl FnOnce(&str, PolicyLists) -> Result<Vec<Declaration>, CliError>,
    ) -> Result<(), CliError> {
        let name = &self.namespace;
        // A token of the namespace itself shows that it exists, and may not list namespaces.
        if !name.is_default()
            && client.token()?.and_then(|token| AccessTokenText::namespace_of(&token)).as_ref() != Some(name)
        {
            if namespaces.is_none() {
                let known: Vec<NamespaceView> =
                    self.connect_to_cluster(client).await?.call(ops::ListNamespaces).await?;
                *namespaces = Some(known.into_iter().map(|view| view.name).collect());
            }
            if let Some(known) = namespaces.as_mut().filter(|known| !known.contains(name)) {
                known.push(name.clone());
                if known.iter().filter(|name| !name.is_default()).count() >= NAMESPACES_MAX {
                    let text = format!(
                        "a server can have at most {NAMESPACES_MAX} namespaces; remove virtual hosts from the file"
                    );
                    return Err(CliError::failure(text));
                }
                // This request changes nothing, and needs the same rights as the creation of a namespace.
                let allowed = self.connect_to_cluster(client).await?.call(ops::ListClusterTokens).await;
                allowed.map_err(|mut error| {
                    if error.code == ErrorCode::Denied.name() {
                        error.text = "its namespace cannot be created without the role admin".to_owned();
                    }
                    error
                })?;
                self.objects = declarations(&self.host, PolicyLists::default())?;
                let (empty, limits) = (Topology::default(), TopologyLimits::default());
                (self.is_new, self.outcomes) =
                    (true, rehearse(empty, limits, &Caller::process(), &self.objects, |_| None));
                return Ok(());
            }
        }
        let server = Server::connect(&client.in_namespace(Some(name.clone()))).await?;
        self.objects = declarations(&self.host, stored_policies(&server).await?)?;
        // A dry run remembers nothing between requests, so its bindings must come with their queues.
        self.outcomes = server.call(ops::Declare { objects: self.objects.clone(), dry_run: true }).await?;
        Ok(())
    }

    /// Describes the jobs and messages that the new settings of queues and streams would delete.
    async fn deletions(&self, client: &ClientArgs) -> Result<Vec<String>, CliError> {
        let (mut changed, mut found) = (BTreeMap::new(), Vec::new());
        for outcome in &self.outcomes {
            if let Declared::Described { streams, deletions, .. } = outcome {
                changed.extend(streams.iter().cloned());
                found.extend(deletions.iter().map(|text| format!("in {}, {text}", self.host)));
            }
        }
        if changed.is_empty() {
            return Ok(found);
        }
        let server = Server::connect(&client.in_namespace(Some(self.namespace.clone()))).await?;
        for (stream, limits) in changed {
            let mut change = StreamChange::default();
            (change.max_age_ms, change.max_bytes) = (Some(limits.max_age_ms), Some(limits.max_bytes));
            let count = count_deleted(&server, &stream, &change).await?;
            found.extend(
                (count > 0).then(|| format!("in {}, {}", self.host, describe_deleted(&stream, count))),
            );
        }
        Ok(found)
    }

    async fn apply(&mut self, client: &ClientArgs) -> Result<(), CliError> {
        let name = self.namespace.clone();
        if self.is_new {
            let create = ops::CreateNamespace { name: name.clone(), change: Box::default() };
            self.connect_to_cluster(client).await?.call(create).await?;
        }
        let server = Server::connect(&client.in_namespace(Some(name))).await?;
        let chunks = self.objects.chunks(DECLARATIONS_PER_REQUEST);
        for (objects, predicted) in chunks.zip(self.outcomes.chunks_mut(DECLARATIONS_PER_REQUEST)) {
            let outcomes = server.call(ops::Declare { objects: objects.to_vec(), dry_run: false }).await?;
            for (known, outcome) in predicted.iter_mut().zip(outcomes) {
                // Only the dry run describes the old values.
                if !matches!(
                    (&known, &outcome),
                    (Declared::Described { .. }, Declared::Created | Declared::Changed | Declared::Unchanged)
                ) {
                    *known = outcome;
                }
            }
        }
        Ok(())
    }
}
