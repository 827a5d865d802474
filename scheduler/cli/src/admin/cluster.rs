//! `windlass cluster` shows the owner, the standbys, and recent changes of ownership.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Subcommand;
use futures_util::future::join_all;
use windlass_protocol::requests::{
    AlertCode, CLOCK_SKEW_MS_MIN, ClusterNode, ClusterView, MoveView, NamespaceView, NodeState, ShardView,
    ops,
};
use windlass_protocol::shown::shown;
use windlass_protocol::time::Timestamp;

use crate::connect::{ClientArgs, ClientCommand, Server, block_on};
use crate::error::{CliError, Exit};
use crate::output::{Output, TableCell, cell, count, relative, span};
use crate::value;

/// How long the command waits for an owner at most. That covers a fail-over.
const OWNER_WAIT: Duration = Duration::from_secs(5);
/// Refresh interval of `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of ownership changes in the table. `--json` prints all of them.
const MOVES_SHOWN: usize = 5;
/// A heartbeat that is less than this many milliseconds old is shown as "now", because heartbeats are sent
/// once a second and take a moment to arrive.
const RECENT_HEARTBEAT_MS: u64 = 3_000;

/// Arguments of `windlass cluster`.
pub type ClusterArgs = ClientCommand<ClusterVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Show the owner, the standbys and recent changes of ownership
  windlass cluster status
  # Refresh every second until Ctrl-C is pressed
  windlass cluster status --watch
  # For scripts: exits with 1 if the queues have no live owner
  windlass cluster status --json")]
pub enum ClusterVerb {
    /// Show the owner of the queues, all nodes, and recent changes of ownership; exits with 1 if there is no
    /// live owner
    Status {
        /// Refresh every second until Ctrl-C is pressed
        #[arg(long)]
        watch: bool,
    },
}

/// Runs `windlass cluster`.
pub fn run(args: ClusterArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let ClusterVerb::Status { watch } = args.verb;
        let mut client = args.client;
        client.retry_for = client.retry_for.min(OWNER_WAIT);
        let mut server = None;
        loop {
            let status = read_status(&client, &mut server).await;
            if watch && !out.json && std::io::stdout().is_terminal() {
                // Clears the screen and moves the cursor to the top.
                out.bytes(b"\x1b[2J\x1b[H")?;
            }
            let health = match status {
                Ok(status) => print(&status, out).map(|()| healthy(&status.view))?,
                Err(error) if error.exit == Exit::Unreachable => without_owner(&client, error, out).await?,
                Err(error) => return Err(error),
            };
            if !watch {
                return health;
            }
            if !out.json {
                out.line("")?;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    })
}

/// The answers of an owner.
struct Status {
    view: ClusterView,
    names: Vec<NamespaceView>,
    maintenance: Vec<String>,
    /// The texts of the alerts about the servers, such as a standby without the database.
    problems: Vec<String>,
}

/// Connects unless `kept` has a connection. It keeps only one that has worked.
async fn read_status(client: &ClientArgs, kept: &mut Option<Server>) -> Result<Status, CliError> {
    let server = match kept.take() {
        Some(server) => server,
        None => Server::connect(client).await?,
    };
    let view = server.call(ops::GetCluster).await?;
    // These only add to the status, which must be shown even if they cannot be read.
    let maintenance = server.call(ops::ListMaintenance).await.unwrap_or_default();
    let names = names(&server, &view).await;
    let alerts = server.call(ops::GetAlerts { brief: true }).await.unwrap_or_default().alerts;
    let is_new = |text: &String| view.trouble.as_ref().is_none_or(|trouble| !text.starts_with(trouble));
    let problems = alerts
        .into_iter()
        .filter(|it| it.known_code() == AlertCode::Server)
        .map(|it| it.text)
        .filter(is_new)
        .collect();
    *kept = Some(server);
    Ok(Status { view, names, maintenance, problems })
}

/// Prints the response of each address, and returns the error for the exit code. Only an owner can check a
/// token, so the other nodes reveal nothing else.
async fn without_owner(
    client: &ClientArgs,
    error: CliError,
    out: Output,
) -> Result<Result<(), CliError>, CliError> {
    let ask = async |address: &str| {
        let mut one = client.clone();
        (one.server, one.retry_for, one.no_follow) = (address.trim().to_owned(), Duration::ZERO, true);
        let response =
            Server::connect(&one).await.map_or_else(|error| error.text, |_| "has an owner now".to_owned());
        (one.server, response)
    };
    let responses = join_all(client.server.split(',').map(ask)).await;
    if !out.json {
        out.line(out.paint(
            31,
            "no owner responds, so the namespaces, their queues and the other nodes are unknown",
        ))?;
        let rows = responses
            .iter()
            .map(|(address, response)| vec![cell(address).into(), shown(response).to_string().into()]);
        out.table(&["ADDRESS", "RESPONSE"], rows.collect())?;
        out.hint("to read the last owners from the database, run: windlass store check");
    }
    Ok(Err(error))
}

/// Returns the namespaces if the view has several shards and the token may list them.
async fn names(server: &Server, view: &ClusterView) -> Vec<NamespaceView> {
    if view.shards.len() < 2 {
        return Vec::new();
    }
    server.call(ops::ListNamespaces).await.unwrap_or_default()
}

/// Prints rows that each belong to a shard. They begin with its namespace, unless `names` is empty.
fn table_by_shard(
    headings: &[&str],
    rows: impl Iterator<Item = (u16, Vec<TableCell>)>,
    names: &[NamespaceView],
    out: Output,
) -> Result<(), CliError> {
    if names.is_empty() {
        return out.table(headings, rows.map(|(_, row)| row).collect());
    }
    let rows = rows.map(|(shard, mut row)| {
        row.insert(0, names.iter().find(|it| it.shard == shard).map_or("-", |it| it.name.as_str()).into());
        row
    });
    out.table(&[&["NAMESPACE"], headings].concat(), rows.collect())
}

fn print(Status { view, names, maintenance, problems }: &Status, out: Output) -> Result<(), CliError> {
    if out.json {
        let mut value = serde_json::json!(view);
        for (index, shard) in view.shards.iter().enumerate() {
            value["shards"][index]["has_figures"] = has_figures(shard, names).into();
        }
        value["maintenance"] = serde_json::json!(maintenance);
        value["problems"] = serde_json::json!(problems);
        return out.json_value(&value);
    }
    let now = value::now();
    out.line(format!(
        "cluster {}, store {}, as reported by node {}",
        cell(&view.name),
        view.store,
        cell(&view.node)
    ))?;
    for trouble in view.trouble.iter().chain(problems) {
        out.line(out.paint(31, &cell(trouble)))?;
    }
    out.line("")?;
    let row = |shard: &ShardView| (shard.shard, shard_row(view, shard, names, now));
    table_by_shard(&SHARDS, view.shards.iter().map(row), names, out)?;
    out.line("")?;
    out.table(&NODES, view.nodes.iter().map(|node| node_row(view, node)).collect())?;
    if !maintenance.is_empty() {
        out.line(out.paint(33, &format!("in maintenance: {}", cell(&maintenance.join(", ")))))?;
    }
    if !view.moves.is_empty() {
        out.line("")?;
        let recent = view.moves.iter().take(MOVES_SHOWN);
        table_by_shard(&MOVES, recent.map(|step| (step.shard, move_row(step, now))), names, out)?;
    }
    Ok(())
}

/// Fails unless the queues have a live owner, so that scripts can rely on the exit code.
fn healthy(view: &ClusterView) -> Result<(), CliError> {
    let has_no_owner = |shard: &&ShardView| !is_owned(view, shard);
    match view.shards.iter().find(has_no_owner) {
        None if view.shards.is_empty() => {
            Err(CliError::failure("cluster: the server does not know yet which node owns the queues"))
        }
        None => Ok(()),
        Some(_) if !view.shards.iter().all(|shard| has_no_owner(&shard)) => Err(CliError::failure(
            "cluster: some namespaces have no live owner, so their jobs are not delivered; see `windlass \
             namespace list`",
        )),
        Some(_) => Err(CliError::failure(
            "cluster: the queues have no live owner, so no jobs are delivered; start a node, or check the \
             log of a running node",
        )),
    }
}

fn is_owned(view: &ClusterView, shard: &ShardView) -> bool {
    let gone =
        |owner: &String| view.nodes.iter().any(|node| node.name == *owner && node.state == NodeState::Gone);
    shard.owner.as_ref().is_some_and(|owner| !gone(owner))
}

const SHARDS: [&str; 7] = ["OWNER", "EPOCH", "SINCE", "QUEUES", "READY", "RUNNING", "DONE/S"];
const NODES: [&str; 9] =
    ["NODE", "STATE", "EPOCH", "HEARTBEAT", "CLOCK", "DONE/S", "CONNECTIONS", "HTTP", "VERSION"];
const MOVES: [&str; 5] = ["MOVED", "EPOCH", "FROM", "TO", "REASON"];

/// The server sends zeros for a shard whose figures it does not know.
fn has_figures(shard: &ShardView, names: &[NamespaceView]) -> bool {
    !names.iter().any(|it| it.shard == shard.shard && (it.is_unknown() || it.owner.is_none()))
}

fn shard_row(
    view: &ClusterView,
    shard: &ShardView,
    names: &[NamespaceView],
    now: Timestamp,
) -> Vec<TableCell> {
    let owner = match &shard.owner {
        None => TableCell::coloured(31, "none"),
        Some(owner) if is_owned(view, shard) => cell(owner).into(),
        Some(owner) => TableCell::coloured(31, format!("{} (gone)", cell(owner))),
    };
    let known = |figure: String| if has_figures(shard, names) { figure.into() } else { "?".into() };
    vec![
        owner,
        shard.epoch.to_string().into(),
        relative(shard.since, now).into(),
        known(shard.queues.to_string()),
        known(count(shard.ready)),
        known(count(shard.running)),
        known(format!("{:.1}", shard.rate)),
    ]
}

fn node_row(view: &ClusterView, node: &ClusterNode) -> Vec<TableCell> {
    let here = node.name == view.node;
    let colour = match node.state {
        NodeState::Owner => 32,
        NodeState::Draining => 33,
        NodeState::Standby => 34,
        NodeState::Gone => 31,
    };
    let heartbeat = match node.lag_ms {
        _ if here => "-".to_owned(),
        0..RECENT_HEARTBEAT_MS => "now".to_owned(),
        ms => format!("{} ago", span(ms)),
    };
    let clock = match node.clock_skew_ms {
        _ if here => "-".to_owned(),
        Some(skew) if skew.unsigned_abs() < CLOCK_SKEW_MS_MIN => "< 2s".to_owned(),
        Some(skew) => format!("{}{}", if skew < 0 { '-' } else { '+' }, span(skew.unsigned_abs())),
        None => "?".to_owned(),
    };
    vec![
        cell(&node.name).into(),
        TableCell::coloured(colour, node.state.name()),
        if node.epoch == 0 { "-".into() } else { node.epoch.to_string().into() },
        heartbeat.into(),
        clock.into(),
        format!("{:.1}", node.rate).into(),
        node.connections.to_string().into(),
        if node.http.is_empty() { "-".into() } else { cell(&node.http).into() },
        cell(&node.version).into(),
    ]
}

fn move_row(step: &MoveView, now: Timestamp) -> Vec<TableCell> {
    let name = |name: &Option<String>| name.as_ref().map_or_else(|| "-".to_owned(), |name| cell(name));
    vec![
        relative(step.at, now).into(),
        step.epoch.to_string().into(),
        name(&step.from).into(),
        name(&step.to).into(),
        cell(&step.why).into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(owner: Option<&str>, states: &[(&str, NodeState)]) -> ClusterView {
        let node = |(name, state): &(&str, NodeState)| ClusterNode {
            name: (*name).to_owned(),
            state: *state,
            ..ClusterNode::default()
        };
        let shards = vec![ShardView { owner: owner.map(str::to_owned), ..ShardView::default() }];
        ClusterView { shards, nodes: states.iter().map(node).collect(), ..ClusterView::default() }
    }

    #[test]
    fn cluster_status_exits_with_code_1_if_the_queues_have_no_live_owner() {
        use NodeState::{Draining, Gone, Owner, Standby};
        let code = |view: ClusterView| healthy(&view).map_err(|error| error.exit as u8);
        assert_eq!(code(view(Some("a"), &[("a", Owner), ("b", Gone)])), Ok(()));
        assert_eq!(code(view(Some("a"), &[("a", Draining), ("b", Standby)])), Ok(()));
        assert_eq!(code(view(Some("a"), &[("a", Gone), ("b", Standby)])), Err(1));
        assert_eq!(code(view(None, &[("b", Standby)])), Err(1));
        assert_eq!(code(ClusterView::default()), Err(1));
    }

    #[test]
    fn cluster_status_shows_the_heartbeat_age_and_clock_skew_of_a_node() {
        let mut view = view(Some("a"), &[("a", NodeState::Owner), ("b", NodeState::Gone)]);
        view.node = "a".to_owned();
        let texts = |node: &ClusterNode| -> Vec<String> {
            node_row(&view, node).into_iter().map(|w| w.text).collect()
        };
        let other = ClusterNode { lag_ms: 184_000, clock_skew_ms: Some(-2_400), ..view.nodes[1].clone() };
        assert_eq!(texts(&other)[2..5], ["-", "3m 4s ago", "-2.4s"]);
        let near = ClusterNode { clock_skew_ms: Some(0), ..other };
        assert_eq!(texts(&near)[4], "< 2s");
        assert_eq!(texts(&view.nodes[0])[3..5], ["-", "-"], "the responding node shows neither value");
    }
}
