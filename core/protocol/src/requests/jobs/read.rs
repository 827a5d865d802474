//! Deserialises the parts of a job's JSON that need custom code, so that a job can be read back from an API
//! response.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::value::RawValue;

use crate::id::WorkerId;
use crate::job::Payload;

/// A payload that is not JSON.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Coded {
    content_type: String,
    base64: String,
}

/// Returns whether JSON has the form in which other content is written.
pub(crate) fn looks_coded(json: &[u8]) -> bool {
    serde_json::from_slice::<Coded>(json).is_ok() && json.trim_ascii_start().starts_with(b"{")
}

/// Deserialises a payload, which is either any JSON value or `{"content_type", "base64"}`.
pub(crate) fn payload<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Payload, D::Error> {
    let json = Box::<RawValue>::deserialize(deserializer)?;
    // Serde would also read a list of two strings as this struct.
    let coded = serde_json::from_str(json.get()).ok().filter(|_| json.get().starts_with('{'));
    let Some(Coded { content_type, base64 }) = coded else {
        return Ok(Payload::json(json.get().to_owned().into_bytes()));
    };
    let data = decoded(&base64).ok_or_else(|| D::Error::custom("the payload is not valid base64"))?;
    Ok(Payload { content_type, data: data.into() })
}

/// Deserialises a result like a payload, except that `null` means no result.
pub(crate) fn optional_payload<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Payload>, D::Error> {
    payload(deserializer).map(|payload| Some(payload).filter(|payload| &payload.data[..] != b"null"))
}

/// Decodes Base64 with padding (RFC 4648 §4).
fn decoded(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// JSON contains only the first twelve hexadecimal digits of a worker's id, so the remaining digits are set
/// to zero.
impl<'de> Deserialize<'de> for WorkerId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WorkerId, D::Error> {
        let text = String::deserialize(deserializer)?;
        let id = uuid::Uuid::try_parse(&format!("{text:0<32}")).ok().filter(|_| text.len() == 12);
        id.map(|id| WorkerId(id.into_bytes()))
            .ok_or_else(|| D::Error::custom("a worker id must have 12 hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::id::QueueName;
    use crate::job::header;
    use crate::job::{AttemptOutcome, JobState};
    use crate::requests::{AttemptView, JobPage, JobView, view};
    use crate::retry::Backoff;
    use crate::store::token::Token;
    use crate::time::Timestamp;

    fn job(payload: Payload, result: Option<Payload>) -> JobView {
        JobView {
            id: "0190a7de-1234-7000-8000-000000000001".parse().expect("an id"),
            queue: QueueName::new("mail").expect("a name"),
            kind: "send_email".to_owned(),
            state: JobState::Running,
            priority: -3,
            payload,
            enqueued_at: Timestamp(5),
            run_at: Timestamp(6),
            ended_at: None,
            expires_at: Some(Timestamp(7)),
            timeout_ms: Some(8),
            attempt: 2,
            max_attempts: 20,
            backoff: Backoff::default(),
            retention_ms: None,
            crashes: 1,
            attempts: vec![AttemptView {
                attempt: 1,
                worker: WorkerId([1, 2, 3, 4, 5, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
                worker_name: "w".to_owned(),
                started_at: Timestamp(1),
                ended_at: Some(Timestamp(2)),
                outcome: Some(AttemptOutcome::Failed),
                error: "no".to_owned(),
                token: Some(Token { epoch: 3, delivery: 4 }),
            }],
            result,
            reason: String::new(),
            progress: Some((4, "40 rows".to_owned())),
            cancel_requested: true,
            tags: vec!["a".to_owned()],
            meta: vec![("tenant".to_owned(), "acme".to_owned())].into(),
        }
    }

    #[test]
    fn job_round_trips_through_json() {
        let binary =
            |data: &[u8]| Payload { content_type: "image/png".to_owned(), data: data.to_vec().into() };
        let json = |text: &str| Payload::json(text.as_bytes().to_vec());
        let payloads = [
            json(r#"{"to": "ada", "n": [1.50]}"#),
            json("null"),
            json("\"text\""),
            binary(b""),
            binary(b"\0\xff7"),
        ];
        for payload in payloads {
            let jobs = vec![job(payload.clone(), Some(binary(b"abcd"))), job(payload, None)];
            let page = JobPage { jobs, next: Some("x".to_owned()), scanned: 2 };
            let shown = serde_json::to_string(&page).expect("JSON");
            assert_eq!(serde_json::from_str::<JobPage>(&shown).expect(&shown), page);
            let value = serde_json::to_value(&page).expect("JSON");
            assert_eq!(serde_json::from_value::<JobPage>(value).expect(&shown).jobs.len(), 2);
        }
    }

    #[test]
    fn job_json_has_separate_keys_for_group_needs_and_unique() {
        let derived_keys = |job: &JobView| {
            let shown = serde_json::to_value(job).expect("JSON");
            assert_eq!(shown["headers"], json!(job.meta.to_headers()));
            json!([shown["group"], shown["needs"], shown["unique"]])
        };
        let mut job = job(Payload::json("1"), None);
        assert_eq!(derived_keys(&job), json!([null, [], null]));
        let options = [
            (header::GROUP, "acme"),
            (header::NEEDS, "eu, gpu"),
            (header::UNIQUE, r#"{"key":"k","until":"start"}"#),
        ];
        options.into_iter().for_each(|(name, value)| job.meta.add_header(name.to_owned(), value.to_owned()));
        assert_eq!(derived_keys(&job), json!(["acme", ["eu", "gpu"], {"key": "k", "until": "start"}]));
        let shown = serde_json::to_string(&job).expect("JSON");
        assert_eq!(serde_json::from_str::<JobView>(&shown).expect(&shown), job);
    }

    #[test]
    fn base64_round_trips_and_malformed_input_is_refused() {
        for length in 0..20_u8 {
            let data: Vec<u8> = (0..length).map(|n| n.wrapping_mul(73)).collect();
            assert_eq!(decoded(&view::base64(&data)).as_ref(), Some(&data));
        }
        for bad in ["A", "AA", "AAA", "A===", "====", "AA=A", "A\u{e4}A", "AAAA=", "-_-_"] {
            assert_eq!(decoded(bad), None, "{bad}");
        }
    }
}
