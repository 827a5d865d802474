//! Sends the declarations to the server. All virtual hosts are tried in a dry run before anything changes.

use windlass_core::access::{AccessTokenText, Caller};
use windlass_core::limits::NAMESPACES_MAX;
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{Declaration, Declared, ErrorCode, NamespaceView, Request, Response};
use windlass_core::routing::{Topology, TopologyLimits};

use crate::amqp::import::rehearse;
use crate::cli::connect::{ClientArgs, Server};
use crate::cli::error::CliError;

/// The number of declarations per request. Each waits for a commit of its own.
const DECLARATIONS_PER_REQUEST: usize = 200;

/// The import of one virtual host.
pub(super) struct Import {
    pub(super) host: String,
    pub(super) namespace: NamespaceName,
    /// The declarations, which end with the policies if the server can store them.
    pub(super) objects: Vec<Declaration>,
    pub(super) is_new: bool,
    pub(super) outcomes: Vec<Declared>,
}

pub(super) async fn run(client: &ClientArgs, imports: &mut [Import], dry_run: bool) -> Result<(), CliError> {
    let stopped = |host: &str, hint: &str, error: CliError| CliError {
        text: format!("the import has stopped at the virtual host {host:?}: {}; {hint}", error.text),
        ..error
    };
    let mut namespaces = None;
    for import in &mut *imports {
        let tried = import.try_out(client, &mut namespaces).await;
        tried.map_err(|error| stopped(&import.host, "nothing has changed", error))?;
    }
    for import in imports.iter_mut().filter(|_| !dry_run) {
        let done = import.apply(client).await;
        done.map_err(|error| {
            stopped(&import.host, "what was imported stays, and the command can be repeated", error)
        })?;
    }
    Ok(())
}

impl Import {
    pub(super) fn new(host: &str, namespace: &NamespaceName, objects: Vec<Declaration>) -> Import {
        let (host, namespace) = (host.to_owned(), namespace.clone());
        Import { host, namespace, objects, is_new: false, outcomes: Vec::new() }
    }

    async fn connect_to_cluster(&self, client: &ClientArgs) -> Result<Server, CliError> {
        Ok(Server::connect(&client.in_namespace(None)).await?.about(format!("namespace {}", self.namespace)))
    }

    /// Finds out what the import would do. `namespaces` are those that would exist by then, once they are
    /// known.
    async fn try_out(
        &mut self,
        client: &ClientArgs,
        namespaces: &mut Option<Vec<NamespaceName>>,
    ) -> Result<(), CliError> {
        let name = &self.namespace;
        // A token of the namespace itself shows that it exists, and may not list namespaces.
        if !name.is_default()
            && client.token()?.and_then(|token| AccessTokenText::namespace_of(&token)).as_ref() != Some(name)
        {
            if namespaces.is_none() {
                let known: Vec<NamespaceView> =
                    self.connect_to_cluster(client).await?.get(Request::ListNamespaces).await?;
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
                let empty = (Topology::default(), TopologyLimits::default());
                (self.is_new, self.outcomes) =
                    (true, rehearse(empty, &Caller::process(), &self.objects, |_| false));
                return Ok(());
            }
        }
        let server = Server::connect(&client.in_namespace(Some(name.clone()))).await?;
        self.leave_out_unsupported(&server).await;
        // A dry run remembers nothing between requests, so its bindings must come with their queues.
        self.outcomes = server.get(Request::Declare { objects: self.objects.clone(), dry_run: true }).await?;
        Ok(())
    }

    async fn leave_out_unsupported(&mut self, server: &Server) {
        let probe = Request::Declare { objects: vec![Declaration::Policies { json: None }], dry_run: true };
        let answer: Result<Response, _> = server.client().call(probe).await;
        if answer.is_err_and(|error| error.code() == Some(ErrorCode::Unsupported)) {
            crate::cli::output::note(
                "this server cannot store policies; they apply only to the objects of the file",
            );
            self.objects.retain(|object| !matches!(object, Declaration::Policies { .. }));
            self.outcomes.truncate(self.objects.len());
        }
    }

    async fn apply(&mut self, client: &ClientArgs) -> Result<(), CliError> {
        let name = self.namespace.clone();
        if self.is_new {
            let create = Request::CreateNamespace { name: name.clone(), change: Box::default() };
            self.connect_to_cluster(client).await?.call(create).await?;
        }
        let server = Server::connect(&client.in_namespace(Some(name))).await?;
        if self.is_new {
            self.leave_out_unsupported(&server).await;
        }
        let chunks = self.objects.chunks(DECLARATIONS_PER_REQUEST);
        for (objects, predicted) in chunks.zip(self.outcomes.chunks_mut(DECLARATIONS_PER_REQUEST)) {
            let outcomes: Vec<Declared> =
                server.get(Request::Declare { objects: objects.to_vec(), dry_run: false }).await?;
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
