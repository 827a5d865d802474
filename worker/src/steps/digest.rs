//! Describes the children of `run_all`, so that a later run notices if it passes other jobs.
//!
//! [`digests_agree`](windlass_protocol::workflow::digests_agree) compares only the parts that two digests
//! share. Each field of the payloads has its own part, so a deployment may add or remove fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use sha2::{Digest, Sha256};
use windlass_protocol::workflow::DIGEST_BYTES_MAX;

use crate::job::Job;

/// The number of parts that fit into a digest. Each has a name of 6 digits, a value of 8, and two separators.
const PARTS_MAX: usize = DIGEST_BYTES_MAX / 16;
/// The number of these parts that options may take from the fields of the payloads.
const OPTION_PARTS_MAX: usize = 32;

pub(super) fn digest_of(jobs: &[Job]) -> String {
    let mut parts = BTreeMap::from([("count".to_owned(), Sha256::new_with_prefix(jobs.len().to_string()))]);
    // The kinds are in the name of this part, so it is not compared after a kind was renamed. Its value
    // detects a change in the order of the jobs.
    let kinds: BTreeSet<&str> = jobs.iter().map(Job::kind).collect();
    let order = parts.entry(format!("kinds {kinds:?}")).or_default();
    jobs.iter().for_each(|job| order.update(format!("{:?}", job.kind())));
    let places = parts.entry("queues and groups".to_owned()).or_default();
    for job in jobs {
        let group = &job.meta().group;
        places.update(format!("{:?} {group:?}", job.queue_name().as_str()));
    }
    let subjects = parts.entry("subjects".to_owned()).or_default();
    jobs.iter().for_each(|job| subjects.update(format!("{:?}", job.meta().subject())));
    parts.extend(orders_of_options(jobs));
    let (mut ranks, mut unstable) = (BTreeMap::new(), BTreeSet::new());
    for (index, job) in jobs.iter().enumerate() {
        let next_rank = ranks.len();
        let rank = *ranks.entry(job.kind()).or_insert(next_rank);
        let fields = fields_of(&job.payload().data, rank);
        if let Some(again) = job.other_encoding.as_deref().map(|data| fields_of(data, rank)) {
            unstable.extend(fields.keys().filter(|path| fields.get(*path) != again.get(*path)).cloned());
        }
        for (path, mut values) in fields {
            if parts.len() < PARTS_MAX || parts.contains_key(&path) {
                // An array may come from a `HashSet`, whose order differs between runs.
                values.sort_unstable();
                parts.entry(path).or_default().update(format!("{index} {values:?}"));
            }
        }
    }
    // A field that is written differently each time, such as an encrypted one, cannot be compared.
    parts.retain(|path, _| !unstable.contains(path));
    // The libraries of other languages encode values differently. The prefix keeps their parts from being
    // compared with these.
    let name = |path: &str| hex::encode(&Sha256::digest(format!("rust {path}"))[..3]);
    let parts: BTreeMap<_, _> =
        parts.into_iter().map(|(path, hash)| (name(&path), hash.finalize())).collect();
    Vec::from_iter(parts.iter().map(|(name, hash)| format!("{name}:{}", hex::encode(&hash[..4])))).join(",")
}

/// Returns a part for each option in which the jobs differ. Its name has the sorted values, so that only
/// their order is compared. A value that is new in each run, such as a trace id, gives another name.
fn orders_of_options(jobs: &[Job]) -> impl Iterator<Item = (String, Sha256)> {
    let mut options = BTreeMap::<&str, Vec<(usize, String)>>::new();
    for (index, job) in jobs.iter().enumerate() {
        let (meta, tags) = (job.meta(), job.spec().options.as_ref().map_or(&[][..], |it| &it.tags));
        let own = [
            (" priority", job.spec().priority.to_string()),
            (" tags", format!("{:?}", BTreeSet::from_iter(tags))),
            (" labels", format!("{:?}", BTreeSet::from_iter(meta.needs()))),
        ];
        for (name, value) in
            own.into_iter().chain(meta.headers.iter().map(|(name, it)| (&**name, it.clone())))
        {
            options.entry(name).or_default().push((index, value));
        }
    }
    options.retain(|_, values| values.len() != jobs.len() || values.iter().any(|it| it.1 != values[0].1));
    options.into_iter().take(OPTION_PARTS_MAX).map(|(name, values)| {
        let mut sorted = Vec::from_iter(values.iter().map(|(_, value)| value));
        sorted.sort_unstable();
        (format!("option {name:?} {sorted:?}"), Sha256::new_with_prefix(format!("{values:?}")))
    })
}

fn fields_of(data: &[u8], rank: usize) -> BTreeMap<String, Vec<String>> {
    let payload = serde_json::from_slice(data).unwrap_or_else(|_| hex::encode(Sha256::digest(data)).into());
    let mut fields = BTreeMap::new();
    collect(&payload, rank.to_string(), &mut fields);
    fields
}

/// Collects the scalars of a value by their paths, which omit the positions in arrays.
fn collect(value: &Value, path: String, fields: &mut BTreeMap<String, Vec<String>>) {
    match value {
        Value::Object(members) => {
            members.iter().for_each(|(name, member)| collect(member, format!("{path}{name:?}"), fields));
        }
        Value::Array(items) => items.iter().for_each(|item| collect(item, path.clone(), fields)),
        scalar => fields.entry(path).or_default().push(scalar.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use windlass_protocol::workflow::digests_agree;

    use super::*;

    fn digest(jobs: &Value) -> String {
        let job = |it: &Value| Job::new(it[0].as_str().unwrap(), &it[1]).unwrap();
        digest_of(&jobs.as_array().unwrap().iter().map(job).collect::<Vec<_>>())
    }

    #[test]
    fn digest_survives_a_deployment_but_not_other_values() {
        let first = digest(&json!([["pay", {"id": 1, "tags": ["a", "b"]}], ["mail", {"id": 2}]]));
        for (jobs, agrees) in [
            (json!([["pay", {"id": 1, "tags": ["b", "a"]}], ["mail", {"id": 2}]]), true),
            (json!([["pay", {"id": 1, "tags": ["a", "b"]}], ["mail", {"id": 2, "tags": ["c"]}]]), true),
            (json!([["transfer", {"id": 1}], ["mail", {"id": 2}]]), true),
            (json!([["pay", {"id": 2, "tags": ["a", "b"]}], ["mail", {"id": 1}]]), false),
            (json!([["mail", {"id": 1}], ["pay", {"id": 2}]]), false),
            (json!([["pay", {"id": 1, "tags": ["a"]}], ["mail", {"id": 2}]]), false),
            (json!([["pay", {"id": 1, "tags": ["a", "b"]}]]), false),
        ] {
            assert_eq!(digests_agree(&first, &digest(&jobs)), agrees, "{jobs}");
        }
    }

    #[test]
    fn digest_covers_queues_and_groups() {
        let digest = |queue: &str, groups: [&str; 2]| {
            digest_of(&groups.map(|it| Job::of_kind("k").queue(queue).group(it)))
        };
        assert!(digests_agree(&digest("q", ["a", "b"]), &digest("q", ["a", "b"])));
        assert!(!digests_agree(&digest("q", ["a", "b"]), &digest("q", ["b", "a"])));
        assert!(!digests_agree(&digest("q", ["a", "b"]), &digest("r", ["a", "b"])));
    }

    #[test]
    fn digest_covers_the_order_of_each_option_but_not_new_values() {
        let options: [fn(Job, &str) -> Job; 5] = [
            |job, it| job.subject(it),
            |job, it| job.tag(it),
            |job, it| job.needs([it]),
            |job, it| job.header("tenant", it),
            |job, it| job.priority((it == "a").into()),
        ];
        for option in options {
            let digest = |values: [&str; 2]| {
                let job = || Job::of_kind("k").header("request", rand::random::<u64>().to_string());
                digest_of(&values.map(|it| option(job(), it)))
            };
            assert!(digests_agree(&digest(["a", "b"]), &digest(["a", "b"])));
            assert!(!digests_agree(&digest(["a", "b"]), &digest(["b", "a"])));
        }
    }

    #[test]
    fn digest_skips_only_a_field_that_is_written_differently_each_time() {
        #[derive(serde::Serialize)]
        struct Contact {
            id: u8,
            #[serde(serialize_with = "seal")]
            name: (),
        }
        fn seal<S: serde::Serializer>((): &(), out: S) -> Result<S::Ok, S::Error> {
            out.serialize_u64(rand::random())
        }
        let job =
            |id| crate::room::watch_blocking(None, || Job::new("k", &Contact { id, name: () }).unwrap());
        assert!(digests_agree(&digest_of(&[job(1)]), &digest_of(&[job(1)])));
        assert!(!digests_agree(&digest_of(&[job(1)]), &digest_of(&[job(2)])));
    }

    #[test]
    fn digest_of_many_fields_fits_the_limit() {
        let fields: BTreeMap<_, _> = (0..500).map(|number| (number.to_string(), number)).collect();
        assert!(digest(&json!([["pay", fields]])).len() <= DIGEST_BYTES_MAX);
    }
}
