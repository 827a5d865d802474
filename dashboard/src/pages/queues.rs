//! Renders `/queues`, which shows the backlog and throughput of each queue, with a menu to pause it.

use std::cmp::Reverse;
use std::collections::HashSet;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{QueueView, SeriesView, Usage, ops};

use super::parts::listing::Listing;
use super::parts::range;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, chart, format, ui};

/// Shorter waits do not affect the order of the queues, which would otherwise change every second.
const NOTABLE_WAIT_MS: u64 = 5_000;

/// A row for one queue.
pub(crate) struct QueueRow {
    pub(crate) view: QueueView,
    /// The sparkline of the throughput; may be empty.
    pub(crate) spark: Html,
}

impl QueueRow {
    pub(crate) fn name(&self) -> &str {
        self.view.name.as_str()
    }

    pub(crate) fn count(&self, state: JobState) -> u64 {
        self.view.counts.get(&state).copied().unwrap_or(0)
    }

    /// Renders the button that deletes the queue. `back` is the page to show afterwards, if it is another
    /// one.
    pub(crate) fn delete(&self, shell: &PageLayout, back: &str) -> Html {
        let confirm = Ask::new(shell.lang, "queue_delete", &[("queue", self.name())]);
        let fields = [("queue", self.name())];
        let (action, text, icon) = ("queue:delete", shell.lang.t("action.delete"), "delete");
        let (slim, class, confirm) = (false, "small danger", Some(confirm));
        Button { action, fields: &fields, text, icon, slim, class, confirm, back }.html(shell)
    }

    pub(crate) fn purge(&self, shell: &PageLayout) -> Html {
        let confirm = Some(Ask::new(shell.lang, "queue_purge", &[("queue", self.name())]));
        let fields = [("queue", self.name())];
        let (action, text, icon) = ("queue:purge", shell.lang.t("length.purge"), "delete");
        Button { action, fields: &fields, text, icon, class: "small danger", confirm, ..Button::default() }
            .html(shell)
    }

    pub(crate) fn ready(&self) -> Html {
        ui::count(self.count(JobState::Ready))
    }

    pub(crate) fn running(&self) -> Html {
        ui::count(self.count(JobState::Running))
    }

    /// Renders the number of scheduled and retrying jobs.
    pub(crate) fn later(&self) -> Html {
        ui::count(self.count(JobState::Scheduled) + self.count(JobState::Retrying))
    }

    pub(crate) fn dead(&self) -> Html {
        ui::count(self.count(JobState::Dead))
    }

    pub(crate) fn has_dead(&self) -> bool {
        self.count(JobState::Dead) > 0
    }

    pub(crate) fn has_notable_wait(&self) -> bool {
        self.view.oldest_wait_ms >= NOTABLE_WAIT_MS
    }

    fn menu(&self, shell: &PageLayout) -> Html {
        ui::menu(shell, &encode(self.name()), &[self.switch(shell), self.delete(shell, "")])
    }

    pub(crate) fn oldest(&self, shell: &PageLayout) -> String {
        if self.view.oldest_wait_ms == 0 {
            "–".to_owned()
        } else {
            format::duration(shell.lang, self.view.oldest_wait_ms)
        }
    }

    /// Whether jobs wait although the queue is not paused, because no worker serves it.
    pub(crate) fn is_stuck(&self) -> bool {
        self.view.workers == 0 && !self.view.paused && self.count(JobState::Ready) > 0
    }

    /// Returns the URL of the queue's page.
    pub(crate) fn page(&self, shell: &PageLayout) -> String {
        range::carried(shell, &format::queue_address(&self.view.name))
    }

    /// Returns the URL of the queue's jobs in this state, or of all its jobs if `state` is empty.
    pub(crate) fn jobs(&self, state: &str) -> String {
        let queue = encode(self.name());
        if state.is_empty() {
            format!("/jobs?queue={queue}")
        } else {
            format!("/jobs?queue={queue}&state={state}")
        }
    }

    /// Renders the button that pauses or resumes the queue.
    pub(crate) fn switch(&self, shell: &PageLayout) -> Html {
        let (action, text, icon) = if self.view.paused {
            ("queue:resume", shell.lang.t("action.resume"), "resume")
        } else {
            ("queue:pause", shell.lang.t("action.pause"), "pause")
        };
        let fields = [("queue", self.name())];
        Button { action, fields: &fields, text, icon, class: "small", ..Button::default() }.html(shell)
    }
}

/// Converts queues to rows, with their sparklines from `series`.
pub(super) fn rows(queues: Vec<QueueView>, series: &SeriesView) -> Vec<QueueRow> {
    let row = |view: QueueView| {
        let trend = series.queues.iter().find(|trend| trend.queue == view.name);
        let spark = trend.map(|trend| chart::bars(&[("done", &trend.succeeded), ("failed", &trend.failed)]));
        QueueRow { view, spark: spark.unwrap_or(Html(String::new())) }
    };
    queues.into_iter().map(row).collect()
}

/// Returns the key that puts the queues with the longest waits first, and then those with the most dead jobs.
pub(super) fn urgency(queue: &QueueView) -> (u64, u64) {
    let wait = Some(queue.oldest_wait_ms).filter(|ms| *ms >= NOTABLE_WAIT_MS);
    (wait.unwrap_or(0), queue.counts.get(&JobState::Dead).copied().unwrap_or(0))
}

/// Removes the temporary queues from `queues`, and returns them.
pub(super) fn take_temporary(dashboard: &Dashboard, queues: &mut Vec<QueueView>) -> Vec<QueueView> {
    let temporary: HashSet<_> = dashboard.inner.backend.temporary_queues().into_iter().collect();
    queues.extract_if(.., |queue| temporary.contains(&queue.name)).collect()
}

#[derive(Template)]
#[template(path = "queues.html", blocks = ["list"])]
pub(crate) struct QueueListPage {
    shell: PageLayout,
    listing: Listing,
    queues: Vec<QueueRow>,
    /// The number of temporary queues that are folded into one row.
    temporary: u64,
    usage: Usage,
}

super::fragments!(QueueListPage: "queues" as_list);

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<QueueListPage, Problem> {
    let mut listing = Listing::of(&shell, &["wait", "name", "ready", "running", "dead", "done", "size"])?;
    let (mut all, series) =
        tokio::try_join!(dashboard.call(ops::ListQueues), dashboard.call(ops::GetSeries::default()))?;
    all.retain(|queue| listing.matches([queue.name.as_str()]));
    let shows_temporary = !listing.search.is_empty() || shell.parameter("temporary").is_some();
    let temporary = if shows_temporary { 0 } else { take_temporary(dashboard, &mut all).len() as u64 };
    let usage = dashboard.call(ops::GetUsage).await?;
    let count = |queue: &QueueView, state| (queue.counts.get(&state).copied().unwrap_or(0), 0);
    // The queues are already sorted by name, and the sort is stable.
    all.sort_by_cached_key(|queue| {
        Reverse(match listing.sort {
            "wait" => urgency(queue),
            "ready" => count(queue, JobState::Ready),
            "running" => count(queue, JobState::Running),
            "dead" => count(queue, JobState::Dead),
            "done" => (format::whole(queue.done_rate * 100.0), 0),
            "size" => (usage.of_queue(&queue.name), 0),
            _ => (0, 0),
        })
    });
    Ok(QueueListPage { queues: rows(listing.page_of(all), &series), listing, temporary, usage, shell })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Queues);
    super::send(&req, &load(&dashboard, shell).await?)
}
