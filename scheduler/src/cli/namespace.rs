//! `windlass namespace` manages namespaces.

mod restore;

use clap::Subcommand;
use windlass_core::id::NodeName;
use windlass_core::namespace::{MAIN_DATABASE, NamespaceName, NamespaceState};
use windlass_core::quantity::size_text;
use windlass_core::requests::{ApiError, ErrorCode, NamespaceChange, NamespaceView, Retention, ops};
use windlass_core::shown::shown;
use windlass_core::text;

use crate::cli::connect::{ClientArgs, ClientCommand, Server, block_on};
use crate::cli::deletion::require_terminal;
use crate::cli::error::CliError;
use crate::cli::output::{self, Output, TableCell, bytes, count};

/// A namespace may always grow by this much while the user is asked whether to delete it.
const IGNORED_GROWTH_BYTES: u64 = 16 * 1024;

/// Arguments of `windlass namespace`.
pub(crate) type NamespaceArgs = ClientCommand<NamespaceVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass namespace create shop --max-bytes 10GiB
  # Use the namespace
  windlass --namespace shop job enqueue send-mail
  windlass queue list --server 127.0.0.1:7421/shop
  # Show the owner and the load of each namespace
  windlass namespace list
  windlass namespace delete shop
  # Bring it back, or look at an earlier state beside it
  windlass namespace restore shop /backup/monday
  windlass namespace restore shop-monday /backup/monday --from shop

After the first namespace is created, older versions of Windlass refuse the store.")]
pub(crate) enum NamespaceVerb {
    /// Create a namespace with its own queues, exchanges, schedules and tokens
    Create {
        /// Name of the namespace: up to 63 letters, digits and _ . -
        name: NamespaceName,
        #[command(flatten)]
        quotas: Quotas,
        /// Store the namespace in this additional database of the servers [default: the main store]
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
    },
    /// List the namespaces with their owners and their load
    #[command(visible_alias = "ls")]
    List,
    /// Show the settings and the load of a namespace
    #[command(visible_alias = "show")]
    Get {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Change the quotas of a namespace; a change of its memory restarts it
    Set {
        /// Name of the namespace
        name: NamespaceName,
        #[command(flatten)]
        quotas: Quotas,
    },
    /// Move a namespace to a node, and keep it there while that node is available
    Pin {
        /// Name of the namespace
        name: NamespaceName,
        /// Name of the node, as shown by `windlass cluster status`
        #[arg(long)]
        node: NodeName,
    },
    /// Let any node own a namespace again
    Unpin {
        /// Name of the namespace
        name: NamespaceName,
    },
    /// Delete a namespace with its queues, tokens and audit log; refused while it has jobs, schedules,
    /// streams or unfinished workflows
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the namespace
        name: NamespaceName,
        /// Delete its jobs, schedules, streams and workflows too
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Create a namespace from a backup, with its quotas and in its database, while the servers run
    Restore(restore::RestoreArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Quotas {
    /// Memory for the namespace's jobs, such as 64MiB; 'default' uses the server's --memory
    #[arg(long, value_name = "SIZE", value_parser = size)]
    memory: Option<Quota<u64>>,
    /// Refuse new jobs while the queues, streams and workflows store this much, such as 10GiB;
    /// 'default' sets no limit
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Quota<u64>>,
    /// Maximum number of native and AMQP connections together; 'default' sets no limit
    #[arg(long, value_name = "N", value_parser = number)]
    max_connections: Option<Quota<u32>>,
}

/// The value of a flag, or `None` for `default`.
#[derive(Debug, Clone, Copy)]
struct Quota<T>(Option<T>);

fn quota<T>(typed: &str, parse: fn(&str) -> Result<T, String>) -> Result<Quota<T>, String> {
    match text::value(typed) {
        typed if typed.eq_ignore_ascii_case("default") => Ok(Quota(None)),
        typed => {
            parse(typed).map(Some).map(Quota).map_err(|why| format!("{why}; 'default' restores the default"))
        }
    }
}

fn size(typed: &str) -> Result<Quota<u64>, String> {
    quota(typed, Retention::parse_bytes)
}

fn number(typed: &str) -> Result<Quota<u32>, String> {
    quota(typed, |typed| typed.parse().map_err(|_| "expected a number of connections".to_owned()))
}

impl Quotas {
    fn change(&self) -> Box<NamespaceChange> {
        let mut change = Box::<NamespaceChange>::default();
        change.memory_bytes = self.memory.map(|Quota(value)| value);
        change.max_bytes = self.max_bytes.map(|Quota(value)| value);
        change.max_connections = self.max_connections.map(|Quota(value)| value);
        change
    }
}

/// Runs `windlass namespace`.
pub(crate) fn run(args: NamespaceArgs, out: Output) -> Result<(), CliError> {
    if matches!(&args.verb, NamespaceVerb::Set { quotas, .. } if *quotas.change() == NamespaceChange::default())
    {
        return Err(CliError::usage("namespace: pass --memory, --max-bytes or --max-connections"));
    }
    block_on(async move {
        // Namespaces are managed in `default`, even if WINDLASS_SERVER names another one.
        let server = Server::connect(&args.client.in_namespace(None)).await?;
        match args.verb {
            NamespaceVerb::Create { name, quotas, database } => {
                let mut change = quotas.change();
                change.database = database.map(|name| text::value(&name).to_owned());
                let print = |view: NamespaceView| announce(&view, out);
                server.show(ops::CreateNamespace { name, change }, out, print).await
            }
            NamespaceVerb::List => server.show(ops::ListNamespaces, out, |all| list(&all, out)).await,
            NamespaceVerb::Get { name } => match get(&server, &name, out).await {
                Err(error) if error.code == ErrorCode::Denied.name() => {
                    own_usage(&args.client, name, out).await.unwrap_or(Err(error))
                }
                shown => shown,
            },
            NamespaceVerb::Set { name, quotas } => set(&server, name, quotas.change(), out).await,
            NamespaceVerb::Pin { name, node } => set(&server, name, pin(Some(node)), out).await,
            NamespaceVerb::Restore(args) => restore::run(&server, &args, out).await,
            NamespaceVerb::Unpin { name } => set(&server, name, pin(None), out).await,
            NamespaceVerb::Delete { name, force, yes } => delete(&server, &name, force, !yes, out).await,
        }
    })
}

async fn find(server: &Server, name: &NamespaceName) -> Result<Option<NamespaceView>, CliError> {
    let all = server.call(ops::ListNamespaces).await?;
    Ok(all.into_iter().find(|view| view.name == *name))
}

async fn delete(
    server: &Server,
    name: &NamespaceName,
    force: bool,
    asks: bool,
    out: Output,
) -> Result<(), CliError> {
    let send = async |force| {
        let print = |_| out.line(format!("namespace {name} deleted"));
        server.show(ops::DeleteNamespace { name: name.clone(), force }, out, print).await
    };
    if asks && !may_delete_if_empty(server, name).await? {
        output::note("nothing was deleted");
        return Ok(());
    }
    // Only the refusal has current counts; in a cluster, the list of namespaces can be two seconds old.
    let refusal = match send(force && !asks).await {
        Err(refusal) if asks && force => refusal,
        done => return done,
    };
    let Some((content, _)) = refusal.text.split_once("; pass --force") else { return Err(refusal) };
    require_terminal(content)?;
    if may_delete(server, name, content).await? {
        return send(true).await;
    }
    output::note("nothing was deleted");
    Ok(())
}

/// Asks whether to delete a namespace that shows no content. The queues of a healthy namespace are often
/// empty, and the list may lack its newest queues and clients.
async fn may_delete_if_empty(server: &Server, name: &NamespaceName) -> Result<bool, CliError> {
    let view = find(server, name).await?.filter(|_| !name.is_default());
    let Some(figures) = view.map(|view| view.figures).filter(|it| it.content().is_none()) else {
        return Ok(true);
    };
    require_terminal(&format!("this deletes namespace {name} with its tokens, settings and audit log"))?;
    let question = match (figures.queues, figures.connections) {
        (0, 0) => format!("delete namespace {name}"),
        (queues, connections) => format!(
            "namespace {name} has no waiting jobs, but is in use (queues: {queues}, connections: \
             {connections}); delete it"
        ),
    };
    output::confirmed(format!("{question} with its tokens, settings and audit log?"))
}

/// Asks whether to delete a namespace with its content, and checks that this has not grown much meanwhile.
async fn may_delete(server: &Server, name: &NamespaceName, content: &str) -> Result<bool, CliError> {
    let Some(view) = find(server, name).await? else { return Ok(true) };
    let size = match view.figures.bytes {
        0 => String::new(),
        size => format!(" ({})", bytes(size)),
    };
    if !output::confirmed(format!("{content}; delete it with all its data{size}?"))? {
        return Ok(false);
    }
    let (agreed, now) = (view.figures, find(server, name).await?.unwrap_or_default().figures);
    crate::cli::deletion::check_growth(agreed.jobs, now.jobs)?;
    // Only the size shows new stored jobs and new messages in streams.
    if now.bytes.saturating_sub(agreed.bytes) > IGNORED_GROWTH_BYTES.max(agreed.bytes / 10) {
        let [from, to] = [agreed.bytes, now.bytes].map(bytes);
        let text = format!("nothing was deleted, because the namespace has grown from {from} to {to}");
        return Err(CliError::api(&ApiError::new(ErrorCode::Conflict, text)));
    }
    Ok(true)
}

fn pin(node: Option<NodeName>) -> Box<NamespaceChange> {
    let mut change = Box::<NamespaceChange>::default();
    change.pin = Some(node);
    change
}

async fn set(
    server: &Server,
    name: NamespaceName,
    change: Box<NamespaceChange>,
    out: Output,
) -> Result<(), CliError> {
    server.show(ops::ChangeNamespace { name, change }, out, |view| show(&view, out)).await
}

async fn get(server: &Server, name: &NamespaceName, out: Output) -> Result<(), CliError> {
    let view = find(server, name).await?;
    let view = view.ok_or_else(|| CliError::api(&windlass_core::requests::no_namespace(name)))?;
    if out.json { out.json_value(&view) } else { show(&view, out) }
}

/// Shows the size and the quota to a caller who may read only this namespace. Returns `None` for any other.
async fn own_usage(client: &ClientArgs, name: NamespaceName, out: Output) -> Option<Result<(), CliError>> {
    let server = Server::connect(&client.in_namespace(Some(name.clone()))).await.ok()?;
    let usage = server.call(ops::GetUsage).await.ok()?;
    if out.json {
        return Some(out.json_value(
            &serde_json::json!({"name": name, "bytes": usage.bytes, "max_bytes": usage.max_bytes}),
        ));
    }
    let size = of(bytes(usage.bytes), usage.max_bytes.map(size_text));
    Some(out.table(&["NAMESPACE", name.as_str()], vec![vec!["size".into(), size.into()]]))
}

fn of(used: String, max: Option<String>) -> String {
    match max {
        Some(max) => format!("{used} of at most {max}"),
        None => format!("{used}, no limit"),
    }
}

fn announce(view: &NamespaceView, out: Output) -> Result<(), CliError> {
    let name = &view.name;
    if view.owner.is_none() {
        let why = view.error.as_deref().unwrap_or("no node serves it yet");
        return Err(CliError::failure(format!(
            "namespace {name} was added but is not available: {why}; the server keeps trying, and `windlass \
             namespace list` shows the result"
        )));
    }
    out.line(format!("namespace {name} created"))?;
    out.hint(format!(
        "clients use HOST:7421/{name}, http://HOST:7420/n/{name}, or the AMQP virtual host {name}"
    ));
    Ok(())
}

/// Returns the state in one word. An active namespace may still have no owner, or refuse new jobs.
fn state(view: &NamespaceView) -> TableCell {
    match (view.state, &view.owner, &view.error) {
        _ if view.is_unknown() => TableCell::coloured(33, "unknown"),
        (NamespaceState::Active, Some(_), Some(_)) => TableCell::coloured(33, "refusing"),
        (NamespaceState::Active, None, Some(_)) => TableCell::coloured(31, "failed"),
        (NamespaceState::Active, None, None) => TableCell::coloured(33, "no owner"),
        (state, ..) => state.name().into(),
    }
}

fn list(all: &[NamespaceView], out: Output) -> Result<(), CliError> {
    let row = |view: &NamespaceView| -> Vec<TableCell> {
        let owner = view.owner.as_deref().unwrap_or("-");
        let owner = view.pin.as_ref().map_or_else(|| owner.to_owned(), |pin| format!("{owner} (pin: {pin})"));
        let known = |figure: String| {
            if view.is_unknown() || view.owner.is_none() { "?".into() } else { figure.into() }
        };
        vec![
            view.name.as_str().into(),
            state(view),
            owner.into(),
            view.database.as_deref().unwrap_or(MAIN_DATABASE).into(),
            known(count(view.figures.ready)),
            known(count(view.figures.running)),
            known(format!("{:.1}", view.figures.rate)),
        ]
    };
    out.table(
        &["NAMESPACE", "STATE", "OWNER", "DATABASE", "READY", "RUNNING", "DONE/S"],
        all.iter().map(row).collect(),
    )?;
    for view in all {
        view.error
            .iter()
            .for_each(|error| output::note(format!("windlass: {}: {}", view.name, shown(error))));
    }
    Ok(())
}

fn show(view: &NamespaceView, out: Output) -> Result<(), CliError> {
    let (settings, figures) = (view.settings, view.figures);
    let known = |text| if view.is_unknown() || view.owner.is_none() { "?".to_owned() } else { text };
    let rows = [
        ("owner", view.owner.clone().unwrap_or_else(|| "none".to_owned())),
        ("pin", view.pin.clone().unwrap_or_else(|| "none".to_owned())),
        ("database", view.database.clone().unwrap_or_else(|| MAIN_DATABASE.to_owned())),
        ("memory", settings.memory_bytes.map_or_else(|| "the server's --memory".to_owned(), size_text)),
        ("size", of(known(bytes(figures.bytes)), settings.max_bytes.map(size_text))),
        (
            "connections",
            of(known(figures.connections.to_string()), settings.max_connections.map(|max| max.to_string())),
        ),
        ("queues", known(count(figures.queues.into()))),
        ("jobs", known(count(figures.jobs))),
        ("schedules", known(count(figures.schedules.into()))),
    ];
    let rows = rows.into_iter().chain(view.error.as_ref().map(|error| ("error", shown(error).to_string())));
    let rows = rows.map(|(name, value)| vec![name.into(), value.into()]);
    out.table(
        &["NAMESPACE", view.name.as_str()],
        [vec!["state".into(), state(view)]].into_iter().chain(rows).collect(),
    )
}
