//! Records the final state of a job whose data has been deleted. The entry is kept for as long as the job's
//! id is needed to detect duplicates.

use crate::time::Timestamp;

/// The final state of a job whose record has been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum End {
    /// The job succeeded.
    Succeeded,
    /// The job was cancelled.
    Cancelled,
    /// The job expired.
    Expired,
    /// The job was deleted, and must not be shown any more.
    Deleted,
}

impl End {
    pub(super) const ALL: [End; 4] = [End::Succeeded, End::Cancelled, End::Expired, End::Deleted];
}

/// The index entry that remains for an ended job after its data has been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ended {
    /// How the job ended.
    pub how: End,
    /// Whether a client library generated the id, which then contains the job's arrival time. Otherwise the
    /// application chose the id.
    pub made: bool,
    /// The time until which the id is kept to detect duplicates.
    pub until: Timestamp,
}

impl Ended {
    /// The entry for a successful job that was stored in a chunk. Its id counts as a duplicate for as long as
    /// the chunk's list of ids is stored.
    pub(crate) const IN_BULK: Ended = Ended { how: End::Succeeded, made: true, until: Timestamp(u64::MAX) };

    /// Encodes the final state (`how`) and the origin of the id (`made`) as a reserved sequence number, which
    /// is larger than that of any stored job.
    pub(super) fn seq(how: End, made: bool) -> u64 {
        u64::MAX - (2 * how as u64 + u64::from(made))
    }
}

/// The first of the sequence numbers that are reserved for entries of ended jobs.
pub(super) const ENDED_SEQS: u64 = u64::MAX - 255;
