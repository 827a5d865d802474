//! Handles `/schedules/new`, the form for creating a schedule or changing one (`?from=name`).

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JobSpec, Payload, SHELL_KIND};
use windlass_protocol::quantity;
use windlass_protocol::requests::body::read_when;
use windlass_protocol::requests::json::syntax;
use windlass_protocol::requests::{ScheduleView, ops};
use windlass_protocol::schedule::{CATCH_UP_DEFAULT, CatchUp, ScheduleOptions, ScheduleSpec, When};
use windlass_protocol::time::{Timestamp, millis};

use super::{Fields, check_edit, number, plain, redirect_with_notice};
use crate::format::now;
use crate::layout::{NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, pages};

#[derive(Template)]
#[template(path = "schedule_new.html")]
struct NewSchedulePage {
    shell: PageLayout,
    error: Option<String>,
    is_change: bool,
    fields: Fields,
}

/// The form's fields for a schedule.
fn fields_of(view: &ScheduleView) -> Fields {
    let spec = &view.spec;
    let when = match &spec.when {
        When::Cron(cron) => ("cron", cron.clone()),
        When::EveryMs(ms) => ("every_s", (ms / 1_000).to_string()),
    };
    let attempts = spec.job.options.as_ref().and_then(|options| options.max_attempts);
    let options = spec.options;
    let time = |at: Option<Timestamp>| at.map(Timestamp::to_rfc3339).unwrap_or_default();
    let spread =
        if options.spread_ms == 0 { String::new() } else { quantity::duration_text(options.spread_ms) };
    Fields::of([
        when,
        ("name", spec.name.clone()),
        ("zone", spec.zone.clone()),
        ("catch_up", spec.catch_up_name().to_owned()),
        ("catch_up_max", options.catch_up_max.map(|max| max.to_string()).unwrap_or_default()),
        ("overlap", options.overlap_name().to_owned()),
        ("spread", spread),
        ("workflow", if options.workflow { "yes" } else { "" }.to_owned()),
        ("schedule_from", time(options.from)),
        ("schedule_until", time(options.until)),
        ("queue", spec.queue.as_str().to_owned()),
        ("kind", spec.job.kind.clone()),
        ("payload", String::from_utf8_lossy(&spec.job.payload.data).into_owned()),
        ("max_attempts", attempts.map_or(String::new(), |n| n.to_string())),
    ])
}

/// The fields that can be edited. Those in one list belong together.
const EDITABLE: [&[&str]; 11] = [
    &["cron", "every_s"],
    &["zone"],
    &["catch_up", "catch_up_max"],
    &["overlap"],
    &["spread"],
    &["schedule_from"],
    &["schedule_until"],
    &["queue"],
    &["kind"],
    &["payload"],
    &["max_attempts"],
];

/// A digest stands for the initial value, because a payload can be too large to send twice.
fn digest(fields: &Fields, names: &[&str]) -> String {
    let values = names.iter().map(|name| plain(fields.get(name)));
    let hash = values.fold(Sha256::new(), |hash, value| hash.chain_update(Sha256::digest(value)));
    URL_SAFE_NO_PAD.encode(hash.finalize())
}

fn with_digests(mut fields: Fields) -> Fields {
    let digests = EDITABLE.map(|names| (format!("old_{}", names[0]), digest(&fields, names)));
    fields.0.extend(digests);
    fields
}

/// Gives the fields that were not edited their present values, so that saving does not undo other changes.
fn with_present_values(sent: &Fields, present: &Fields) -> Fields {
    let is_unedited = |names: &&[&str]| sent.get(&format!("old_{}", names[0])) == digest(sent, names);
    let unedited = EDITABLE.into_iter().filter(is_unedited).flatten();
    Fields(
        unedited
            .map(|name| ((*name).to_owned(), present.get(name).to_owned()))
            .chain(sent.0.iter().cloned())
            .collect(),
    )
}

fn check_edits(sent: &Fields, present: &Fields) -> Result<(), Problem> {
    EDITABLE.into_iter().try_for_each(|names| match sent.given(&format!("old_{}", names[0])) {
        Some(shown) => check_edit([shown, &digest(sent, names), &digest(present, names)]),
        None => Ok(()),
    })
}

async fn find(dashboard: &Dashboard, name: &str) -> Result<ScheduleView, Problem> {
    Ok(dashboard.call(ops::GetSchedule { name: name.to_owned() }).await?)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
    let from = parameter(&req, "from");
    let fields = match &from {
        Some(name) => with_digests(fields_of(&find(&dashboard, name).await?)),
        None => Fields::of([("zone", "UTC"), ("queue", "default"), ("payload", "{}")]),
    };
    pages::send(&req, &NewSchedulePage { shell, error: None, is_change: from.is_some(), fields })
}

/// Reads the payload from the form. An unchanged payload keeps its exact bytes, even if it is binary. A
/// changed payload keeps its content type.
fn read_payload(fields: &Fields, before: Option<&Payload>) -> Result<Payload, Problem> {
    let text = fields.given("payload").unwrap_or("null");
    match before {
        Some(before) if plain(text) == plain(&String::from_utf8_lossy(&before.data)) => Ok(before.clone()),
        Some(before) if !before.is_json() => {
            Ok(Payload { content_type: before.content_type.clone(), data: text.to_owned().into() })
        }
        _ => {
            serde_json::from_str::<&serde_json::value::RawValue>(text)
                .map_err(|e| Problem::invalid(format!("the payload is not JSON: {}", syntax(text, &e))))?;
            Ok(Payload::json(text.to_owned()))
        }
    }
}

/// Reads the further options into `options`. The form has a field for each of them.
fn read_options(fields: &Fields, mut options: ScheduleOptions) -> Result<ScheduleOptions, Problem> {
    let invalid = |what: &str, advice: String| Problem::invalid(format!("{what} is invalid; {advice}"));
    let time = |name: &str, what: &str| {
        fields.given(name).map(quantity::instant).transpose().map_err(|advice| invalid(what, advice))
    };
    let max = number(fields, "catch_up_max", "the number of missed times")?.unwrap_or(CATCH_UP_DEFAULT);
    options.catch_up_max = (fields.get("catch_up") == "all").then_some(max);
    options.set_overlap(fields.given("overlap").unwrap_or("allow")).map_err(Problem::invalid)?;
    let spread = fields.given("spread").map(quantity::duration).transpose();
    options.spread_ms = spread.map_err(|advice| invalid("the spread", advice))?.map_or(0, millis);
    (options.from, options.until) = (time("schedule_from", "the start")?, time("schedule_until", "the end")?);
    Ok(options)
}

/// The schedule from the form. Options of the job that the form does not show are taken from `before`.
fn read(fields: &Fields, queue: QueueName, before: Option<&ScheduleView>) -> Result<ScheduleSpec, Problem> {
    let every_ms = number::<u64>(fields, "every_s", "the interval")?.map(|seconds| match before {
        // The form shows whole seconds, so keep the exact interval if the user has not changed it.
        Some(ScheduleView { spec: ScheduleSpec { when: When::EveryMs(ms), .. }, .. })
            if ms / 1_000 == seconds =>
        {
            *ms
        }
        _ => seconds.saturating_mul(1_000),
    });
    let when = match (fields.given("cron"), every_ms) {
        (Some(_), Some(_)) | (None, None) => {
            return Err(Problem::invalid("a schedule needs either a cron expression or an interval"));
        }
        (cron, every_ms) => read_when(cron.map(str::to_owned), every_ms)?,
    };
    let payload = read_payload(fields, before.map(|view| &view.spec.job.payload))?;
    let kind = fields.name("kind")?.to_owned();
    let mut job = match before {
        Some(view) => JobSpec { kind, payload, ..view.spec.job.clone() },
        None => JobSpec::new(kind, payload),
    };
    if before.is_none() && job.kind == SHELL_KIND {
        job.meta_mut().live_log = true;
    }
    let max_attempts = number(fields, "max_attempts", "the number of attempts")?;
    if max_attempts.is_some() || job.options.is_some() {
        job.options_mut().max_attempts = max_attempts;
    }
    job.validate(now())?;
    let name = fields.given("name").ok_or_else(|| Problem::invalid("a schedule needs a name"))?;
    Ok(ScheduleSpec {
        name: name.to_owned(),
        when,
        zone: fields.given("zone").unwrap_or("UTC").to_owned(),
        catch_up: if fields.get("catch_up") == "skip" { CatchUp::Skip } else { CatchUp::Latest },
        queue,
        job,
        options: read_options(fields, before.map(|view| view.spec.options).unwrap_or_default())?,
    })
}

/// Converts a "not found" error to `None`, for a schedule that was deleted while the form was open.
fn none_if_not_found<T>(found: Result<T, Problem>) -> Result<Option<T>, Problem> {
    match found {
        Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
        found => found.map(Some),
    }
}

async fn save(dashboard: &Dashboard, fields: &Fields, is_change: bool) -> Result<(), Problem> {
    let name = if is_change { Some(fields.get("name")) } else { fields.given("name") };
    let before = match name {
        Some(name) => none_if_not_found(find(dashboard, name).await)?,
        None => None,
    };
    match &before {
        Some(view) if is_change => check_edits(fields, &fields_of(view))?,
        Some(_) => {
            return Err(Problem::conflict(
                "a schedule with this name already exists; edit it, or choose another name",
            ));
        }
        None if is_change => {
            let name = fields.get("name");
            return Err(Problem::conflict(format!("schedule {name} was deleted while this form was open")));
        }
        None => {}
    }
    let merged = before.as_ref().map(|view| with_present_values(fields, &fields_of(view)));
    let fields = merged.as_ref().unwrap_or(fields);
    let queue = match &before {
        Some(view) if view.spec.queue.as_str() == fields.get("queue") => view.spec.queue.clone(),
        _ => super::typed_queue(dashboard, fields.get("queue")).await?.unwrap_or_default(),
    };
    dashboard.call(ops::PutSchedule { spec: read(fields, queue, before.as_ref())? }).await?;
    Ok(())
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let is_change = fields.get("change") == "yes";
    match save(&dashboard, &fields, is_change).await {
        Ok(()) => Ok(redirect_with_notice("/schedules", "schedule_saved", 1)),
        Err(problem) => {
            let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
            let page = NewSchedulePage { shell, error: Some(problem.detail), is_change, fields };
            pages::send_with(&req, problem.status, &page)
        }
    }
}

#[cfg(test)]
mod tests {
    use windlass_protocol::requests::{ApiError, ErrorCode};

    use super::*;

    #[test]
    fn field_that_was_not_edited_gets_its_present_value() {
        let mut sent = with_digests(Fields::of([("cron", "0 3 * * *"), ("payload", "1")]));
        sent.0[0].1 = "0 4 * * *".to_owned();
        let merged = with_present_values(&sent, &Fields::of([("every_s", "60"), ("payload", "2")]));
        assert_eq!(["cron", "every_s", "payload"].map(|name| merged.get(name)), ["0 4 * * *", "", "2"]);
    }

    #[test]
    fn payload_that_only_the_browser_has_changed_keeps_its_bytes() {
        let before =
            Payload { content_type: "application/octet-stream".to_owned(), data: b"a\0b\rc\xff"[..].into() };
        let sent = Fields::of([("payload", "a\u{fffd}b\r\nc\u{fffd}")]);
        assert_eq!(read_payload(&sent, Some(&before)), Ok(before));
    }

    #[test]
    fn schedule_form_treats_only_a_not_found_error_as_a_deleted_schedule() {
        let found = |code| none_if_not_found::<()>(Err(ApiError::new(code, "").into()));
        assert_eq!(found(ErrorCode::NotFound), Ok(None));
        assert!(found(ErrorCode::Busy).is_err());
    }
}
