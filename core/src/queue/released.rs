//! Converts the released commands that change a single setting to a [`SettingsChange`], which is the only
//! form that the queue applies. The server still sends [`Command::SetPaused`] and [`Command::SetRetention`].
//! The others remain because they are part of the public API.

use super::command::Command;
use crate::requests::{RetentionChange, SettingsChange};

impl Command {
    /// Returns the equivalent change, or `None` if the command has no such equivalent.
    pub(super) fn into_settings(self) -> Option<SettingsChange> {
        let unchanged = SettingsChange::default();
        Some(match self {
            Command::ChangeSettings { change, .. } => *change,
            Command::SetPaused { paused, .. } => SettingsChange { paused: Some(Some(paused)), ..unchanged },
            Command::SetRetention { finished_max, .. } => {
                RetentionChange { finished_max: Some(Some(finished_max)), ..RetentionChange::default() }
                    .into()
            }
            Command::ChangeRetention { change, .. } => (*change).into(),
            Command::SetLimits { limits, .. } => limits.into(),
            Command::SetLengthLimits { limits, .. } => limits.into(),
            Command::SetEvents { events, .. } => events.into(),
            Command::SetGroupBy { path, .. } => SettingsChange { group_by: Some(path), ..unchanged },
            _ => return None,
        })
    }
}
