//! Renders `/schedules`, which lists the schedules with their next and last firings.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::requests::ops::ListLastRuns;
use windlass_protocol::requests::{ScheduleView, ops};
use windlass_protocol::schedule::{Overlap, ScheduleRun, When};
use windlass_protocol::time::Timestamp;

use super::parts::listing::Listing;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, format, ui};

/// The number of upcoming firings shown for each schedule.
const NEXT_SHOWN: usize = 5;

/// A row for one schedule.
pub(super) struct ScheduleRow {
    pub(super) view: ScheduleView,
    pub(super) last_runs: Vec<ScheduleRun>,
}

impl ScheduleRow {
    pub(super) fn name(&self) -> &str {
        &self.view.spec.name
    }

    pub(super) fn cron(&self) -> Option<&str> {
        match &self.view.spec.when {
            When::Cron(cron) => Some(cron),
            When::EveryMs(_) => None,
        }
    }

    pub(super) fn every(&self, shell: &PageLayout) -> String {
        match self.view.spec.when {
            When::EveryMs(ms) => {
                shell.lang.fill("schedules.every", &[("wait", &format::duration(shell.lang, ms))])
            }
            When::Cron(_) => String::new(),
        }
    }

    fn edit_link(&self) -> String {
        format!("/schedules/new?from={}", encode(self.name()))
    }

    pub(super) fn firings_link(&self) -> String {
        format::schedule_address(self.name())
    }

    /// Returns the error that prevents the schedule from firing.
    pub(super) fn error(&self) -> Option<&str> {
        self.view.error.as_deref()
    }

    /// Returns the names and values of the options that differ from their defaults.
    pub(super) fn options(&self, shell: &PageLayout) -> Vec<(&'static str, Html)> {
        let (lang, spec) = (shell.lang, &self.view.spec);
        let (options, text) = (spec.options, |text: &str| Html(ui::esc(text)));
        let catch_up = match options.catch_up_max {
            Some(max) => Some(text(&lang.fill("schedules.catch_up_all", &[("n", &max.to_string())]))),
            None => (spec.catch_up_name() == "skip").then(|| text(lang.t("form.catch_up_skip"))),
        };
        let overlap = (options.overlap != Overlap::Allow)
            .then(|| text(lang.t(&format!("form.overlap_{}", options.overlap_name()))));
        let delay = (options.spread_ms > 0).then(|| text(&format::duration(lang, spec.spread_delay_ms())));
        let all = [
            (lang.t("schedules.missed"), catch_up),
            (lang.t("schedules.overlap"), overlap),
            (lang.t("schedules.delay"), delay),
            (lang.t("schedules.from"), options.from.map(ui::exact)),
            (lang.t("schedules.until"), options.until.map(ui::exact)),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    pub(super) fn queue_link(&self) -> String {
        format!("/jobs?queue={}", encode(self.view.spec.queue.as_str()))
    }

    pub(super) fn next(&self) -> impl Iterator<Item = &Timestamp> {
        self.view.next.iter().take(NEXT_SHOWN)
    }

    /// Returns the time zone of the upcoming firings, or an empty string for an interval schedule.
    pub(super) fn zone(&self) -> &str {
        if self.cron().is_some() { &self.view.spec.zone } else { "" }
    }

    /// Returns the command of a shell schedule.
    pub(super) fn command(&self) -> Option<String> {
        super::parts::command::of(&self.view.spec.job.kind, &self.view.spec.job.payload)
    }

    fn menu(&self, shell: &PageLayout) -> Html {
        ui::menu(shell, &encode(self.name()), &self.actions(shell, "small"))
    }

    /// Returns the buttons for the actions on the schedule, with this class.
    pub(super) fn actions(&self, shell: &PageLayout, class: &str) -> [Html; 4] {
        let lang = shell.lang;
        let (switch, word, icon) = if self.view.paused {
            ("schedule:resume", lang.t("action.resume"), "resume")
        } else {
            ("schedule:pause", lang.t("action.pause"), "pause")
        };
        let fields = [("name", self.name())];
        let button = |action, text, icon| {
            Button { action, fields: &fields, text, icon, class, ..Button::default() }.html(shell)
        };
        let trigger = button("schedule:trigger", lang.t("action.trigger"), "trigger");
        let edit = Html(format!(
            "<a class=\"button {class}\" href=\"{}\">{}<span>{}</span></a>",
            self.edit_link(),
            ui::icon("edit"),
            lang.t("action.edit")
        ));
        [trigger, button(switch, word, icon), edit, self.delete(shell, class)]
    }

    fn delete(&self, shell: &PageLayout, class: &str) -> Html {
        let fields = [("name", self.name())];
        let (action, text, icon) = ("schedule:delete", shell.lang.t("action.delete"), "delete");
        let confirm = Some(Ask::new(shell.lang, "schedule_delete", &fields));
        // The page of a deleted schedule no longer exists.
        let back = if shell.here.starts_with("/schedules/") { "/schedules" } else { "" };
        let (slim, class) = (false, &*format!("{class} danger"));
        Button { action, fields: &fields, text, icon, slim, class, confirm, back }.html(shell)
    }
}

#[derive(Template)]
#[template(path = "schedules.html", blocks = ["list"])]
pub(crate) struct ScheduleListPage {
    shell: PageLayout,
    schedules: Vec<ScheduleRow>,
    listing: Listing,
}

super::fragments!(ScheduleListPage: "schedules" as_list);

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<ScheduleListPage, Problem> {
    let mut listing = Listing::of(&shell, &["name", "next", "last"])?;
    let mut views = dashboard.call(ops::ListSchedules).await?;
    views.retain(|view| {
        let command =
            super::parts::command::of(&view.spec.job.kind, &view.spec.job.payload).unwrap_or_default();
        listing.matches([view.spec.name.as_str(), &view.spec.job.kind, view.spec.queue.as_str(), &command])
    });
    match listing.sort {
        "next" => views
            .sort_by_key(|view| view.next.first().filter(|_| !view.paused).map_or(Timestamp::MAX, |at| *at)),
        "last" => views.sort_by_key(|view| std::cmp::Reverse(view.last_fired)),
        _ => {}
    }
    let runs = dashboard.call(ListLastRuns).await?;
    let schedules = listing
        .page_of(views)
        .into_iter()
        .map(|view| ScheduleRow {
            last_runs: runs.most_relevant(&view.spec.name).into_iter().cloned().collect(),
            view,
        })
        .collect();
    Ok(ScheduleListPage { shell, schedules, listing })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
    super::send(&req, &load(&dashboard, shell).await?)
}
