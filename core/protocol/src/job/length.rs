//! Defines the length of a queue, which counts jobs and the bytes of their payloads.

use std::iter::Sum;
use std::ops::{Add, Sub};

use super::{JobSpec, Payload};

/// A number of jobs and the size of their payloads. It is also used as a limit on both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Length {
    /// The number of jobs.
    pub jobs: u64,
    /// The total size of the payloads in bytes, without kinds and headers.
    pub bytes: u64,
}

impl Length {
    /// No limit.
    pub const MAX: Length = Length { jobs: u64::MAX, bytes: u64::MAX };

    /// Returns the `Length` of a queue that holds only this job.
    pub fn of(job: &JobSpec) -> Length {
        Length { jobs: 1, bytes: job.payload.data.len() as u64 }
    }

    /// Returns the length by which a queue grows if the payload of a waiting job is replaced.
    pub fn growth(old: &Payload, new: &Payload) -> Length {
        Length { jobs: 0, bytes: new.data.len().saturating_sub(old.data.len()) as u64 }
    }

    /// Whether this length has more jobs or more bytes than `max`.
    pub fn exceeds(self, max: Length) -> bool {
        self.jobs > max.jobs || self.bytes > max.bytes
    }
}

impl Add for Length {
    type Output = Length;

    fn add(self, other: Length) -> Length {
        Length { jobs: self.jobs.saturating_add(other.jobs), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

impl Sub for Length {
    type Output = Length;

    fn sub(self, other: Length) -> Length {
        Length { jobs: self.jobs.saturating_sub(other.jobs), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl Sum for Length {
    fn sum<I: Iterator<Item = Length>>(lengths: I) -> Length {
        lengths.fold(Length::default(), Add::add)
    }
}

/// The jobs of a queue, as far as they matter to its subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueLoad {
    /// The ready jobs.
    pub ready: Length,
    /// The ready, scheduled and retrying jobs.
    pub waiting: Length,
    /// The operator's limits on `waiting`.
    pub waiting_max: Length,
    /// Whether a worker wants a job and may start one, but can run none of the ready ones.
    pub is_starved: bool,
}
