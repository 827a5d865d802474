//! Renders `/queues`, which shows the backlog and throughput of each queue, with a button to pause it.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::job::JobState;
use windlass_core::requests::{QueueView, Request};

use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, format};

/// The maximum number of queues on the page. Further queues can be found by name on the jobs page.
const SHOWN_MAX: usize = 500;

/// A row for one queue.
pub(crate) struct QueueRow {
    pub(crate) view: QueueView,
}

impl QueueRow {
    pub(crate) fn name(&self) -> &str {
        self.view.name.as_str()
    }

    pub(crate) fn count(&self, state: JobState) -> u64 {
        self.view.counts.get(&state).copied().unwrap_or(0)
    }

    /// The delete button, whose confirmation contains the number of jobs.
    pub(crate) fn delete(&self, shell: &PageLayout) -> Html {
        let jobs = format::number(self.unfinished() + self.count(JobState::Dead));
        let confirm = Ask::new(shell.lang, "queue_delete", &[("queue", self.name()), ("n", &jobs)]);
        let fields = [("queue", self.name()), ("jobs", &jobs)];
        let (action, text, icon) = ("queue:delete", shell.lang.t("action.delete"), "delete");
        let (slim, class, confirm, back) = (true, "small danger", Some(confirm), "");
        Button { action, fields: &fields, text, icon, slim, class, confirm, back }.html(shell)
    }

    /// The purge button, whose confirmation contains the number of waiting jobs.
    pub(crate) fn purge(&self, shell: &PageLayout) -> Html {
        let jobs = format::number(self.unfinished() - self.count(JobState::Running));
        let confirm = Some(Ask::new(shell.lang, "queue_purge", &[("queue", self.name()), ("n", &jobs)]));
        let fields = [("queue", self.name()), ("jobs", &jobs)];
        let (action, text, icon) = ("queue:purge", shell.lang.t("length.purge"), "delete");
        Button { action, fields: &fields, text, icon, class: "small danger", confirm, ..Button::default() }
            .html(shell)
    }

    /// Returns the number of jobs that have not ended.
    fn unfinished(&self) -> u64 {
        JobState::ALL.into_iter().filter(|state| !state.is_final()).map(|state| self.count(state)).sum()
    }

    pub(crate) fn ready(&self) -> String {
        format::number(self.count(JobState::Ready))
    }

    pub(crate) fn running(&self) -> String {
        format::number(self.count(JobState::Running))
    }

    /// Formats the number of scheduled and retrying jobs.
    pub(crate) fn later(&self) -> String {
        format::number(self.count(JobState::Scheduled) + self.count(JobState::Retrying))
    }

    pub(crate) fn dead(&self) -> String {
        format::number(self.count(JobState::Dead))
    }

    pub(crate) fn has_dead(&self) -> bool {
        self.count(JobState::Dead) > 0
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
    pub(crate) fn page(&self) -> String {
        format::queue_address(&self.view.name)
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

/// Converts queues to rows, keeping their order by name.
pub(crate) fn rows(queues: Vec<QueueView>) -> Vec<QueueRow> {
    queues.into_iter().map(|view| QueueRow { view }).collect()
}

/// The busiest queues, sorted by name.
pub(crate) fn busiest(mut rows: Vec<QueueRow>, max: usize) -> Vec<QueueRow> {
    if rows.len() > max {
        rows.sort_by_key(|row| std::cmp::Reverse((row.unfinished(), row.view.enqueued_total)));
        rows.truncate(max);
        rows.sort_by(|a, b| a.view.name.cmp(&b.view.name));
    }
    rows
}

#[derive(Template)]
#[template(path = "queues.html", blocks = ["list"])]
pub(crate) struct Page {
    shell: PageLayout,
    queues: Vec<QueueRow>,
    total: usize,
}

super::fragments!(Page: "queues" as_list);

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<Page, Problem> {
    let queues = rows(dashboard.ask(Request::ListQueues).await?);
    let total = queues.len();
    Ok(Page { shell, queues: busiest(queues, SHOWN_MAX), total })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Queues);
    super::send(&req, &load(&dashboard, shell).await?)
}
