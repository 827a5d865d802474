//! Tests a queue's page with its limits and groups, the forms that change them, and the exchanges page.

use actix_web::http::StatusCode;
use windlass_core::job::JobState;
use windlass_core::requests::ops::ChangeGroupLimits;
use windlass_core::requests::{GroupLimits, QueueLimits, Request, SettingsChange, StartRate, ops};
use windlass_dashboard::Options;

use crate::app;
use crate::fake::{Fake, queue};

/// The text of the row with this id, without markup.
fn row(page: &str, id: &str) -> String {
    let start = page.find(&format!("<tr id=\"{id}\"")).unwrap_or_else(|| panic!("no row {id}: {page}"));
    let row = page[start..].split("</tr>").next().unwrap_or_default();
    row.split('<').filter_map(|part| part.split_once('>')).map(|(_, text)| text).collect()
}

#[actix_rt::test]
async fn queue_page_shows_ttl_length_limit_and_dead_letter_target() {
    let page = app(Fake::busy(), Options::default()).await.page("/queues/images").await.text;
    for (name, value) in [
        ("Message TTL", "1 min"),
        ("Length limit", "5,000"),
        ("At the limit", "reject-publish"),
        ("Dead-letter exchange", "the default exchange"),
        ("Dead-letter routing key", "&#60;failed&#62;"),
    ] {
        assert!(page.contains(&format!("<dt>{name}</dt><dd><bdi>{value}</bdi>")), "{name}: {page}");
    }
    assert!(!page.contains("<dt>Size limit</dt>"));
}

#[actix_rt::test]
async fn queue_page_shows_running_jobs_and_why_groups_are_waiting() {
    let app = app(Fake::busy(), Options::default()).await;
    assert!(app.page("/queues").await.text.contains("href=\"/queues/+base64/bWFpbC5ldS9oaWdo\""));
    let own = app.page("/queues/+base64/bWFpbC5ldS9oaWdo").await.text;
    assert!(own.contains("/queues/+base64/bWFpbC5ldS9oaWdo?lang=") && !own.contains("/queues/mail"));
    let page = app.page("/queues/images").await.text;
    assert_eq!(
        page.matches("<td class=\"queue\"><bdi>mailer-1</bdi>").count(),
        4,
        "each job with its worker"
    );
    assert!(row(&page, "l-queue").contains("5 at once · 100 starts in 1 min · next start"), "{page}");
    assert!(row(&page, "l-queue").contains("4 / 5"));
    assert!(row(&page, "l-kind-send_email").contains("Kind send_email3 at once1 / 3"));
    assert!(row(&page, "l-groups-gold%2F%2A").contains("50 at once · weight 3"));
    for (group, why) in [
        ("acme", "all its slots are taken"),
        ("gold%2Fglobex", "Throttled, resumes"),
        ("ledger-7", "Blocked by a dead job"),
        ("initech", "next start"),
        ("paused", "Paused"),
    ] {
        let row = row(&page, &format!("g-{group}"));
        assert!(row.contains(why), "{group}: {row}");
    }
    let (blocked, busy) = (page.find("id=\"g-ledger-7\""), page.find("id=\"g-acme\""));
    assert!(blocked < busy, "a blocked group is listed first");
    assert!(page.contains("href=\"/jobs/07070707-0707-0707-0707-070707070707?queue=images\""));
    assert!(page.contains("and 1,198 more groups"));
    assert_eq!(app.page("/queues/none").await.status, StatusCode::NOT_FOUND);
}

#[actix_rt::test]
async fn limits_form_keeps_what_someone_else_has_changed() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    // The queue now has a rate of 100 a minute, which the form did not show.
    let slower = r#"{"at_once":5,"rate":{"starts":5,"per_ms":1000}}"#;
    let cases: [(&[(&str, &str)], _); 2] = [
        (&[("old_limits", r#"{"at_once":5}"#)], None),
        (&[("old_limits", slower), ("starts", "5"), ("per", "1s"), ("burst", "2")], Some(2)),
    ];
    for (fields, burst) in cases {
        app.form("/queues/mail.eu%2Fhigh/limits", &[fields, &[("at_once", "3")]].concat()).await;
        let sent = fake.data.lock().unwrap().limited.pop();
        let Some(Request::ChangeQueueSettings(sent)) = sent else { panic!("{sent:?}") };
        let limits = sent.change.limits(QueueLimits::default());
        let rate = limits.rate.expect("the rate stays");
        assert_eq!((limits.at_once, rate.starts, rate.per_ms), (Some(3), 100, 60_000));
        assert!(burst.is_none() || rate.burst == burst);
    }
}

#[actix_rt::test]
async fn limits_form_shows_the_current_limits_and_saves_new_ones() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let form = app.page("/queues/+base64/bWFpbC5ldS9oaWdo/limits").await.text;
    assert!(
        form.contains("name=\"at_once\"") && form.contains("value=\"100\"") && form.contains("value=\"1m\"")
    );
    assert!(!form.contains("name=\"weight\""), "only groups have a weight");
    let form = app.page("/queues/images/limits?groups=gold%2F*").await.text;
    assert!(form.contains("value=\"50\"") && form.contains("name=\"weight\" type=\"number\""), "{form}");

    let rate = Some(StartRate { starts: 10, per_ms: 90_000, burst: None });
    let common = QueueLimits { at_once: Some(7), rate };
    let fields = [("at_once", "7"), ("starts", "10"), ("per", "1m 30s")];
    let name = queue("mail.eu/high");
    // The form has shown the concurrency limit, which may be inherited, so it is not sent.
    let (mut edits, shown) = (ChangeGroupLimits::new(name.clone(), "gold/*"), r#"{"at_once":7}"#);
    (edits.rate, edits.weight, edits.in_order) = (Some(rate), Some(Some(3)), Some(Some(true)));
    let cases: [(&[(&str, &str)], Request); 3] = [
        (&[], Request::from(ops::ChangeQueueSettings { queue: name.clone(), change: common.into() })),
        (
            &[("kind", "send_email"), ("named", "yes")],
            Request::from(ops::SetKindLimits {
                queue: name.clone(),
                kind: "send_email".to_owned(),
                limits: common,
            }),
        ),
        (
            &[
                ("groups", "gold/*"),
                ("named", "yes"),
                ("old_limits", shown),
                ("weight", "3"),
                ("in_order", "yes"),
            ],
            edits.into(),
        ),
    ];
    for (more, request) in cases {
        let reply = app.form("/queues/mail.eu%2Fhigh/limits", &[&fields, more].concat()).await;
        assert_eq!(
            (reply.status, reply.header("location")),
            (StatusCode::SEE_OTHER, "/queues/+base64/bWFpbC5ldS9oaWdo")
        );
        assert_eq!(fake.data.lock().unwrap().limited.pop(), Some(request));
    }
    // If the user types the name of a group that already has limits, the form must not overwrite them,
    // because the user has not seen them.
    let reply = app.form("/queues/images/limits", &[("groups", " gold/* "), ("at_once", "60")]).await;
    assert_eq!(reply.status, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(reply.text.contains("already has limits"), "{}", reply.text);
    let set = |request: &Request| matches!(request, Request::ChangeGroupLimits(_));
    assert!(!fake.data.lock().unwrap().limited.iter().any(set));
}

#[actix_rt::test]
async fn invalid_limits_form_keeps_the_input_and_changes_nothing() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    for (field, typed, wrong) in [
        ("at_once", "many", "the number of jobs must be a whole number"),
        ("starts", "5", "a rate needs a number of jobs and a time"),
        ("per", "5M", "write 5m for minutes"),
        ("dead_blocks", "yes", "only groups that run in order can wait for dead jobs"),
    ] {
        let fields = [("groups", "acme"), (field, typed)];
        let reply = app.form("/queues/images/limits", &fields).await;
        assert_eq!(reply.status, StatusCode::UNPROCESSABLE_ENTITY, "{field}");
        assert!(
            reply.text.contains(wrong) && reply.text.contains(&format!("value=\"{typed}\"")),
            "{}",
            reply.text
        );
        assert!(reply.text.contains("name=\"groups\" value=\"acme\""));
    }
    assert!(fake.data.lock().unwrap().limited.is_empty());
}

#[actix_rt::test]
async fn queue_page_buttons_remove_limits_and_set_the_group_by_path() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let remove =
        [("do", "limits:remove"), ("queue", "images"), ("name", "acme"), ("groups", "acme"), ("back", "/")];
    let asked = app.form("/do", &remove).await.text;
    assert!(asked.contains("Remove the limits of acme?") && fake.data.lock().unwrap().limited.is_empty());
    app.form("/do", &[&remove[..], &[("confirm", "yes")]].concat()).await;
    let (groups, limits) = ("acme".to_owned(), GroupLimits::default());
    let request = Request::from(ops::ChangeGroupLimits::replacing(queue("images"), groups, limits));
    assert_eq!(fake.data.lock().unwrap().limited.pop(), Some(request));
    for (typed, path) in [(" customer.id ", Some("customer.id".to_owned())), ("", None)] {
        let fields = [("do", "groups:by"), ("queue", "images"), ("path", typed), ("back", "/queues/images")];
        assert_eq!(app.form("/do", &fields).await.header("location"), "/queues/images");
        let request = Request::from(ops::ChangeQueueSettings {
            queue: queue("images"),
            change: SettingsChange::grouping_by(path),
        });
        assert_eq!(fake.data.lock().unwrap().limited.pop(), Some(request));
    }
}

#[actix_rt::test]
async fn retention_form_asks_for_confirmation_and_sends_only_the_changed_fields() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let form = |dead| {
        [
            ("do", "retention:set"),
            ("queue", "images"),
            ("succeeded", ""),
            ("old_succeeded", "7d"),
            ("expired", ""),
            ("old_expired", ""),
            ("dead", dead),
        ]
    };
    assert!(app.form("/do", &form("90")).await.text.contains("the unit is missing"));
    let asked = app.form("/do", &form(" 90d ")).await.text;
    assert!(asked.contains("deleted permanently") && fake.data.lock().unwrap().limited.is_empty());
    app.form("/do", &[&form(" 90d ")[..], &[("confirm", "yes")]].concat()).await;
    let change = windlass_core::requests::RetentionChange::default().succeeded(None);
    let change = change.dead(std::time::Duration::from_secs(90 * 86_400));
    let request = Request::from(ops::ChangeQueueSettings { queue: queue("images"), change: change.into() });
    assert_eq!(fake.data.lock().unwrap().limited.pop(), Some(request));
}

#[actix_rt::test]
async fn reason_why_a_job_is_waiting_is_translated() {
    let fake = Fake::busy();
    let id = {
        let mut data = fake.data.lock().unwrap();
        let id = data.add("mail", "send", "1", JobState::Ready, 5_000);
        "queue mail runs at most 5 jobs at once, and has 5 running"
            .clone_into(&mut data.jobs.get_mut(&id).unwrap().reason);
        id
    };
    let app = app(fake, Options::default()).await;
    let page = app.page(&format!("/jobs/{id}")).await.text;
    assert!(page.contains(
        "queue mail runs at most 5 jobs at once, and has 5 running</bdi> <a class=\"nowrap\" href=\"/queues/mail\""
    ));
    let page = app.page(&format!("/jobs/{id}?lang=zh-CN")).await.text;
    assert!(page.contains("队列 mail 最多同时运行 5 个任务，现有 5 个在运行"), "{page}");
}

#[actix_rt::test]
async fn exchanges_page_shows_the_queues_for_a_routing_key() {
    let app = app(Fake::busy(), Options::default()).await;
    let page = app.page("/exchanges").await.text;
    assert!(page.contains("orders.*.created") && page.contains("args.total&#62;100"));
    assert!(!page.contains("id=\"route\""), "no routing key was given");
    let page = app.page("/exchanges?key=orders.eu.created&exchange=").await.text;
    let route = page.split("id=\"route\"").nth(1).unwrap().split("</section>").next().unwrap();
    assert!(
        route.contains("Destinations for <code><bdi>orders.eu.created")
            && route.contains("href=\"/queues/default\"")
    );
    assert!(page.contains("name=\"exchange\" value=\"\""), "an empty name is the default exchange");
}
