//! Tests the parsing of request bodies and batch lines, and the errors for invalid ones.

use super::*;
use crate::retry::Backoff;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn spec(text: &str) -> Result<(Option<QueueName>, JobSpec), BodyError> {
    one(text.as_bytes()).and_then(|body| body.into_spec(blank(), NOW))
}

fn refusal(text: &str) -> String {
    spec(text).unwrap_err().to_string()
}

#[test]
fn payload_is_kept_byte_for_byte() {
    let text = r#"{"kind":"k","payload":{"n": 12345678901234567890, "x":1.10,  "s":"\u00e9"}}"#;
    let (queue, spec) = spec(text).unwrap();
    assert_eq!(queue, None);
    assert_eq!(spec.payload.data, r#"{"n": 12345678901234567890, "x":1.10,  "s":"\u00e9"}"#);
    assert!(spec.options.is_none());
}

#[test]
fn byte_order_mark_is_ignored() {
    let marked = |text: &str| format!("\u{feff}{text}");
    assert!(spec(&marked(r#"{"kind":"k"}"#)).is_ok());
    assert_eq!(many(marked(r#" [{"kind":"k"}]"#).as_bytes()).map(|jobs| jobs.len()), Ok(1));
    let utf16: Vec<u8> = "\u{feff}{}".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(one(&utf16).unwrap_err().to_string().contains("not UTF-8"));
}

#[test]
fn unknown_keys_are_refused_with_a_suggestion() {
    assert_eq!(
        refusal(r#"{"kind":"k","max_attemps":3}"#),
        "there is no key \"max_attemps\" (line 1 column 25); did you mean \"max_attempts\"?"
    );
    assert!(refusal(r#"{"task":"k"}"#).ends_with("did you mean \"kind\"?"));
    assert!(refusal(r#"{"kind":"k","args":[1]}"#).ends_with("did you mean \"payload\"?"));
    assert!(refusal(r#"{"kind":"k","zzzzzz":3}"#).contains("the keys are queue, kind"));
    assert!(refusal(r#"{"kind":"k","backoff":{"policy":"fixed","delay":3}}"#).contains("\"delay"));
}

#[test]
fn times_are_accepted_as_milliseconds_or_rfc_3339_but_not_as_seconds() {
    for at in ["\"2030-01-31T09:30:00.250+01:00\"", "1896078600250"] {
        let (_, spec) = spec(&format!(r#"{{"kind":"k","run_at":{at}}}"#)).unwrap();
        assert_eq!(spec.run_at, RunAt::At(Timestamp(1_896_078_600_250)));
    }
    assert!(refusal(r#"{"kind":"k","run_at":1896078600}"#).contains("looks like seconds"));
    assert!(refusal(r#"{"kind":"k","run_at":"tomorrow"}"#).contains("RFC 3339"));
    assert!(refusal(r#"{"kind":"k","run_at":1896078600250,"delay_ms":1}"#).contains("not both"));
    // As computed in Python: (time.time() + 60) * 1000.
    let (_, spec_of_float) = spec(r#"{"kind":"k","run_at":1896078600249.7651}"#).unwrap();
    assert_eq!(spec_of_float.run_at, RunAt::At(Timestamp(1_896_078_600_250)));
    assert_eq!(spec(r#"{"kind":"k","delay_ms":1500.0}"#).unwrap().1.run_at, RunAt::AfterMs(1_500));
    assert!(refusal(r#"{"kind":"k","delay_ms":"1 s"}"#).contains("a whole number of milliseconds"));
    assert!(refusal(r#"{"kind":"k","run_at":true}"#).contains("milliseconds since 1970"));
    let (_, expires) = spec(r#"{"kind":"k","expires_in_ms":5}"#).unwrap();
    assert_eq!(expires.options.unwrap().expires_at, Some(NOW.plus_ms(5)));
}

#[test]
fn invalid_values_and_malformed_json_give_different_errors() {
    let malformed = |text: &str| matches!(spec(text), Err(BodyError::Malformed(_)));
    assert!(malformed("{") && malformed("") && !malformed("{}"));
    assert_eq!(refusal(r#"{"kind":"k","priority":300}"#), "priority must be from -128 to 127, not 300");
    assert!(!malformed(r#"{"kind":"k","queue":""}"#));
    assert!(refusal("{\n  \"kind\": tru\n}").contains("at line "));
}

#[test]
fn fields_omitted_from_a_body_are_taken_from_the_default_job() {
    let mut base = JobSpec::new("shell", Payload::json("1"));
    base.priority = 3;
    base.options_mut().max_attempts = Some(5);
    let (_, spec) = one(br#"{"tags":["a"],"payload":2}"#).unwrap().into_spec(base, NOW).unwrap();
    let options = spec.options.clone().unwrap();
    assert_eq!((spec.kind.as_str(), spec.priority, &spec.payload.data[..]), ("shell", 3, &b"2"[..]));
    assert_eq!((options.max_attempts, options.tags), (Some(5), vec!["a".to_owned()]));
}

#[test]
fn every_backoff_policy_is_parsed() {
    for text in [
        r#"{"policy":"fixed","delay_ms":5}"#,
        r#"{"policy":"exponential","base_ms":5,"factor_tenths":15,"max_ms":100,"jitter_percent":10}"#,
        r#"{"policy":"list","delays_ms":[1,2,3]}"#,
    ] {
        let body = format!(r#"{{"kind":"k","backoff":{text}}}"#);
        let expected: Backoff = serde_json::from_str(text).unwrap();
        assert_eq!(spec(&body).unwrap().1.options.unwrap().backoff, Some(expected));
    }
}

#[test]
fn backoff_may_be_written_as_on_the_command_line() {
    let read = spec(r#"{"kind":"k","backoff":"exp:1s:1.5:1m~20"}"#).unwrap().1.options.unwrap().backoff;
    let expected =
        Backoff::Exponential { base_ms: 1_000, factor_tenths: 15, max_ms: 60_000, jitter_percent: 20 };
    assert_eq!(read, Some(expected));
}

/// With `--batch`, an omitted payload is taken from the command line, but an explicit `null` is kept.
#[test]
fn explicit_null_payload_overrides_the_default_payload() {
    let base = || JobSpec::new("shell", Payload::json("{\"a\":1}"));
    let payload =
        |text: &'static str| one(text.as_bytes()).unwrap().into_spec(base(), NOW).unwrap().1.payload.data;
    assert_eq!(payload(r#"{"kind":"a","payload":null}"#), "null");
    assert_eq!(payload(r#"{"kind":"b"}"#), "{\"a\":1}");
}

/// Data-frame libraries such as pandas write an integer column as floats if one of its values is missing.
#[test]
fn integer_may_be_written_as_a_float() {
    let (_, spec) = spec(r#"{"kind":"k","priority":-5.0,"max_attempts":3.0}"#).unwrap();
    assert_eq!((spec.priority, spec.options.unwrap().max_attempts), (-5, Some(3)));
}

/// The CloudEvents endpoint and the command line treat non-JSON payloads in the same way.
#[test]
fn non_json_payload_is_read_from_a_json_string() {
    let payload = |content_type: &str, payload: &str| {
        let body = format!(r#"{{"kind":"k","content_type":"{content_type}","payload":{payload}}}"#);
        spec(&body).unwrap().1.payload
    };
    assert_eq!(payload("text/plain", r#""h\u00e9 \"you\"""#).data, "hé \"you\"");
    assert_eq!(payload("application/xml", "\"<a/>\"").data, "<a/>");
    assert_eq!(payload("text/plain", "5").data, "5");
    assert_eq!(payload("application/vnd.acme+json", "\"hello\"").data, "\"hello\"");
    assert_eq!(payload("application/json", "\"hello\"").data, "\"hello\"");
}

#[test]
fn error_names_the_key_and_the_expected_value() {
    for (body, message) in [
        (r#"{"kind":"k","priority":"5"}"#, r#"priority must be a whole number, not the string "5""#),
        (r#"{"kind":"k","priority":5.5}"#, "priority must be a whole number, not 5.5"),
        (r#"{"kind":5}"#, "kind must be a string, not 5"),
        (
            r#"{"kind":"k","backoff":"exp"}"#,
            "backoff: write fixed:5s, exp:1s:2:1h or list:1s,5s,1m, and append ~20 for 20 % jitter",
        ),
        (
            r#"{"kind":"k","backoff":["fixed",5]}"#,
            r#"backoff must be an object or a string such as "exp:1s:2:1h", not a list"#,
        ),
        (
            r#"{"kind":"k","backoff":{"policy":"fixed","delay_ms":true}}"#,
            "backoff.delay_ms must be a whole number of milliseconds, not true",
        ),
        (r#"{"kind":"k","backoff":{}}"#, r#"backoff: the key "policy" is missing"#),
        (r#"{"kind":"k","tags":["a",5]}"#, "tags (value 2) must be a string, not 5"),
        (r#"{"kind":"k","tags":"a"}"#, r#"tags must be a list, not the string "a""#),
        (r#"{"kind":"k","kind":"l"}"#, r#"the key "kind" appears twice"#),
        (r#"{"kind":"k","headers":{"x":"1","x":"2"}}"#, r#"headers: the header "x" appears twice"#),
        (r#"{"kind":"k","max_attempts":-1}"#, "max_attempts must be from 1 to 10000"),
        (
            r#"{"kind":"k","queue":""}"#,
            "queue: a queue name must be 1 to 128 bytes long, or up to 255 over AMQP",
        ),
        (
            r#"["default","a",{"x":1}]"#,
            "the body is a list; send one job as an object, or send the list to /api/v1/jobs/batch",
        ),
    ] {
        assert_eq!(refusal(body), message, "{body}");
    }
}

#[test]
fn batch_error_gives_the_position_of_the_job_starting_at_1() {
    let refused = |text: &str| many(text.as_bytes()).unwrap_err().to_string();
    for batch in [
        r#"[{"kind":"a"},{"kind":"b","priority":"5"}]"#,
        r#"{"jobs":[{"kind":"a"},{"kind":"b","priority":"5"}]}"#,
    ] {
        assert_eq!(refused(batch), r#"job 2: priority must be a whole number, not the string "5""#);
    }
    assert_eq!(refused(r#"[{"kind":"a"},["b"]]"#), "job 2: this must be an object, not a list");
    assert!(refused("{\"kind\":\"a\"}\n{\"kind\":\"b\"}\n").contains("JSON Lines"));
    assert!(refused(r#"{"kind":"a"}"#).contains("send it to /api/v1/jobs,"));
    assert!(refused(r#"{"job":[]}"#).contains("did you mean \"jobs\""));
}

#[test]
fn whitespace_around_names_is_trimmed() {
    let (_, spec) =
        spec("{\"kind\":\" send_email\u{a0}\",\"tags\":[\"\",\"vip \\u200b\"],\"headers\":{\"x \":\" y\"}}")
            .unwrap();
    let options = spec.options.unwrap();
    assert_eq!((spec.kind.as_str(), options.tags), ("send_email", vec!["vip".to_owned()]));
    assert_eq!(options.meta.headers, [("x".to_owned(), " y".to_owned())]);
    assert!(refusal(r#"{"kind":"send\u200b_email"}"#).contains("U+200B"));
    assert!(refusal(r#"{"kind":" "}"#).contains("1 to 255 bytes"));
}
