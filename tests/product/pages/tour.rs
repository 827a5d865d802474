//! Follows every link and performs every action that the dashboard of a populated server offers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Value, json};
use windlass_tests::api::{Api, Leased, text, workflow};

use super::visitor::{Form, Page, Visitor};
use crate::workflows::ApiServer;

const HOUR_MS: u64 = 3_600_000;

fn running(api: &Api, queue: &str) -> Leased {
    api.ok("POST /jobs", &json!({"queue": queue, "kind": "k", "payload": {"n": 1}}));
    api.take_from(queue, "k")
}

/// Fills a server with objects in every state, whose names begin with `team`. Returns the pages of a job and
/// a workflow, which applications link to.
fn populate(api: &Api, team: &str) -> Vec<String> {
    let name = |what: &str| format!("{team}-{what}");
    let (mail, flows) = (name("mail"), name("flows"));
    running(api, &mail).ack(json!(1));
    let dead = [(); 12].map(|()| running(api, &mail)).map(|job| (job.die("Error: refused"), job.path()).1);
    let approval = running(api, &name("steps"));
    approval.save("check", json!(1));
    approval.report("wake-on-cancel", json!({}));
    approval.wait("approval", None);
    running(api, &name("steps")).wait("pause", Some(HOUR_MS));
    let rates = json!({"rates": [{"unit": "tokens", "amount": 5, "per_ms": HOUR_MS}]});
    api.ok(&format!("POST /budgets/{}/declarations", name("api")), &rates);
    api.ok(&format!("PUT /budgets/{}", name("api")), &rates);
    let paying = running(api, &name("steps"));
    assert!(
        paying.draw(&name("api"), "first", 5).is_some() && paying.draw(&name("api"), "second", 5).is_none()
    );
    running(api, &name("busy"));
    for number in 0..3 {
        let nodes = json!({"a": {"queue": flows}, "b": {"queue": name("later"), "after": ["a"]}});
        api.ok("POST /workflows", &workflow(&name(&format!("flow-{number}")), nodes));
        api.take_from(&flows, "a").die("Error: no stock");
    }
    api.ok("POST /workflows", &workflow(&name("done"), json!({"a": {"queue": flows}})));
    api.take_from(&flows, "a").ack(json!(2));
    api.until_state(&name("done"), "succeeded");
    let of_workflow = workflow("", json!({"a": {"queue": name("cron")}}))["nodes"].take();
    for (schedule, spec) in [
        ("job", json!({"every_ms": HOUR_MS, "kind": "shell", "queue": name("cron"), "payload": "true"})),
        ("flow", json!({"every_ms": HOUR_MS, "workflow": {"nodes": of_workflow}})),
    ] {
        api.ok(&format!("PUT /schedules/{}", name(schedule)), &spec);
        api.post(&format!("/schedules/{}/trigger", name(schedule)));
    }
    api.ok(
        &format!("PUT /schedules/{}", name("new")),
        &json!({"cron": "0 3 1 1 *", "kind": "k", "queue": name("none")}),
    );
    api.post(&format!("/schedules/{}/pause", name("flow")));
    let (stream, topic) = (name("log"), format!("{team}.#"));
    api.ok(&format!("PUT /streams/{stream}"), &json!({"topics": [topic]}));
    api.ok(&format!("PUT /subscriptions/{}", name("fed")), &json!({"stream": stream, "topics": [topic]}));
    api.ok(&format!("PUT /streams/{stream}/consumers/billing"), &json!({"offset": 0}));
    api.ok(&format!("POST /publish/{team}.created"), &json!({"n": 1}));
    api.ok(&format!("PUT /queues/{mail}/groups"), &json!({"groups": "*", "at_once": 2}));
    for delay_ms in [0, HOUR_MS] {
        api.ok(
            "POST /jobs",
            &json!({"queue": name("held"), "kind": "k", "group": "g", "delay_ms": delay_ms}),
        );
    }
    api.post(&format!("/queues/{}/pause", name("held")));
    api.ok("POST /alerts/silence", &json!({"key": format!("no_worker:{}", name("cron")), "for_ms": HOUR_MS}));
    vec![dead[0].clone(), format!("/workflows/{}", name("done"))]
}

/// A populated server, and a visitor who has signed in to it.
struct Tour {
    admin: Api,
    visitor: Visitor,
    /// For each kind of form, the pages that offer it.
    offers: BTreeMap<String, BTreeSet<String>>,
    _site: ApiServer,
}

/// Names the kind of a form.
fn kind_of(form: &Form) -> String {
    let route = form.action.split('?').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    match route {
        "do" => form.get("do").to_owned(),
        "bulk" => format!("bulk:{}", form.get("act")),
        _ => route.to_owned(),
    }
}

/// Removes the values from a URL that only select a range, an order or a language.
fn shape_of(url: &str) -> String {
    let parts = url.split(['?', '&']).map(|part| match part.split_once('=') {
        Some((name @ ("range" | "sort" | "lang" | "filter"), _)) => name,
        _ => part,
    });
    Vec::from_iter(parts).join(" ")
}

#[track_caller]
fn assert_works(page: &Page, from: &str) {
    assert!(
        page.status < 400 && !page.url.contains("/login"),
        "{from} leads to {} at {}: {}",
        page.status,
        page.url,
        page.text()
    );
}

impl Tour {
    /// Signs in with such a token, and opens every page that can be reached.
    fn begin(mut token: Value) -> Tour {
        let api = ApiServer::new();
        let admin = api.ok("POST /tokens", &json!({"name": "first", "role": "admin"}));
        let admin = api.with_token(text(&admin["secret"]));
        populate(&admin, "other");
        let linked = populate(&admin, "shop");
        admin.ok("POST /tokens", &json!({"name": "spare", "role": "viewer"}));
        token["name"] = json!("visitor");
        let visitor = Visitor::new(api.server.http);
        let home = visitor.sign_in("", text(&admin.ok("POST /tokens", &token)["secret"]));
        assert_works(&home, "signing in");
        let mut pending =
            VecDeque::from_iter(linked.into_iter().chain([home.url]).map(|url| (url, String::new())));
        let (mut seen, mut offers) = (BTreeSet::new(), BTreeMap::<_, BTreeSet<_>>::new());
        while let Some((url, from)) = pending.pop_front() {
            let page = visitor.open(&url);
            assert_works(&page, &format!("{token}: {from}"));
            // The rest of the tour stays in English.
            visitor.cookies.borrow_mut().remove("windlass_lang");
            if url.contains("lang=") {
                continue;
            }
            let links = page.links().into_iter().filter(|link| !link.contains("lang=") || page.url == "/");
            pending.extend(links.filter(|link| seen.insert(shape_of(link))).map(|link| (link, url.clone())));
            for form in page.forms() {
                assert!(!form.get("once").is_empty(), "{url} has a form without a key: {form:?}");
                offers.entry(kind_of(&form)).or_default().insert(url.clone());
            }
        }
        offers.remove("logout");
        Tour { admin, visitor, offers, _site: api }
    }

    /// Returns the kinds of the forms, those last that remove what others need.
    fn kinds(&self) -> Vec<String> {
        let late =
            ["job:terminate", "cancel", "terminate", "bulk:", "job:delete", "dead:", "purge", "delete"];
        let mut kinds = Vec::from_iter(self.offers.keys().cloned());
        kinds.sort_by_key(|kind| (kind == "queue:delete", late.iter().position(|word| kind.contains(word))));
        kinds
    }

    /// Performs an action where it is still offered, up to its last question. `send` submits each form.
    fn perform(&self, kind: &str, send: impl Fn(&Form) -> Page) {
        for url in &self.offers[kind] {
            let mut forms = self.visitor.open(url).forms();
            // The forms for selected rows need a selection, and the other tokens are still in use.
            forms.retain(|form| {
                kind_of(form) == kind && (!kind.starts_with("job:") || !form.get("id").is_empty())
            });
            forms.retain(|form| kind != "token:revoke" || form.get("name") == "spare");
            let Some(form) = forms.pop() else { continue };
            let mut page = send(&filled(form));
            let asks = |form: &Form| form.get("confirm") == "yes" || form.get("run") == "yes";
            if let Some(answer) = page.forms().into_iter().find(asks) {
                page = send(&answer);
            }
            // The state of an object may forbid an action, such as running jobs the deletion of their queue.
            if page.status != 409 && !(page.status == 404 && page.url == *url) {
                return assert_works(&page, &format!("{kind} on {url}"));
            }
        }
        panic!("{kind} has succeeded on none of {:?}", self.offers[kind]);
    }

    /// Returns numbers of which one grows with every action.
    fn effects(&self) -> (usize, Value) {
        let log = self.admin.get("/audit?limit=1000");
        let entries = log["entries"].as_array().expect("a list").iter();
        let jobs = self.admin.get("/jobs?filter=kind:typed&limit=1000")["jobs"].as_array().map(Vec::len);
        (
            entries
                .filter(|entry| !entry["operation"].as_str().is_some_and(|it| it.ends_with(".end")))
                .count(),
            json!(jobs),
        )
    }
}

/// Types what a form needs.
fn filled(form: Form) -> Form {
    let typed = [
        ("name", "typed"),
        ("every_s", "60"),
        ("from", "first"),
        ("concurrency", "1"),
        ("groups", "typed"),
        ("rates", "tokens=7/1h"),
    ];
    let is_missing = |(name, _): &(&str, &str)| {
        form.get(name).is_empty() && (*name != "every_s" || form.get("cron").is_empty())
    };
    let missing = Vec::from_iter(typed.into_iter().filter(is_missing));
    let queue = if form.get("queue") == "default" { "shop-mail" } else { form.get("queue") }.to_owned();
    let form = missing.into_iter().fold(form, |form, (name, value)| form.with(name, value));
    if form.action == "/erasures" {
        return form.with("filter", "subject:nobody");
    }
    let is_button = form.action == "/do";
    if is_button { form } else { form.with("kind", "typed").with("priority", "3").with("queue", &queue) }
}

#[test]
#[ignore = "long"]
fn every_link_and_action_that_a_role_is_offered_works() {
    for (role, queues, acts) in [
        ("support", &[][..], true),
        ("operator", &[], true),
        ("operator", &["shop*"], true),
        ("viewer", &[], false),
        ("viewer", &["shop*"], false),
        ("worker", &[], true),
        ("producer", &["shop*"], true),
        ("web", &[], true),
    ] {
        let tour = Tour::begin(json!({"role": role, "queues": queues}));
        assert_eq!(!tour.offers.is_empty(), acts, "{role} {queues:?}: {:?}", tour.kinds());
        assert_eq!(tour.offers.contains_key("bulk:retry"), role == "operator");
        for kind in tour.kinds() {
            tour.perform(&kind, |form| tour.visitor.submit(form));
        }
    }
}

#[test]
fn every_form_that_is_sent_twice_acts_once() {
    let tour = Tour::begin(json!({"role": "admin"}));
    let kinds = tour.kinds();
    for expected in [
        "enqueue",
        "copy",
        "edit",
        "limits",
        "new",
        "tokens",
        "bulk:retry",
        "budget:set",
        "budget:reset",
        "budget:delete",
        "schedule:trigger",
        "stream:seek",
    ] {
        assert!(kinds.iter().any(|kind| kind == expected), "the tour has missed {expected}: {kinds:?}");
    }
    for kind in kinds {
        let before = tour.effects();
        tour.perform(&kind, |form| {
            let first = tour.visitor.submit(form);
            let after = tour.effects();
            if first.status < 400 {
                let second = tour.visitor.submit(form);
                assert_eq!((second.status, &second.url), (first.status, &first.url), "{kind}");
                assert_eq!(tour.effects(), after, "{kind} has acted twice");
            }
            first
        });
        // Applications send signals and move their consumers too, so that is not audited.
        let is_audited = !["signal:send", "stream:seek"].contains(&kind.as_str());
        assert!(tour.effects() != before || !is_audited, "{kind} has had no effect");
    }
}

#[test]
fn submissions_that_arrive_together_act_once_and_a_new_page_acts_again() {
    let api = ApiServer::new();
    api.ok("PUT /schedules/s", &json!({"every_ms": HOUR_MS, "kind": "shell"}));
    for runs in 1..=2 {
        let form = Visitor::new(api.server.http).open("/schedules/s").form("schedule:trigger");
        let at = api.server.http;
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| Visitor::new(at).submit(&form).assert_says("has fired once").status);
            }
        });
        assert_eq!(api.jobs("default", "ready").len(), runs);
    }
}

#[test]
fn form_that_is_resent_after_a_restart_does_not_act_again() {
    let mut api = ApiServer::with(&[]);
    let form = Visitor::new(api.server.http).open("/enqueue").form("kind").with("kind", "shell");
    let visitor = Visitor::new(api.server.http);
    visitor.submit(&form.clone().with("payload", "1"));
    let purge = visitor.submit(&visitor.open("/queues/default").form("queue:purge")).form("confirm");
    visitor.submit(&purge).assert_says("The job is deleted");
    let job = visitor.submit(&form).url;
    api.server.stop().unwrap();
    api.server.restart().unwrap();
    assert_eq!(visitor.submit(&form).url, job);
    visitor.submit(&purge).assert_says("cannot tell whether this has already been done");
    assert_eq!(api.jobs("default", "ready").len(), 1);
    assert!(
        api.take("shell").header("windlass-live-log").is_some(),
        "a command shows its output while it runs"
    );
}
