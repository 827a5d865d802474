//! Renders `/cluster`, which shows the owners, the standbys and the changes of ownership.

use std::collections::BTreeSet;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::requests::{CLOCK_SKEW_MS_MIN, ClusterNode, ClusterView, NodeState, Overview, ops};

use crate::cluster_diagram::{ClusterDiagram, ShardNames};
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, cluster_diagram, format, ui};

/// A row for one node.
struct NodeRow {
    node: ClusterNode,
    /// Whether this is the node that serves the page.
    here: bool,
    is_in_maintenance: bool,
    drain: Html,
    maintain: Html,
}

impl NodeRow {
    fn state(&self, shell: &PageLayout) -> Html {
        if self.is_in_maintenance && self.node.state != NodeState::Gone {
            return ui::label("draining", shell.lang.t("seat.maintenance"));
        }
        let name = self.node.state.name();
        ui::label(name, shell.lang.t(&format!("seat.{name}")))
    }

    fn epoch(&self) -> String {
        if self.node.epoch == 0 { "–".to_owned() } else { format::number(self.node.epoch) }
    }

    fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.node.http, &self.node.native, &self.node.faktory].into_iter().filter(|addr| !addr.is_empty())
    }

    fn heartbeat(&self, shell: &PageLayout) -> String {
        if self.here { "–".to_owned() } else { cluster_diagram::silence(shell.lang, self.node.lag_ms) }
    }

    fn clock(&self, shell: &PageLayout) -> String {
        match self.node.clock_skew_ms {
            Some(_) if self.here => "–".to_owned(),
            Some(skew) if skew.unsigned_abs() < CLOCK_SKEW_MS_MIN => {
                format!("< {}", format::duration(shell.lang, CLOCK_SKEW_MS_MIN))
            }
            Some(skew) => {
                let sign = if skew < 0 { "−" } else { "+" };
                format!("{sign}{}", format::duration(shell.lang, skew.unsigned_abs()))
            }
            None => "?".to_owned(),
        }
    }
}

#[derive(Template)]
#[template(path = "cluster.html", blocks = ["notes", "map", "nodes", "node", "moves"])]
pub(crate) struct ClusterPage {
    shell: PageLayout,
    view: ClusterView,
    overview: Overview,
    lead: String,
    /// Warnings for operators.
    notes: Vec<String>,
    /// The text that explains the benefits of a cluster, shown if there is only one node.
    advice: Option<&'static str>,
    drawn: ClusterDiagram,
    rows: Vec<NodeRow>,
    names: ShardNames,
    backups: crate::BackupFigures,
}

impl ClusterPage {
    /// Returns the name of a shard's namespace, or else the shard's number.
    fn shard(&self, shard: impl ui::Value<u16>) -> String {
        let shard = shard.get();
        self.names.get(&shard).cloned().unwrap_or_else(|| shard.to_string())
    }
}

super::fragments!(ClusterPage: "notes" as_notes, "map" as_map, "nodes" as_nodes, "node" as_node, "moves" as_moves);

/// Returns the state of the backups. Only a caller that sees all queues gets the error of an upload.
pub(super) fn backups(dashboard: &Dashboard, shell: &PageLayout) -> crate::BackupFigures {
    let mut backups = dashboard.inner.backend.backups();
    backups.error.take_if(|_| !shell.sees_all_queues());
    backups
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<ClusterPage, Problem> {
    let view = dashboard.call(ops::GetCluster).await?;
    let alive = view.nodes.iter().filter(|node| node.state != NodeState::Gone).count();
    let advice =
        (alive == 1).then(|| shell.lang.t(if is_shared(&view) { "cluster.more" } else { "cluster.why" }));
    let names = shard_names(dashboard, &shell, &view).await?;
    let (lead, notes) = (lead(&shell, &view), notes(&shell, &view, &names, alive));
    let drawn = cluster_diagram::draw(shell.lang, &view, &names, is_shared(&view));
    let maintenance: Vec<String> = match is_shared(&view) {
        true => dashboard.call(ops::ListMaintenance).await?,
        false => Vec::new(),
    };
    let row = |node: &ClusterNode| {
        let is_in_maintenance = maintenance.contains(&node.name);
        NodeRow {
            here: node.name == view.node,
            is_in_maintenance,
            drain: drain(&shell, node, alive),
            maintain: maintain(&shell, node, alive, is_in_maintenance),
            node: node.clone(),
        }
    };
    let rows = view.nodes.iter().map(row).collect();
    Ok(ClusterPage {
        overview: dashboard.call(ops::GetOverview).await?,
        backups: backups(dashboard, &shell),
        shell,
        lead,
        notes,
        advice,
        drawn,
        rows,
        names,
        view,
    })
}

/// Returns the names of the shards' namespaces, or none if the caller sees only `default`.
async fn shard_names(
    dashboard: &Dashboard,
    shell: &PageLayout,
    view: &ClusterView,
) -> Result<ShardNames, Problem> {
    Ok(match &view.shards[..] {
        [own] if !shell.namespace.is_default() => [(own.shard, shell.namespace.to_string())].into(),
        [] | [_] => ShardNames::new(),
        _ => {
            let all = dashboard.call(ops::ListNamespaces).await?;
            all.into_iter().map(|namespace| (namespace.shard, namespace.name.to_string())).collect()
        }
    })
}

/// Whether other nodes can share the store.
fn is_shared(view: &ClusterView) -> bool {
    view.store.starts_with("postgres")
}

fn lead(shell: &PageLayout, view: &ClusterView) -> String {
    let lang = shell.lang;
    let of = |state| view.nodes.iter().filter(|node| node.state == state).count() as u64;
    let owners: BTreeSet<&str> = view.shards.iter().filter_map(|shard| shard.owner.as_deref()).collect();
    match (view.nodes.len(), owners.first()) {
        (1, Some(_)) => lang.fill("cluster.lead_alone", &[("store", &view.store)]),
        (n, Some(_)) if owners.len() > 1 => {
            let (nodes, owners) = (lang.count("cluster.nodes", n as u64), owners.len().to_string());
            lang.fill("cluster.lead_several", &[("nodes", &nodes), ("owners", &owners)])
        }
        (n, Some(owner)) => {
            let standby = lang.count("cluster.standbys", of(NodeState::Standby));
            let nodes = lang.count("cluster.nodes", n as u64);
            lang.fill("cluster.lead", &[("nodes", &nodes), ("owner", owner), ("standbys", &standby)])
        }
        (n, None) => lang.count("cluster.nodes", n as u64),
    }
}

fn notes(shell: &PageLayout, view: &ClusterView, names: &ShardNames, alive: usize) -> Vec<String> {
    let lang = shell.lang;
    let mut notes: Vec<String> = view.trouble.iter().cloned().collect();
    for shard in &view.shards {
        let number = match names.get(&shard.shard) {
            Some(name) => format!("{} ({name})", shard.shard),
            None => shard.shard.to_string(),
        };
        let Some(owner) = &shard.owner else {
            notes.push(lang.fill("cluster.no_owner", &[("n", &number)]));
            continue;
        };
        let gone = |node: &&ClusterNode| node.name == *owner && node.state == NodeState::Gone;
        if view.nodes.iter().any(|node| gone(&node)) {
            notes.push(lang.fill("cluster.owner_gone", &[("name", owner), ("n", &number)]));
        }
    }
    if is_shared(view) && alive == 1 {
        notes.push(lang.t("cluster.no_standby").to_owned());
    }
    for node in &view.nodes {
        let owns = view.shards.iter().any(|shard| shard.owner.as_deref() == Some(&node.name));
        if node.state == NodeState::Gone && !owns {
            let wait = format::duration(lang, node.lag_ms / 1_000 * 1_000);
            notes.push(lang.fill("cluster.node_gone", &[("name", &node.name), ("wait", &wait)]));
        }
        // Warn about clock skew, because due times and job ids are based on the owner's clock.
        if let Some(skew) = node.clock_skew_ms.filter(|skew| skew.unsigned_abs() >= CLOCK_SKEW_MS_MIN) {
            let wait = format::duration(lang, skew.unsigned_abs());
            let key = if skew < 0 { "cluster.clock_late" } else { "cluster.clock_early" };
            notes.push(lang.fill(key, &[("name", &node.name), ("wait", &wait)]));
        }
    }
    notes
}

/// The button that drains a node. Omitted if no other node could take over, and for nodes without shards,
/// which can be stopped at any time.
fn drain(shell: &PageLayout, node: &ClusterNode, alive: usize) -> Html {
    if alive < 2 || node.state != NodeState::Owner {
        return Html(String::new());
    }
    let fields = [("name", node.name.as_str())];
    let confirm = Some(Ask::new(shell.lang, "node_drain", &fields));
    let (action, text) = ("node:drain", shell.lang.t("action.drain"));
    let (icon, class) = ("draining", "small");
    Button { action, fields: &fields, text, icon, class, confirm, ..Button::default() }.html(shell)
}

/// The button that begins or ends the maintenance of a node.
fn maintain(shell: &PageLayout, node: &ClusterNode, alive: usize, is_on: bool) -> Html {
    if !is_on && (alive < 2 || node.state == NodeState::Gone) {
        return Html(String::new());
    }
    let fields = [("name", node.name.as_str())];
    let confirm = (!is_on).then(|| Ask::new(shell.lang, "node_maintain", &fields));
    let (action, text) = match is_on {
        true => ("node:resume", shell.lang.t("action.end_maintenance")),
        false => ("node:maintain", shell.lang.t("action.maintenance")),
    };
    Button { action, fields: &fields, text, class: "small", confirm, ..Button::default() }.html(shell)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Cluster);
    super::send(&req, &load(&dashboard, shell).await?)
}
