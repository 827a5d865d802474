//! Tests the conversion between fields and headers.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::codec::{decode_exact, encode_into};
use crate::id::JobId;
use crate::job::{FAKTORY, JobSpec, Payload, decode_job, encode_job};
use crate::unique::Unique;

type Headers = Vec<(String, String)>;

const MEMBER: &str = "0190a7de-1234-7000-8000-00000000000a/1/2";
/// Valid, malformed and unusually written values of all types.
const VALUES: [&str; 21] = [
    "",
    "0",
    "1",
    "007",
    "+7",
    "18446744073709551616",
    "id",
    "woken",
    " acme ",
    "eu, gpu,,",
    MEMBER,
    "0190A7DE-1234-7000-8000-00000000000A/01/2",
    "order/1/2",
    "{}",
    r#"{"key":"a"}"#,
    r#"{ "until": "end", "key": "\u0061" }"#,
    r#"{"untl":"end"}"#,
    r#"["a", "b"]"#,
    r#"[["a",["b"]]]"#,
    r#"[["a",1.50]]"#,
    "[",
];

fn headers(pairs: &[(&str, &str)]) -> Headers {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Each list draws from a few names, so that many lists repeat one.
fn any_headers() -> impl Strategy<Value = Headers> {
    let plain = ["tenant", FAKTORY, HEADER_SCHEDULE, "windlass-unknown"];
    let names: Vec<_> = rows().map(|(name, _)| *name).chain(plain).chain([header::REDELIVER; 8]).collect();
    prop::collection::vec(prop::sample::select(names), 1..8).prop_flat_map(|names| {
        let value = prop_oneof![
            6 => prop::sample::select(&VALUES[..]).prop_map(str::to_owned),
            2 => Just("1".to_owned()),
            1 => (0..300_usize).prop_map(|length| "x".repeat(length)),
        ];
        prop::collection::vec((prop::sample::select(names).prop_map(str::to_owned), value), 0..12)
    })
}

fn bytes_of(value: &impl Encode) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, value);
    bytes
}

/// The layout of the options in every release, with only the headers set.
fn released_options(headers: &Headers) -> impl Encode {
    Some(([None::<u8>; 5], Vec::<String>::new(), headers))
}

/// Counts the headers as the releases do, independently of the tables.
fn released_count(headers: &Headers) -> (usize, usize) {
    let mut free = std::collections::BTreeMap::from([
        ("exchange", 255),
        ("skips-hook", 1),
        ("closed", 1),
        ("wait-details", HEADERS_BYTES_MAX),
        ("waiting-for", HEADERS_BYTES_MAX),
        ("interrupted-signals", HEADERS_BYTES_MAX),
        ("hook", 36),
        ("ended", 32 * 1024),
        ("routing-key", 255),
        ("dead-letter", 0),
        ("redeliver", 1),
        ("keep-expiry", 1),
        ("live-log", 1),
        ("output", 64),
        ("progress", HEADERS_BYTES_MAX),
        ("woken-by", STEP_NAME_BYTES_MAX),
        ("position", 20),
        ("step-order", 1),
        ("late-calls", HEADERS_BYTES_MAX),
        ("cancelled-at", 20),
        ("throttles", 10),
        ("compare", 2),
        ("payload-digest", 32),
        ("workflow", 64),
        ("offset", 20),
        ("steps", STEP_NAME_BYTES_MAX),
        ("amqp-properties", amqp::ENCODED_BYTES_MAX),
    ]);
    let counted = headers.iter().filter(|(name, value)| {
        name.strip_prefix("windlass-").and_then(|name| free.remove(name)).is_none_or(|max| value.len() > max)
    });
    counted.fold((0, 0), |(count, bytes), (name, value)| (count + 1, bytes + name.len() + value.len()))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_headers_keep_their_bytes_and_their_counted_size(headers in any_headers()) {
        let options = released_options(&headers);
        let frame = bytes_of(&(None::<JobId>, "k", Payload::json("1"), 0_i8, 0_u8, &options));
        let spec: JobSpec = decode_exact(&frame).unwrap();
        prop_assert_eq!(bytes_of(&spec), frame);
        prop_assert_eq!(spec.meta().counted_headers(), released_count(&headers));
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len() + 48).sum();
        prop_assert_eq!(spec.meta().bytes(48), bytes);

        let times = (Timestamp(7), Timestamp(8));
        let record = bytes_of(&(1_u8, JobId([1; 16]), "k", Payload::json("1"), 0_i8, times, &options, None::<u8>));
        prop_assert_eq!(encode_job(&decode_job(&record).unwrap()), record);
    }

    #[test]
    fn changed_fields_are_read_back_whatever_the_headers_were(headers in any_headers(), clears: bool) {
        let mut meta = Metadata::from(headers);
        meta.group = (!clears).then(|| "new".to_owned());
        meta.unique = (!clears).then(|| Json::new(Unique::key("new").into()));
        meta.run.throttles = u32::from(!clears);
        prop_assert_eq!(Metadata::from(meta.to_headers()), meta);
    }
}

#[test]
fn valid_headers_set_their_fields_in_any_order() {
    let meta = Metadata::from(headers(&[
        ("windlass-workflow", MEMBER),
        ("windlass-unique", r#"{ "key": "a" }"#),
        ("tenant", "acme"),
        ("windlass-waits", r#"[["b",["c"]]]"#),
        ("windlass-steps", "a"),
        ("windlass-dead-letter", ""),
        ("windlass-live-log", "1"),
        ("windlass-group", " first "),
        ("windlass-group", "second"),
    ]));
    assert_eq!(meta.headers, headers(&[("tenant", "acme")]));
    assert_eq!((meta.group(), meta.live_log, meta.envelope.is_dead_lettered), (Some("first"), true, true));
    assert_eq!(meta.unique.as_ref().unwrap().unique, Unique::key("a"));
    assert_eq!(meta.run.membership.map(|of| (of.node, of.member)), Some((1, 2)));
    assert_eq!(meta.run.waits(), [("a".to_owned(), vec![]), ("b".to_owned(), vec!["c".to_owned()])]);
}

#[test]
fn headers_that_begin_with_a_group_are_decoded_like_any_others() {
    let followers = [None, Some(REDELIVERS), Some((header::REDELIVER, "0")), Some(("tenant", "1"))];
    for (length, follower) in [0, 1, 250, 251, 255].into_iter().flat_map(|n| followers.map(|it| (n, it))) {
        let group = "g".repeat(length);
        let headers = headers(&Vec::from_iter([(header::GROUP, group.as_str())].into_iter().chain(follower)));
        assert_eq!(decode_exact(&bytes_of(&headers)), Ok(Metadata::from(headers.clone())));

        let (times, options) = ((Timestamp(7), Timestamp(8)), released_options(&headers));
        let record = bytes_of(&(1_u8, JobId([1; 16]), "k", Payload::json("1"), 0_i8, times, options, 0_u8));
        let job = decode_job(&record).unwrap();
        assert_eq!((job.meta().group.as_ref(), job.redelivers), (Some(&group), follower == Some(REDELIVERS)));
        assert_eq!(encode_job(&job), record);
    }
}

#[test]
fn usual_headers_of_a_group_match_their_encoding_and_are_refused_if_damaged() {
    let group = (header::GROUP, "ab");
    for (pairs, (before, after)) in [(&[group][..], ONLY_GROUP), (&[group, REDELIVERS], GROUP_AND_REDELIVERS)]
    {
        assert_eq!(bytes_of(&headers(pairs)), [before, b"\x02ab", after].concat());
    }
    for name in [&b""[..], b"\x02a", b"\x02a\xff"] {
        assert!(decode_exact::<Metadata>(&[ONLY_GROUP.0, name].concat()).is_err(), "{name:?}");
    }
}

#[test]
fn malformed_headers_stay_plain() {
    let malformed = headers(&[
        ("windlass-workflow", "order/1/2"),
        ("windlass-unique", "{"),
        ("windlass-keep-expiry", "yes"),
        ("windlass-throttles", "007"),
    ]);
    assert_eq!(Metadata::from(malformed.clone()), Metadata { headers: malformed, ..Metadata::default() });
}

#[test]
fn header_does_not_replace_a_field_that_was_set_before() {
    let mut meta = Metadata { group: Some("a".to_owned()), ..Metadata::default() };
    meta.add_header(header::GROUP.to_owned(), "b".to_owned());
    assert_eq!(Metadata::from(meta.to_headers()).group(), Some("a"));
}

#[test]
fn no_header_of_a_client_can_pass_for_the_state_of_the_server() {
    let forged =
        [(header::WORKFLOW, "x"), (header::WORKFLOW, MEMBER), (header::WORKFLOW, MEMBER), ("a", "b")];
    let mut meta = Metadata::from(headers(&forged));
    meta.remove_run_state();
    assert_eq!(meta.to_headers(), headers(&[("a", "b")]));
    meta.run.membership =
        Some(Membership { workflow: WorkflowId(JobId([7; 16])), node: u16::MAX, member: u64::MAX });
    assert_eq!((meta.to_headers().len(), meta.counted_headers()), (2, (1, 2)));
}
