//! Chooses the namespace of a job by rendezvous hashing. Each namespace gets a score for the job, and the
//! highest score wins. Adding a namespace therefore moves only the jobs that the new namespace wins.
//!
//! The Python and TypeScript packages compute the same scores, and `worker/spread-vectors.json` tests all
//! three. The result must never change, because it would separate the jobs of a group during an upgrade.

use std::cmp::Reverse;

use windlass_protocol::job::JobSpec;
use windlass_protocol::namespace::NamespaceName;

/// The names of the namespaces, each with its hash.
#[derive(Debug)]
pub(super) struct Rendezvous(Vec<(NamespaceName, u32)>);

impl Rendezvous {
    pub(super) fn new(names: impl IntoIterator<Item = NamespaceName>) -> Rendezvous {
        let hashed = |name: NamespaceName| {
            let seed = hash(name.as_str().as_bytes());
            (name, seed)
        };
        Rendezvous(names.into_iter().map(hashed).collect())
    }

    pub(super) fn name(&self, index: usize) -> &NamespaceName {
        &self.0[index].0
    }

    /// Returns the index of the namespace for a job's group, else for its unique key, else for its id.
    pub(super) fn of_job(&self, job: &JobSpec) -> usize {
        if let Some(group) = job.options.as_ref().and_then(|options| options.group()) {
            return self.of_bytes(group.as_bytes());
        }
        match job.unique() {
            Some(unique) => self.of_bytes(&unique.key_of(&job.kind, &job.payload).0),
            None => job.id.map_or(0, |id| self.of_bytes(&id.0)),
        }
    }

    pub(super) fn of_bytes(&self, bytes: &[u8]) -> usize {
        let key = hash(bytes);
        // The name breaks ties, so that the order of the list never matters.
        let rank = |index: &usize| (Reverse(mix(key ^ self.0[*index].1)), &self.0[*index].0);
        (0..self.0.len()).min_by_key(rank).unwrap_or_default()
    }
}

/// Returns the 32-bit FNV-1a hash, mixed because its low bits are weak for short inputs.
fn hash(bytes: &[u8]) -> u32 {
    mix(bytes.iter().fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)))
}

/// Applies the 32-bit finaliser of `MurmurHash3`.
fn mix(value: u32) -> u32 {
    let value = (value ^ (value >> 16)).wrapping_mul(0x85eb_ca6b);
    let value = (value ^ (value >> 13)).wrapping_mul(0xc2b2_ae35);
    value ^ (value >> 16)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::value::RawValue;
    use windlass_protocol::requests::body;

    use super::*;

    fn numbered(count: usize) -> Rendezvous {
        Rendezvous::new((0..count).map(|n| format!("orders-{n}").parse().expect("a valid name")))
    }

    #[derive(Deserialize)]
    struct Vectors {
        namespaces: Vec<NamespaceName>,
        cases: Vec<Case>,
    }

    #[derive(Deserialize)]
    struct Case {
        job: Box<RawValue>,
        namespace: NamespaceName,
    }

    #[test]
    fn jobs_get_the_namespaces_of_the_shared_test_vectors() {
        let Vectors { namespaces, cases } =
            serde_json::from_str(include_str!("../../spread-vectors.json")).expect("valid vectors");
        let both = [Rendezvous::new(namespaces.clone()), Rendezvous::new(namespaces.into_iter().rev())];
        assert!(!cases.is_empty());
        for Case { job, namespace } in cases {
            let parsed = body::one(job.get().as_bytes()).expect("valid JSON");
            let (_, spec) = parsed.into_spec(body::blank(), crate::job::now()).expect("a valid job");
            for rendezvous in &both {
                assert_eq!(rendezvous.name(rendezvous.of_job(&spec)), &namespace, "{job}");
            }
        }
    }

    #[test]
    fn groups_are_spread_evenly_and_move_only_to_an_added_namespace() {
        const GROUPS: usize = 20_000;
        for count in [2, 3, 6, 16] {
            let (before, after, mut sizes) = (numbered(count - 1), numbered(count), vec![0; count]);
            for group in (0..GROUPS).map(|n| format!("customer-{n}")) {
                let (old, new) = (before.of_bytes(group.as_bytes()), after.of_bytes(group.as_bytes()));
                assert!(new == old || new == count - 1, "{group} moved from {old} to {new}");
                sizes[new] += 1;
            }
            let even = GROUPS / count;
            assert!(sizes.iter().all(|size: &usize| size.abs_diff(even) < even / 10), "{sizes:?}");
        }
    }
}
