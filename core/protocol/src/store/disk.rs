//! Describes the space on a store's disk.

use serde::{Deserialize, Serialize};

/// The space of the file system that holds an embedded store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct DiskSpace {
    /// The size of the file system in bytes.
    pub total_bytes: u64,
    /// The free space in bytes.
    pub free_bytes: u64,
    /// New jobs are refused when the free space falls below this many bytes.
    pub reserved_bytes: u64,
}

impl DiskSpace {
    /// Creates the figures of a disk from their sizes in bytes.
    pub fn new(total_bytes: u64, free_bytes: u64, reserved_bytes: u64) -> DiskSpace {
        DiskSpace { total_bytes, free_bytes, reserved_bytes }
    }

    /// Whether the space that is left for new jobs is less than a tenth of the disk and less than 10 GiB.
    pub fn is_running_out(self) -> bool {
        self.free_bytes.saturating_sub(self.reserved_bytes) < (self.total_bytes / 10).min(10 << 30)
    }
}
