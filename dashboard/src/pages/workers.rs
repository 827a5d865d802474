//! Renders `/workers`, which lists connected and recently lost workers with their running jobs, and all other
//! connections.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::access::Operation;
use windlass_protocol::requests::{ConnectionView, WorkerJob, WorkerView, ops, worker_to_text};

use super::parts::listing::Listing;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, format};

/// The maximum number of other connections on the page.
const CONNECTIONS_SHOWN: usize = 100;
/// The maximum number of jobs listed per worker.
const JOBS_SHOWN: usize = 20;

/// A row for one worker.
struct WorkerRow {
    view: WorkerView,
    left_out: usize,
    slots: Option<u64>,
}

/// Returns the number of a worker's slots, if it is known.
fn slots_of(view: &WorkerView) -> Option<u64> {
    view.free_slots.map(|free| u64::from(view.running_count) + u64::from(free))
}

fn slots_text(slots: Option<u64>) -> String {
    slots.map_or_else(|| "?".to_owned(), format::number)
}

impl WorkerRow {
    /// Returns the worker's host, process id and client library, omitting those that it has not reported.
    fn process(&self) -> Vec<String> {
        let pid = if self.view.pid == 0 { String::new() } else { format!("pid {}", self.view.pid) };
        [self.view.host.clone(), pid, self.view.client.clone()]
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect()
    }

    fn load(&self) -> String {
        format!("{} / {}", format::number(self.view.running_count.into()), slots_text(self.slots))
    }

    fn id(&self) -> String {
        worker_to_text(self.view.id)
    }

    /// Returns an operator's limit, unless it is 0.
    fn limit(&self) -> Option<&str> {
        self.view.status.strip_prefix("limited to ")
    }

    fn status(&self, shell: &PageLayout) -> &'static str {
        if self.limit().is_some() {
            return shell.lang.t("status.limited");
        }
        let known = shell.lang.find(&format!("status.{}", self.view.status));
        known.unwrap_or_else(|| shell.lang.t("status.unknown"))
    }

    fn status_class(&self) -> &'static str {
        match self.view.status.as_str() {
            "connected" => "succeeded",
            "away" => "retrying",
            "blocked" => "dead",
            _ => "held",
        }
    }

    fn gossip(&self, shell: &PageLayout) -> &'static str {
        let known = shell.lang.find(&format!("gossip.{}", self.view.gossip));
        known.unwrap_or_else(|| shell.lang.t("gossip.unknown"))
    }

    /// Formats the age of the last heartbeat in whole seconds, so that the page does not change with every
    /// heartbeat.
    fn heartbeat(&self, shell: &PageLayout) -> String {
        match self.view.heartbeat_age_ms / 1_000 {
            0 | 1 => shell.lang.t("workers.beat_now").to_owned(),
            seconds => format::duration(shell.lang, seconds * 1_000),
        }
    }

    fn queues(&self) -> Vec<String> {
        let name = |(queue, weight): &(windlass_protocol::id::QueueName, u32)| {
            if *weight <= 1 || self.view.strict { queue.to_string() } else { format!("{queue} ×{weight}") }
        };
        self.view.queues.iter().map(name).collect()
    }
}

fn address_of(job: &WorkerJob) -> String {
    format::job_address(&job.queue, &job.id)
}

#[derive(Template)]
#[template(path = "workers.html", blocks = ["list", "connections"])]
pub(crate) struct WorkerListPage {
    shell: PageLayout,
    listing: Listing,
    workers: Vec<WorkerRow>,
    running: u64,
    may_limit: bool,
    slots: String,
    /// The connections that take no jobs, and their number.
    connections: (Vec<ConnectionView>, u64),
}

super::fragments!(WorkerListPage: "workers" as_list, "connections" as_connections);

async fn other_connections(
    dashboard: &Dashboard,
    listing: &Listing,
) -> Result<(Vec<ConnectionView>, u64), Problem> {
    // A connection may use any queue, so a caller that is limited to some queues sees none.
    if dashboard.known()?.grant.is_limited() {
        return Ok((Vec::new(), 0));
    }
    let mut all = dashboard.call(ops::ListConnections).await?;
    all.retain(|one| {
        let texts =
            [one.protocol.as_str(), &one.address, &one.client, one.token.as_deref().unwrap_or_default()];
        !one.worker && listing.matches(texts)
    });
    let count = all.len() as u64;
    all.truncate(CONNECTIONS_SHOWN);
    Ok((all, count))
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<WorkerListPage, Problem> {
    let mut listing = Listing::of(&shell, &["name", "busy", "connected"])?;
    let mut views = dashboard.call(ops::ListWorkers).await?;
    views.retain(|view| {
        let queues = view.queues.iter().map(|(queue, _)| queue.as_str());
        listing.matches([view.name.as_str(), &view.host, &view.client].into_iter().chain(queues))
    });
    match listing.sort {
        "busy" => views.sort_by_key(|view| std::cmp::Reverse(view.running_count)),
        "connected" => views.sort_by_key(|view| std::cmp::Reverse(view.connected_at)),
        _ => {}
    }
    let running: u64 = views.iter().map(|view| u64::from(view.running_count)).sum();
    let slots = slots_text(views.iter().map(slots_of).sum());
    let row = |mut view: WorkerView| {
        view.running.truncate(JOBS_SHOWN);
        WorkerRow {
            left_out: (view.running_count as usize).saturating_sub(view.running.len()),
            slots: slots_of(&view),
            view,
        }
    };
    let workers = listing.page_of(views).into_iter().map(row).collect();
    Ok(WorkerListPage {
        may_limit: !shell.read_only && shell.may(Operation::LimitWorker),
        connections: other_connections(dashboard, &listing).await?,
        shell,
        listing,
        workers,
        running,
        slots,
    })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Workers);
    super::send(&req, &load(&dashboard, shell).await?)
}
