//! Handles `/queues/{queue}/limits`, the form for the limits of a queue, of one of its job kinds (`?kind=`)
//! or of its groups (`?groups=`).

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::id::QueueName;
use windlass_protocol::limits::RATE_WINDOW_MS_MAX;
use windlass_protocol::quantity;
use windlass_protocol::requests::ops::ChangeGroupLimits;
use windlass_protocol::requests::{GroupLimits, GroupsView, QueueLimits, Request, StartRate, ops};
use windlass_protocol::time::millis;

use super::{Fields, check_edit, number, redirect_with_notice};
use crate::api::path;
use crate::api::queues::find;
use crate::format::{encode, queue_address};
use crate::layout::{NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, pages};

/// The units for durations in the form, largest first.
const UNITS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];

/// The queue, job kind or group pattern to which the limits apply. The kind or pattern is empty if the user
/// has not entered it yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LimitTarget {
    Queue,
    Kind(String),
    Groups(String),
}

impl LimitTarget {
    /// Creates the target from the `kind` and `groups` values of a URL or form.
    fn of(kind: Option<String>, groups: Option<String>) -> LimitTarget {
        match (kind, groups) {
            (Some(kind), _) => LimitTarget::Kind(kind),
            (None, Some(groups)) => LimitTarget::Groups(groups),
            (None, None) => LimitTarget::Queue,
        }
    }

    /// Reads the target from a form. A name that the page supplied (`is_known`) is used unchanged, while a
    /// typed name is trimmed and checked.
    fn of_fields(fields: &Fields, is_known: bool) -> Result<LimitTarget, Problem> {
        let field = |name| match fields.all(name).next() {
            Some(text) if is_known => Ok(Some(text.to_owned())),
            Some(_) => fields.name(name).map(|text| Some(text.to_owned())),
            None => Ok(None),
        };
        Ok(LimitTarget::of(field("kind")?, field("groups")?))
    }

    /// Whether exactly this kind or group pattern already has its own limits.
    async fn is_set(&self, dashboard: &Dashboard, queue: &QueueName) -> Result<bool, Problem> {
        let view = groups(dashboard, queue).await?;
        Ok(match self {
            LimitTarget::Queue => false,
            LimitTarget::Kind(name) => view.kinds.iter().any(|view| view.kind == *name),
            LimitTarget::Groups(name) => view.has_own(name),
        })
    }

    /// Returns the name and value of the field that identifies this target in forms and URLs.
    pub(crate) fn field(&self) -> Option<(&'static str, &str)> {
        match self {
            LimitTarget::Queue => None,
            LimitTarget::Kind(kind) => Some(("kind", kind)),
            LimitTarget::Groups(groups) => Some(("groups", groups)),
        }
    }

    /// The URL of the form.
    pub(crate) fn address(&self, queue: &QueueName) -> String {
        let form = format!("{}/limits", queue_address(queue));
        match self.field() {
            Some((field, name)) => format!("{form}?{field}={}", encode(name)),
            None => form,
        }
    }

    fn request(self, queue: QueueName, limits: GroupLimits) -> Request {
        let common = QueueLimits { at_once: limits.at_once, rate: limits.rate };
        match self {
            LimitTarget::Queue => ops::ChangeQueueSettings { queue, change: common.into() }.into(),
            LimitTarget::Kind(kind) => Request::from(ops::SetKindLimits { queue, kind, limits: common }),
            LimitTarget::Groups(groups) => ChangeGroupLimits::replacing(queue, groups, limits).into(),
        }
    }

    /// Fetches the target's current limits.
    async fn limits(&self, dashboard: &Dashboard, queue: &QueueName) -> Result<GroupLimits, Problem> {
        let with = |at_once, rate| GroupLimits { at_once, rate, ..GroupLimits::default() };
        match self {
            LimitTarget::Queue => {
                let view = dashboard.call(ops::GetQueueSettings { queue: queue.clone() }).await?.limits;
                Ok(with(view.at_once, view.rate))
            }
            LimitTarget::Kind(name) => {
                let known = groups(dashboard, queue).await?.kinds.into_iter().find(|view| view.kind == *name);
                Ok(known
                    .map_or_else(GroupLimits::default, |view| with(view.limits.at_once, view.limits.rate)))
            }
            LimitTarget::Groups(name) => Ok(groups(dashboard, queue).await?.limits_of(name)),
        }
    }
}

/// The groups and kinds of a queue, with their limits.
pub(crate) async fn groups(dashboard: &Dashboard, queue: &QueueName) -> Result<GroupsView, Problem> {
    Ok(dashboard.call(ops::ListGroups { queue: queue.clone() }).await?)
}

/// Builds the request for the button that removes limits.
pub(super) fn removal(fields: &Fields) -> Result<Request, Problem> {
    Ok(LimitTarget::of_fields(fields, true)?
        .request(QueueName::new(fields.get("queue"))?, GroupLimits::default()))
}

#[derive(Template)]
#[template(path = "limits.html")]
struct LimitsPage {
    shell: PageLayout,
    error: Option<String>,
    queue: QueueName,
    target: LimitTarget,
    /// Whether the name of the kind or groups is already known, so that the form does not ask for it.
    is_named: bool,
    fields: Fields,
}

impl LimitsPage {
    fn title(&self) -> String {
        let lang = self.shell.lang;
        match &self.target {
            LimitTarget::Kind(_) if !self.is_named => lang.t("limits.new_kind").to_owned(),
            LimitTarget::Groups(_) if !self.is_named => lang.t("limits.new_groups").to_owned(),
            target => {
                let name = target.field().map_or(self.queue.as_str(), |(_, name)| name);
                lang.fill("limits.of", &[("name", name)])
            }
        }
    }

    fn queue_link(&self) -> String {
        queue_address(&self.queue)
    }

    fn is_for_groups(&self) -> bool {
        matches!(self.target, LimitTarget::Groups(_))
    }

    /// Returns the lowest allowed concurrency limit. A limit of 0 pauses a kind or group, whereas a queue has
    /// a pause button.
    fn at_once_min(&self) -> u8 {
        u8::from(self.target == LimitTarget::Queue)
    }
}

/// Fills the form's fields from the current limits.
fn fields_of(limits: &GroupLimits) -> Fields {
    let mut fields = Vec::new();
    let mut add = |name: &str, value: Option<String>| {
        fields.extend(value.map(|value| (name.to_owned(), value)));
    };
    let yes = |is: bool| is.then(|| "yes".to_owned());
    add("at_once", limits.at_once.map(|max| max.to_string()));
    if let Some(rate) = limits.rate {
        add("starts", Some(rate.starts.to_string()));
        add("per", Some(typed(rate.per_ms)));
        add("burst", rate.burst.map(|burst| burst.to_string()));
    }
    add("weight", limits.weight.map(|weight| weight.to_string()));
    add("in_order", yes(limits.in_order));
    add("dead_blocks", yes(limits.dead_blocks));
    // Serialising plain data cannot fail.
    add("old_limits", serde_json::to_string(limits).ok());
    Fields(fields)
}

/// Formats a duration as a user would type it, such as `90s`.
fn typed(ms: u64) -> String {
    let unit = UNITS.iter().find(|(_, size)| ms >= *size && ms.is_multiple_of(*size));
    unit.map_or_else(|| format!("{ms}ms"), |(unit, size)| format!("{}{unit}", ms / size))
}

fn read(fields: &Fields) -> Result<GroupLimits, Problem> {
    let per = fields.given("per").map(quantity::duration).transpose();
    let per = per.map_err(|advice| Problem::invalid(format!("invalid period: {advice}")))?;
    let burst = number(fields, "burst", "the number of jobs")?;
    let rate = match (number(fields, "starts", "the number of jobs")?, per) {
        (Some(starts), Some(per)) => {
            if burst.is_some_and(|burst| burst > starts) {
                return Err(Problem::invalid("the burst must not exceed the number of starts"));
            }
            if millis(per) > RATE_WINDOW_MS_MAX {
                return Err(Problem::invalid("the period of a rate must not exceed 30 days"));
            }
            Some(StartRate { starts, per_ms: millis(per), burst })
        }
        (None, None) if burst.is_none() => None,
        _ => return Err(Problem::invalid("a rate needs a number of jobs and a time")),
    };
    if fields.get("dead_blocks") == "yes" && fields.get("in_order") != "yes" {
        return Err(Problem::invalid("only groups that run in order can wait for dead jobs"));
    }
    Ok(GroupLimits {
        at_once: number(fields, "at_once", "the number of jobs")?,
        rate,
        weight: number(fields, "weight", "the weight")?,
        in_order: fields.get("in_order") == "yes",
        dead_blocks: fields.get("dead_blocks") == "yes",
    })
}

async fn load(dashboard: &Dashboard, req: &HttpRequest) -> Result<LimitsPage, Problem> {
    let queue: QueueName = path(req, "queue")?;
    find(dashboard, &queue).await?;
    let target = LimitTarget::of(parameter(req, "kind"), parameter(req, "groups"));
    let is_named = target.field().is_none_or(|(_, name)| !name.is_empty());
    let current = target.limits(dashboard, &queue).await?;
    let fields = fields_of(&if is_named { current } else { GroupLimits::default() });
    let shell = PageLayout::of(dashboard, req, NavItem::Queues);
    Ok(LimitsPage { shell, error: None, queue, target, is_named, fields })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    pages::send(&req, &load(&dashboard, &req).await?)
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let queue: QueueName = path(&req, "queue")?;
    let is_named = fields.get("named") == "yes";
    let target = LimitTarget::of_fields(&fields, is_named)?;
    match save(&dashboard, &queue, &target, &fields, is_named).await {
        Ok(()) => Ok(redirect_with_notice(&queue_address(&queue), "limits_saved", 1)),
        Err(problem) => {
            let shell = PageLayout::of(&dashboard, &req, NavItem::Queues);
            let page = LimitsPage { shell, error: Some(problem.detail), queue, target, is_named, fields };
            pages::send_with(&req, problem.status, &page)
        }
    }
}

async fn save(
    dashboard: &Dashboard,
    queue: &QueueName,
    target: &LimitTarget,
    fields: &Fields,
    is_named: bool,
) -> Result<(), Problem> {
    let limits = read(fields)?;
    // Saving would create a queue again that was deleted while the form was open.
    find(dashboard, queue).await?;
    // If the user typed the name of a kind or group that already has limits, refuse the form. The user has
    // not seen those limits and would overwrite them unknowingly.
    if !is_named && target.is_set(dashboard, queue).await? {
        let name = target.field().map_or("", |(_, name)| name);
        return Err(Problem::invalid(format!("{name} already has limits; change them on the queue's page")));
    }
    let is_shown = is_named || *target == LimitTarget::Queue;
    let shown = serde_json::from_str(fields.get("old_limits")).ok().filter(|_| is_shown);
    let merged = match &shown {
        Some(shown) => {
            let current = target.limits(dashboard, queue).await?;
            let all = [shown, &limits, &current].map(fields_of);
            for name in ["at_once", "starts", "per", "burst", "weight"] {
                check_edit(all.each_ref().map(|fields| fields.get(name)))?;
            }
            with_edits(current, shown, &limits)
        }
        None => limits,
    };
    let LimitTarget::Groups(groups) = target else {
        dashboard.call(target.clone().request(queue.clone(), merged)).await?;
        return Ok(());
    };
    let mut change = ChangeGroupLimits::new(queue.clone(), groups);
    let stands_alone = fields.get("no_inherit") == "yes";
    // The form also shows inherited values, which must not be stored as copies.
    let shown = shown.filter(|_| !stands_alone).unwrap_or_default();
    change.at_once = edited(limits.at_once, shown.at_once);
    change.rate = edited(limits.rate, shown.rate).map(|_| merged.rate);
    change.weight = edited(limits.weight, shown.weight);
    change.in_order = edited(limits.in_order, shown.in_order).map(Some);
    change.dead_blocks = edited(limits.dead_blocks, shown.dead_blocks).map(Some);
    if stands_alone {
        (change.replace, change.inherit, change.in_order) = (true, Some(false), Some(Some(limits.in_order)));
    }
    dashboard.call(change).await?;
    Ok(())
}

fn edited<T: PartialEq + Copy>(sent: T, shown: T) -> Option<T> {
    (sent != shown).then_some(sent)
}

/// Applies the differences between the limits that a form has `shown` and has `sent` to the `current` ones.
fn with_edits(current: GroupLimits, shown: &GroupLimits, sent: &GroupLimits) -> GroupLimits {
    let order = |limits: &GroupLimits| (limits.in_order, limits.dead_blocks);
    let (in_order, dead_blocks) = edited(order(sent), order(shown)).unwrap_or(order(&current));
    let rate = match (sent.rate, shown.rate, current.rate) {
        (Some(sent), Some(shown), Some(current)) => Some(StartRate {
            starts: edited(sent.starts, shown.starts).unwrap_or(current.starts),
            per_ms: edited(sent.per_ms, shown.per_ms).unwrap_or(current.per_ms),
            burst: edited(sent.burst, shown.burst).unwrap_or(current.burst),
        }),
        (sent, shown, current) => edited(sent, shown).unwrap_or(current),
    };
    GroupLimits {
        at_once: edited(sent.at_once, shown.at_once).unwrap_or(current.at_once),
        rate,
        weight: edited(sent.weight, shown.weight).unwrap_or(current.weight),
        in_order,
        dead_blocks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_round_trip_through_the_form() {
        let rate = |per_ms, burst| Some(StartRate { starts: 100, per_ms, burst });
        let all = GroupLimits {
            at_once: Some(0),
            rate: rate(60_000, Some(7)),
            weight: Some(3),
            in_order: true,
            dead_blocks: true,
        };
        let odd = GroupLimits { rate: rate(90_500, None), ..GroupLimits::default() };
        for limits in [GroupLimits::default(), all, odd] {
            assert_eq!(read(&fields_of(&limits)).unwrap(), limits);
        }
        assert_eq!([typed(60_000), typed(90_000), typed(172_800_000)], ["1m", "90s", "2d"]);
        let half = Fields(vec![("starts".to_owned(), "5".to_owned())]);
        assert!(read(&half).is_err(), "a rate without a period must be refused");
    }
}
