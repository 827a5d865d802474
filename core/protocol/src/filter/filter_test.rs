//! Examples of the filter language, and properties that hold for every text.

use proptest::prelude::*;

use super::{FIELDS, Filter, quote};
use crate::id::WorkerId;
use crate::job::{AttemptOutcome, JobState, Payload};
use crate::requests::{AttemptView, BulkAct, JobView};
use crate::retry::Backoff;
use crate::time::Timestamp;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn job() -> JobView {
    let attempt = AttemptView {
        attempt: 1,
        worker: WorkerId([7; 16]),
        worker_name: "host-7/1".to_owned(),
        started_at: NOW,
        ended_at: Some(NOW),
        outcome: Some(AttemptOutcome::Failed),
        error: "Connection TIMED out after 30 s".to_owned(),
        token: None,
    };
    JobView {
        id: "01890a5d-ac96-774b-bcce-b302099a8057".parse().unwrap(),
        queue: "mail.eu/high".parse().unwrap(),
        kind: "send_email".to_owned(),
        state: JobState::Dead,
        priority: -3,
        payload: Payload::json(
            r#"{"user":{"id":123,"name":"Ada, Countess","vip":true,"none":null},"items":[{"sku":"a-1","n":2},{"sku":"b-2","n":10}],
               "big":12345678901234567890123,"ids":[1,2,3],"at":"2026-11-24T10:00:00Z","price":1.50}"#,
        ),
        enqueued_at: Timestamp(NOW.0 - 20 * 60_000),
        run_at: NOW,
        ended_at: Some(NOW),
        expires_at: None,
        timeout_ms: None,
        attempt: 3,
        max_attempts: 5,
        backoff: Backoff::default(),
        retention_ms: None,
        crashes: 0,
        attempts: vec![attempt],
        result: None,
        reason: "failed 3 of 5 attempts".to_owned(),
        progress: None,
        cancel_requested: false,
        tags: vec!["vip".to_owned(), "eu west".to_owned()],
        meta: vec![("X-Tenant".to_owned(), "acme".to_owned())].into(),
    }
}

fn is_match(text: &str) -> bool {
    Filter::parse(text).unwrap_or_else(|e| panic!("{text}: {e}")).matches(&job(), NOW)
}

#[test]
fn filter_recognises_complete_job_ids_in_any_format() {
    let id = job().id;
    let parsed = |text: String| Filter::parse(&text).unwrap();
    for text in [id.to_string(), id.to_string().to_uppercase(), id.to_string().replace('-', "")] {
        let filter = parsed(format!("state:dead id:{text}"));
        assert!(filter.matches(&job(), NOW), "{text}");
        assert_eq!(filter.required_ids(), Some(vec![id]));
    }
    assert_eq!(parsed(id.to_string()).searched_id(), Some(id));
    for text in [id.to_string(), format!("-id:{id}"), format!("id:{id},0189*")] {
        assert_eq!(parsed(text).required_ids(), None);
    }
}

#[test]
fn matching_terms_select_the_job() {
    for text in [
        "",
        "state:dead",
        "state:ready,dead kind:send_email",
        "kind:send_*",
        "kind:*mail kind:s*_e*l",
        "queue:mail.eu/high -queue:test",
        "tag:vip tag:\"eu west\"",
        "tag!=us",
        "id:01890a5d* worker:host-7* worker:070707070707",
        "error:\"timed OUT\" error:\"3 of 5\" error:conn*30",
        "args.user.id:123 args.user.id:123.0 args.user.id>=123 args.user.id<124",
        "args.user.name:\"Ada, Countess\" args.user.vip:true args.user.none:null",
        "args.items.sku:b-2 args.items.1.n:10 args.items.n>9 args.items.0.sku:a-*",
        "args.big:12345678901234567890123 args.big>12345678901234567890122 -args.big:12345678901234567890124",
        "args.ids:2 args.ids.2:3 args.ids>2 -args.ids>3",
        "args.at>=2026-11-24 args.at<2026-11-25",
        "args.at:2026-11-24 args.at<=2026-11-24 -args.at>2026-11-24 -args.at:2026-11-23",
        "args.price:1.5 args.price<1.51",
        "args.user:* -args.nobody:*",
        "args:Countess",
        "header.x-tenant:acme,other",
        "age>10m age<1h age>=20m -age>1h30m",
        "attempt>=3 attempt:3 max_attempts>4 crashes:0 priority<0 priority:-3 size>10",
        "enqueued>=2023-11-14 ended<2030-01-31T09:30:00+01:00 run_at>2001-01-01",
        "countess timed \"of 5\" send_",
        "-nothing",
    ] {
        assert!(is_match(text), "{text}");
    }
}

#[test]
fn non_matching_terms_exclude_the_job() {
    for text in [
        "state:ready",
        "-state:dead",
        "kind:send",
        "kind:\"send_*\"",
        "kind:send_email*x",
        "tag:eu",
        "id:01890a5d",
        "error:refused",
        "args.user.id:12",
        "args.user.id:\"12*\"",
        "args.user:123",
        "args.user.id.x:1",
        "args.items.sku:c",
        "args.items.2.n:10",
        "header.tenant:acme",
        "age<10m",
        "attempt>3",
        "ended>2026-01-01",
        "ended>2023-11-14",
        "ended<2023-11-14",
        "ended:2023-11-13",
        "args:COUNTESS",
    ] {
        assert!(!is_match(text), "{text}");
    }
}

/// The job died on 2023-11-14 at 22:13:20.
#[test]
fn date_in_a_filter_matches_the_whole_day() {
    for text in [
        "ended:2023-11-14",
        "ended<=2023-11-14",
        "ended>=2023-11-14",
        "-ended>2023-11-14",
        "ended>2023-11-13",
    ] {
        assert!(is_match(text), "{text}");
        let written = Filter::parse(text).unwrap().to_string();
        assert_eq!(written, text, "a date is formatted as a date");
    }
    assert!(is_match("kind:send_email as_of:2023-11-14") && !is_match("kind:send_email as_of:2023-11-13"));
}

/// Typographic quotes, full-width characters and the operators of other query languages are accepted as
/// equivalents.
#[test]
fn filter_accepts_typographic_quotes_and_alternative_operators() {
    for text in [
        "state:Dead,READY",
        "tag:“vip” tag:„eu west“ tag:”eu west”",
        "-tag:“us” –tag:us −tag:us －tag:us",
        "error:“timed out”",
        "tag：vip tag:us，vip",
        "attempt≥3 attempt≤3 attempt=>3 attempt=<3 attempt==3 attempt≠4 attempt<>4",
        "kind: send_email tag : vip age > 10m tag:us, vip",
        "kind==send_email size<1MiB",
        "\"out\" \"AFTER\"",
    ] {
        assert!(is_match(text), "{text}");
    }
    assert!(!is_match("-tag:“vip”") && !is_match("–tag:vip") && !is_match("“countess ada”"));
}

/// If such syntax were treated as search text, it would match none of the intended jobs, or every job when
/// negated.
#[test]
fn syntax_of_other_query_languages_is_refused_with_a_hint() {
    for (text, part) in [
        ("NOT tag:keep", "column 1: \"NOT\" is not supported; put - before"),
        ("not tag:keep", "column 1: \"not\" is not supported; put - before"),
        ("tag:keep or state:dead", "column 10: \"or\" is not supported; separate alternatives with a comma"),
        ("a OR b", "column 3: \"OR\" is not supported; separate alternatives with a comma"),
        ("state:dead || state:ready", "\"||\" is not supported; separate alternatives with a comma"),
        ("AND kind:send_email", "\"AND\" is not needed"),
        ("kind:a && tag:b", "\"&&\" is not needed"),
        ("!tag:keep", "column 1: use - to negate a term"),
        ("-tag:'keep'", "column 6: use double quotes"),
        ("'state:dead'", "column 1: use double quotes"),
        ("tag:`keep`", "use double quotes"),
        ("tag:‘keep’", "use double quotes"),
        ("args.n:>5", "column 8: write the operator instead of the colon"),
        ("-tag:!keep", "write the operator instead"),
        ("-tag:(a,b)", "brackets are not supported"),
        ("-tag:keep&queue:a", "column 11: separate terms with a space"),
        ("state:dead;kind:a", "separate terms with a space"),
        ("kind: state:dead", "column 6: a value is missing"),
        ("kind:a, state:dead", "column 8: a value is missing"),
        ("tag:“keep", "this quote is not closed"),
        ("age>10M", "the unit M is ambiguous; write 10m for minutes"),
    ] {
        let error = Filter::parse(text).unwrap_err().to_string();
        assert!(error.contains(part), "{text}: {error}");
    }
    for plain in [
        "could not connect",
        "\"NOT\" tag:keep",
        "kind:\"'a'\"",
        "it's",
        "tag:a'b",
        "tag:r&d",
        "(a)",
        "nothing android",
    ] {
        assert!(Filter::parse(plain).is_ok(), "{plain}");
    }
}

/// Python writes `\u00fc`, and some systems write `ü` as two characters.
#[test]
fn search_ignores_json_escapes_and_unicode_normalisation() {
    let mut job = job();
    for payload in [r#"{"name":"M\u00fcller"}"#, r#"{"name":"Müller"}"#, "{\"name\":\"Mu\u{308}ller\"}"] {
        job.payload = Payload::json(payload);
        for name in ["Müller", "Mu\u{308}ller"] {
            for field in ["args:", "args.name:", ""] {
                let filter = Filter::parse(&format!("{field}{name}")).unwrap();
                assert!(filter.matches(&job, NOW), "{filter} in {payload}");
            }
        }
    }
    job.payload = Payload::json(r#"{"a":"x\/y \"z\""}"#);
    for text in [r#"args:x/y"#, r#"args:"x\\/y""#, r#"args:"\"z\"""#] {
        assert!(Filter::parse(text).unwrap().matches(&job, NOW), "{text}");
    }
}

/// The job was enqueued 20 minutes ago, and became dead now.
#[test]
fn as_of_term_excludes_jobs_that_changed_after_its_time() {
    let matches_at = |text: &str, minutes_ago: u64| {
        let filter = Filter::parse(text).unwrap().at(Timestamp(NOW.0 - minutes_ago * 60_000));
        assert_eq!(Filter::parse(&filter.to_string()), Ok(filter.clone()));
        filter.matches(&job(), Timestamp(NOW.0 + 3_600_000))
    };
    assert!(matches_at("state:dead", 0) && matches_at("kind:send_email", 15));
    for changed in ["state:dead", "error:timed", "attempt:3", "worker:host-7*", "timed", "ended>2001-01-01"] {
        assert!(
            matches_at(changed, 0) && !matches_at(changed, 1),
            "{changed} did not match a minute earlier"
        );
    }
    assert!(!matches_at("kind:send_email", 21), "the job was not enqueued yet");
    assert!(matches_at("age<10m", 15) && !matches_at("age>10m", 15), "the age is measured at as_of");
    let first = Filter::parse("kind:a as_of:2026-11-24").unwrap();
    assert_eq!(first.clone().at(Timestamp(u64::MAX / 2)).as_of(), first.as_of(), "the earlier time wins");
    assert_eq!(first.without_as_of(), Filter::parse("kind:a").unwrap());
}

#[test]
fn bulk_retry_and_delete_skip_jobs_that_ran_after_the_operation_began() {
    let (then, mut job) = (Timestamp(NOW.0 - 60_000), job());
    let wanted = |job: &JobView, then| BulkAct::ALL.map(|act| act.wants(job, then));
    assert_eq!(wanted(&job, NOW), [true, false, true], "a dead job can be retried or deleted");
    assert_eq!(wanted(&job, then), [false, false, false], "the job was not dead then");
    (job.state, job.ended_at) = (JobState::Retrying, None);
    assert_eq!(wanted(&job, NOW), [true, true, true]);
    assert_eq!(wanted(&job, then), [false, true, false], "a cancel still applies to the job");
    job.state = JobState::Running;
    assert_eq!(wanted(&job, then), [false, true, false]);
}

#[test]
fn parse_errors_report_their_column() {
    for (text, error) in [
        ("stat:dead", "column 1: there is no field \"stat\"; did you mean \"state\"?"),
        ("kind:a -stat:dead", "column 9: there is no field \"stat\"; did you mean \"state\"?"),
        ("state:ded", "column 7: there is no state \"ded\"; did you mean \"dead\"?"),
        (
            "kind:ä age>10",
            "column 12: write a duration with a unit, such as 90s, 10m, 1h30m or 2d, not \"10\"",
        ),
        ("age:10m", "column 1: age cannot be tested for equality; use > or <, as in age>10m"),
        ("-as_of:2026-11-24", "column 2: as_of cannot be negated or compared; write as_of:TIME"),
        ("error:\"open", "column 7: this quote is not closed; add \" after the text"),
        ("kind:", "column 6: kind needs a non-empty value"),
        ("kind>a", "column 1: kind does not support < or >; write kind:VALUE"),
        ("attempt>=many", "column 10: attempt needs a whole number, not \"many\""),
        ("attempt:1,2", "column 9: attempt takes one value"),
        ("args..x:1", "column 1: the path after args. has an empty segment"),
        ("kind.x:1", "column 1: kind cannot be followed by a path; only args and header can"),
        ("args.x>1*", "column 8: args.x can only be compared with a single value without *"),
        ("\"\"", "column 1: the search text is empty"),
        (":x", "column 1: a field name is missing before the operator"),
    ] {
        assert_eq!(Filter::parse(text).unwrap_err().to_string(), error, "{text}");
    }
    let unknown = Filter::parse("https://example.org").unwrap_err().to_string();
    assert!(unknown.contains("the fields are state, kind") && unknown.contains("in quotes"), "{unknown}");
    let most = format!("{}as_of:2026-11-24", "a ".repeat(32));
    assert!(Filter::parse(&most).is_ok(), "as_of does not count towards the limit of terms");
    assert!(Filter::parse(&"a ".repeat(40)).unwrap_err().message.contains("at most 32 terms"));
    assert!(Filter::parse(&"a".repeat(3_000)).unwrap_err().message.contains("at most 2048"));
    assert!(Filter::parse(&format!("kind:{}a", "a,".repeat(80))).unwrap_err().message.contains("64 values"));
}

#[test]
fn example_of_every_field_parses() {
    for field in FIELDS {
        let filter = Filter::parse(field.example).unwrap_or_else(|e| panic!("{}: {e}", field.example));
        assert!(field.example.contains(field.name) && !filter.is_empty());
    }
}

#[test]
fn filter_reports_which_states_and_queues_to_scan() {
    let states = |text: &str| Filter::parse(text).unwrap().states();
    assert_eq!(states("kind:a"), None);
    assert_eq!(states("state:dead,ready -state:ready"), Some(vec![JobState::Dead]));
    assert_eq!(states("state:dead state:ready"), Some(vec![]));
    let filter = Filter::parse("queue:mail*").unwrap();
    assert_eq!(filter.named_queue(), None);
    assert!(filter.may_take_queue(&"mail.eu".parse().unwrap()));
    assert!(!filter.may_take_queue(&"default".parse().unwrap()));
    assert_eq!(Filter::parse("queue:mail").unwrap().named_queue(), Some("mail".parse().unwrap()));
}

fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        "[a-z0-9.*-]{1,8}",
        "\\PC{0,6}".prop_filter_map("not empty", |text| (!text.is_empty()).then(|| quote(&text)))
    ]
}

fn a_term() -> impl Strategy<Value = String> {
    let text = (
        prop::sample::select(vec!["kind", "tag", "id", "worker", "error", "args.a.b", "header.x", "args"]),
        prop::collection::vec(value(), 1..4),
    );
    let number = (prop::sample::select(vec!["attempt", "priority", "size"]), "(:|<|<=|>|>=)-?[0-9]{1,9}");
    prop_oneof![
        text.prop_map(|(field, values)| format!("{field}:{}", values.join(","))),
        number.prop_map(|(field, rest)| format!("{field}{rest}")),
        "age(<|<=|>|>=)([0-9]{1,3}d)?[0-9]{1,3}(ms|s|m|h|w)",
        "(enqueued|ended)(<|>=)20[0-9]{2}-0[1-9]-[12][0-8]",
        prop::sample::select(JobState::ALL.to_vec()).prop_map(|state| format!("state:{state}")),
        "\\PC{1,6}".prop_map(|text| quote(&text)),
    ]
}

proptest! {
    /// A parsed filter is displayed as text that parses to the same filter.
    #[test]
    fn filter_round_trips_through_its_text(terms in prop::collection::vec((any::<bool>(), a_term()), 0..6)) {
        let text: Vec<_> = terms.iter().map(|(not, term)| format!("{}{term}", if *not { "-" } else { "" })).collect();
        let filter = Filter::parse(&text.join(" ")).unwrap();
        prop_assert_eq!(&Filter::parse(&filter.to_string()).unwrap(), &filter, "{}", filter);
        // A job matches either a term or its negation.
        for (not, term) in &terms {
            let (plain, turned) = (is_match(term), is_match(&format!("-{term}")));
            prop_assert!(plain != turned, "{} {}", not, term);
        }
    }

    /// No text crashes the parser, and an error's column is within the text or just after it.
    #[test]
    fn parser_never_panics(text in "\\PC{0,40}") {
        if let Err(error) = Filter::parse(&text) {
            prop_assert!(error.column >= 1 && error.column <= text.chars().count() + 1);
        }
    }

    /// Evaluating a path never panics, even if the payload is not valid JSON.
    #[test]
    fn matching_never_panics_on_any_payload(data in "[\\[\\]{}:,\"a0-9 ]{0,40}", path in "[a-z0-9]{1,2}(\\.[a-z0-9]{1,2}){0,3}") {
        let mut job = job();
        job.payload = Payload::json(data);
        // The result does not matter, only that the call returns.
        let _ = Filter::parse(&format!("args.{path}>1")).unwrap().matches(&job, NOW);
    }

    /// A quoted kind matches exactly that kind, whatever it contains.
    #[test]
    fn quoted_value_matches_literally(kind in "\\PC{1,12}", other in "\\PC{1,12}") {
        let filter = Filter::parse(&format!("kind:{}", quote(&kind))).unwrap();
        let mut job = job();
        job.kind.clone_from(&kind);
        prop_assert!(filter.matches(&job, NOW));
        job.kind.clone_from(&other);
        prop_assert_eq!(filter.matches(&job, NOW), kind == other);
    }
}

#[test]
fn quoted_part_of_a_path_is_one_name() {
    let filter = Filter::parse(r#"-args."Status Scan"."a.b"."c":keep"#).unwrap();
    let path = ["Status Scan", "a.b", "c"].map(str::to_owned);
    assert!(matches!(&filter.terms[0].test, super::Test::Args(parts, ..) if *parts == path));
    assert_eq!(filter.to_string(), r#"-args."Status Scan"."a.b".c:"keep""#);
    for bad in [r#"args."":1"#, r#"args.a"b":1"#, r#"args.x["a b"]:1"#] {
        assert!(Filter::parse(bad).is_err(), "{bad}");
    }
}
