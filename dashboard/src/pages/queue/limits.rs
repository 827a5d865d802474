//! Builds the table rows for limits and groups on a queue's page.

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{GroupLimits, GroupView, GroupsView, QueueLimits, QueueLimitsView};
use windlass_protocol::time::Timestamp;

use crate::format::{duration, encode, job_address, number};
use crate::forms::queue_limits::LimitTarget;
use crate::i18n::Lang;
use crate::layout::PageLayout;
use crate::ui::{self, Ask, Button, Html};

/// Builds the table row for the limits of one queue, job kind or group pattern.
struct LimitRowBuilder<'a> {
    shell: &'a PageLayout,
    queue: &'a QueueName,
    target: LimitTarget,
}

/// The limits of the queue, of a kind or of groups.
pub(crate) struct LimitRow {
    pub(crate) id: String,
    pub(crate) name: Html,
    /// The label that says whether `name` is a kind or a group. It is empty for the queue.
    pub(crate) of: &'static str,
    pub(crate) rules: Html,
    /// The number of running jobs, followed by the limit if there is one, as in `3 / 10`.
    pub(crate) running: String,
    pub(crate) edit: String,
    pub(crate) remove: Html,
}

/// A group with jobs.
pub(crate) struct GroupRow {
    pub(crate) view: GroupView,
    /// The URL of the list of the group's jobs.
    pub(crate) jobs: String,
    /// The reason why the group's ready jobs are not starting, or empty if there is none.
    pub(crate) why: Html,
    pub(crate) rules: String,
    pub(crate) edit: String,
}

/// Returns up to `max` rows for the queue, kinds and groups that have limits. The first row is always for the
/// queue itself.
pub(super) fn limit_rows(
    shell: &PageLayout,
    queue: &QueueName,
    own: &QueueLimitsView,
    groups: &GroupsView,
    max: usize,
) -> Vec<LimitRow> {
    let row = |target, limits: &GroupLimits, running, next| {
        LimitRowBuilder { shell, queue, target }.row(limits, running, next)
    };
    let with = |QueueLimits { at_once, rate }| GroupLimits { at_once, rate, ..GroupLimits::default() };
    let set = QueueLimits { at_once: own.at_once, rate: own.rate };
    let whole = row(LimitTarget::Queue, &with(set), Some(own.running), own.next_start_at);
    let kinds = groups.kinds.iter().map(|view| {
        let target = LimitTarget::Kind(view.kind.clone());
        row(target, &with(view.limits), Some(view.running), view.next_start_at)
    });
    // The limits of a group pattern apply to each matching group separately, so its row shows no usage. Each
    // group's own row does.
    let patterns =
        groups.limits.iter().map(|set| row(LimitTarget::Groups(set.groups.clone()), &set.limits, None, None));
    std::iter::once(whole).chain(kinds).chain(patterns).take(max).collect()
}

impl LimitRowBuilder<'_> {
    fn row(self, limits: &GroupLimits, running: Option<u32>, next: Option<Timestamp>) -> LimitRow {
        let lang = self.shell.lang;
        let (id, name, of) = match &self.target {
            LimitTarget::Queue => ("l-queue".to_owned(), Html(lang.t("limits.whole").to_owned()), ""),
            LimitTarget::Kind(kind) => {
                (format!("l-kind-{}", encode(kind)), ui::name(kind), lang.t("jobs.kind"))
            }
            LimitTarget::Groups(groups) => {
                (format!("l-groups-{}", encode(groups)), ui::name(groups), lang.t("limits.group"))
            }
        };
        let mut rules = ui::esc(&rules(lang, limits));
        if let Some(at) = next {
            rules = format!("{rules} · {}", next_start(lang, at).0);
        }
        let running = running.map_or(String::new(), |running| match limits.at_once {
            Some(max) => format!("{} / {}", number(running.into()), number(max.into())),
            None => number(running.into()),
        });
        let remove = if limits.is_empty() { Html(String::new()) } else { self.remove() };
        LimitRow { id, name, of, rules: Html(rules), running, edit: self.target.address(self.queue), remove }
    }

    /// The button that removes the limits.
    fn remove(&self) -> Html {
        let (lang, queue) = (self.shell.lang, self.queue.as_str());
        let field = self.target.field();
        let name = field.map_or(queue, |(_, name)| name);
        let mut fields = vec![("queue", queue), ("name", name)];
        fields.extend(field);
        let confirm = Some(Ask::new(lang, "limits_remove", &[("name", name)]));
        let (action, text, icon) = ("limits:remove", lang.t("limits.remove"), "delete");
        Button { action, fields: &fields, text, icon, slim: true, class: "small danger", confirm, back: "" }
            .html(self.shell)
    }
}

/// Describes the limits in words.
fn rules(lang: Lang, limits: &GroupLimits) -> String {
    let at_once = limits.at_once.map(|max| match max {
        0 => lang.t("queues.paused").to_owned(),
        max => lang.fill("limits.at_once", &[("n", &number(max.into()))]),
    });
    let rate = limits.rate.map(|rate| {
        let (starts, per) = (number(rate.starts.into()), duration(lang, rate.per_ms));
        lang.fill("limits.rate", &[("starts", &starts), ("per", &per)])
    });
    let weight = limits.weight.map(|weight| lang.fill("limits.weight", &[("n", &number(weight.into()))]));
    let in_order = limits.in_order.then(|| lang.t("limits.in_order").to_owned());
    let dead_blocks = limits.dead_blocks.then(|| lang.t("limits.dead_blocks").to_owned());
    let parts: Vec<String> = [at_once, rate, weight, in_order, dead_blocks].into_iter().flatten().collect();
    if parts.is_empty() { lang.t("limits.none").to_owned() } else { parts.join(" · ") }
}

fn next_start(lang: Lang, at: Timestamp) -> Html {
    Html(lang.t("limits.next").replace("{time}", &ui::ago(at).0))
}

/// Returns a row for each group that has jobs.
pub(super) fn group_rows(shell: &PageLayout, queue: &QueueName, groups: Vec<GroupView>) -> Vec<GroupRow> {
    let row = |view: GroupView| {
        let lang = shell.lang;
        let filter = format!("group:{}", windlass_protocol::filter::quote(&view.group));
        GroupRow {
            jobs: format!("/jobs?queue={}&filter={}", encode(queue.as_str()), encode(&filter)),
            why: why(lang, queue, &view, shell.now),
            rules: if view.limits.is_empty() { String::new() } else { rules(lang, &view.limits) },
            edit: LimitTarget::Groups(view.group.clone()).address(queue),
            view,
        }
    };
    groups.into_iter().map(row).collect()
}

fn why(lang: Lang, queue: &QueueName, group: &GroupView, now: Timestamp) -> Html {
    let at = |key: &str, at: Timestamp| lang.t(key).replace("{time}", &ui::ago(at).0);
    if let Some(id) = group.blocked_by {
        let job = job_address(queue, &id);
        return ui::label(
            "dead",
            &format!("<a class=\"quiet\" href=\"{job}\">{}</a>", lang.t("limits.blocked")),
        );
    }
    if let Some(until) = group.throttled_until {
        return ui::label("retrying", &at("limits.throttled", until));
    }
    let max = group.limits.limits().at_once;
    match group.next_start_at {
        _ if group.ready == 0 => Html(String::new()),
        _ if max == Some(0) => ui::label("held", lang.t("queues.paused")),
        // Without a rate limit, an ordered group can only be waiting for a retry of its first job.
        Some(next) if group.limits.in_order && group.limits.rate.is_none() => {
            match next.since_ms(now) > windlass_protocol::limits::DELAY_MS_MAX / 2 {
                true => Html(lang.t("limits.suspended").to_owned()),
                false => Html(at("limits.retried", next)),
            }
        }
        Some(next) => next_start(lang, next),
        None if max.is_some_and(|max| group.running >= max) => Html(lang.t("limits.full").to_owned()),
        None => Html(String::new()),
    }
}
