//! Maps Faktory job ids (jids), which are any text of at least eight bytes, to 128-bit Windlass job ids.
//!
//! The copies of a message share one UUID, so a process that runs two at once gets the second as
//! `UUID@QUEUE`.

use sha2::{Digest, Sha256};
use windlass_core::id::JobId;

/// Minimum length of a jid, in bytes.
pub(super) const JID_BYTES_MIN: usize = 8;
/// Maximum length of a jid, in bytes. Real clients use far shorter ones.
pub(super) const JID_BYTES_MAX: usize = 1_024;
/// Maximum number of jobs in one queue that share a jid and can still be looked up by it.
pub(super) const COPIES_MAX: u8 = 16;

/// Returns the job id for `jid`. `copy` distinguishes several jobs with the same jid. A UUID in canonical
/// form is used unchanged, so that it looks the same on every port. Any other jid is hashed into a version 8
/// UUID (RFC 9562 §5.8).
pub(super) fn job_id(jid: &str, copy: u8) -> JobId {
    if copy == 0
        && let Some(id) = as_uuid(jid)
    {
        return id;
    }
    hashed(Sha256::new().chain_update(b"windlass faktory jid ").chain_update([copy]).chain_update(jid))
}

/// Builds a version 8 UUID from a hash.
fn hashed(hash: Sha256) -> JobId {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash.finalize()[..16]);
    bytes[6] = (bytes[6] & 0x0f) | 0x80;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    JobId(bytes)
}

/// Hashes the full text of a `PUSH` and returns the hash as a job id, called the receipt. The queue keeps the
/// receipt for a while, to distinguish a retried `PUSH` from a different job with the same jid.
pub(super) fn receipt(text: &str) -> JobId {
    hashed(Sha256::new().chain_update(b"windlass faktory push ").chain_update(text))
}

/// Parses `jid` as a job id if it is a UUID in exactly the canonical form.
fn as_uuid(jid: &str) -> Option<JobId> {
    let id: JobId = jid.parse().ok()?;
    (id.to_string() == jid).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jid_in_uuid_form_is_used_as_the_job_id_and_other_jids_get_distinct_ids() {
        let uuid = "01890a5d-ac96-774b-bcce-b302099a8057";
        assert_eq!(job_id(uuid, 0).to_string(), uuid);
        let ids = [
            job_id(uuid, 1),
            job_id(&uuid.to_uppercase(), 0),
            job_id(&uuid.replace('-', ""), 0),
            job_id("12345678", 0),
            job_id("12345678", 1),
            job_id("12345679", 0),
        ];
        let distinct: std::collections::BTreeSet<_> = ids.iter().collect();
        assert_eq!(distinct.len(), ids.len());
    }

    /// The mapping is part of the storage format: jobs must still be found by their jid after an upgrade.
    #[test]
    fn mapping_from_jid_to_job_id_is_stable() {
        assert_eq!(job_id("a jid of mine", 0).to_string(), "7dd0e114-0d57-84a0-9842-5e7c91364713");
    }
}
