//! Compares the digests that describe the children of a job.

use std::collections::BTreeMap;

/// The maximum length of a digest, in bytes.
pub const DIGEST_BYTES_MAX: usize = 2_048;

/// Returns whether two digests can describe the same children.
///
/// A digest consists of `name:value` pairs that are separated by commas. Only the names that both have are
/// compared, because a deployment may add a parameter to the children or rename them. A part without a colon
/// has the empty name.
pub fn digests_agree(first: &str, second: &str) -> bool {
    let first: BTreeMap<_, _> = pairs(first).collect();
    pairs(second).all(|(name, value)| first.get(name).is_none_or(|known| *known == value))
}

fn pairs(digest: &str) -> impl Iterator<Item = (&str, &str)> {
    digest.split(',').map(|pair| pair.split_once(':').unwrap_or(("", pair)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_names_are_compared() {
        for (first, second, agree) in [
            ("a:1,b:2", "b:2,a:1,c:3", true),
            ("a:1,b:2", "a:1,b:3", false),
            ("abc", "abc", true),
            ("abc", "abd", false),
            ("abc", "a:1", true),
        ] {
            assert_eq!(
                (digests_agree(first, second), digests_agree(second, first)),
                (agree, agree),
                "{first}"
            );
        }
    }
}
