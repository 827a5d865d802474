//! Describes the children of `run_all`, so that a later run notices if it passes other jobs.
//!
//! [`digests_agree`](windlass_core::workflow::digests_agree) compares only the parts that two digests share.
//! Each field of the payloads has its own part, so a deployment may add or remove fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use sha2::{Digest, Sha256};
use windlass_core::workflow::DIGEST_BYTES_MAX;

use crate::job::Job;

/// The number of parts that fit into a digest. Each has a name of 6 digits, a value of 8, and two separators.
const PARTS_MAX: usize = DIGEST_BYTES_MAX / 16;

pub(super) fn digest_of(jobs: &[Job]) -> String {
    let mut parts = BTreeMap::from([("count".to_owned(), Sha256::new_with_prefix(jobs.len().to_string()))]);
    // The kinds are in the name of this part, so it is not compared after a kind was renamed. Its value
    // detects a change in the order of the jobs.
    let kinds: BTreeSet<&str> = jobs.iter().map(Job::kind).collect();
    let order = parts.entry(format!("kinds {kinds:?}")).or_default();
    jobs.iter().for_each(|job| order.update(format!("{:?}", job.kind())));
    let mut ranks = BTreeMap::new();
    for (index, job) in jobs.iter().enumerate() {
        let (data, next_rank) = (&job.payload().data, ranks.len());
        let payload = serde_json::from_slice(data).unwrap_or_else(|_| hex(&Sha256::digest(data)).into());
        let mut fields = BTreeMap::new();
        collect(&payload, ranks.entry(job.kind()).or_insert(next_rank).to_string(), &mut fields);
        for (path, mut values) in fields {
            if parts.len() < PARTS_MAX || parts.contains_key(&path) {
                // An array may come from a `HashSet`, whose order differs between runs.
                values.sort_unstable();
                parts.entry(path).or_default().update(format!("{index} {values:?}"));
            }
        }
    }
    // The libraries of other languages encode values differently. The prefix keeps their parts from being
    // compared with these.
    let name = |path: &str| hex(&Sha256::digest(format!("rust {path}"))[..3]);
    let parts: BTreeMap<_, _> =
        parts.into_iter().map(|(path, hash)| (name(&path), hash.finalize())).collect();
    Vec::from_iter(parts.iter().map(|(name, hash)| format!("{name}:{}", hex(&hash[..4])))).join(",")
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

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|it| char::from_digit(it.into(), 16))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use windlass_core::workflow::digests_agree;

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
    fn digest_of_many_fields_fits_the_limit() {
        let fields: BTreeMap<_, _> = (0..500).map(|number| (number.to_string(), number)).collect();
        assert!(digest(&json!([["pay", fields]])).len() <= DIGEST_BYTES_MAX);
    }
}
