//! Defines the responses with which a server sends a backup.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// A backup that the server has started, and whose archive can now be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupView {
    /// Identifies the backup in further requests.
    pub id: u64,
    /// When the backup was started. It contains every change that was confirmed before this time.
    pub taken_at: Timestamp,
    /// The approximate size of the archive in bytes. The real size may be larger or smaller.
    pub estimated_bytes: u64,
}

/// Consecutive bytes of a backup's archive.
#[derive(Clone, PartialEq, Eq, Default, Encode, Decode, Serialize)]
pub struct BackupPart {
    /// At most [`BACKUP_PART_BYTES_MAX`](crate::limits::BACKUP_PART_BYTES_MAX) bytes.
    pub data: Vec<u8>,
    /// Whether the archive ends with this part.
    pub is_last: bool,
}

/// Omits the data, because it contains payloads and passwords.
impl fmt::Debug for BackupPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupPart").field("bytes", &self.data.len()).field("is_last", &self.is_last).finish()
    }
}

/// The namespace that a restore creates.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartRestore {
    /// The name, which must be free.
    pub name: crate::namespace::NamespaceName,
    /// A new random id, which also identifies the restore.
    pub id: crate::namespace::NamespaceId,
    /// The settings.
    pub settings: crate::requests::NamespaceChange,
    /// The epoch of the backup's store. The namespace gets a higher one.
    pub epoch: u64,
}

/// Keys and values of a backup. They are left out of debug output, because they can contain secrets.
#[derive(Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct RestoreRecords(pub Vec<(Vec<u8>, Vec<u8>)>);

impl std::fmt::Debug for RestoreRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} records", self.0.len())
    }
}

/// The state of the backup of one namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BackupStatus {
    /// The age of the oldest confirmed change that cannot be restored, in milliseconds.
    pub lag_ms: u64,
    /// Whether the last upload has failed.
    pub is_failing: bool,
    /// The oldest time that can be restored.
    pub oldest: Option<Timestamp>,
    /// The number of gaps since then, whose times cannot be restored.
    pub gaps: usize,
}
