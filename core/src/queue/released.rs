//! Converts the released commands that change a single setting to a [`SettingsChange`], which is the only
//! form that the queue applies. The server still sends [`Command::SetPaused`] and [`Command::SetRetention`].
//! The others remain because they are part of the public API.

use super::command::Command;
use crate::id::RequestId;
use crate::requests::{RetentionChange, SettingsChange};

impl Command {
    /// Returns the request and the equivalent change, or `None` if the command has no such equivalent.
    pub(super) fn into_settings(self) -> Option<(RequestId, SettingsChange)> {
        let unchanged = SettingsChange::default();
        Some(match self {
            Command::ChangeSettings { reply, change } => (reply, *change),
            Command::SetPaused { reply, paused } => {
                (reply, SettingsChange { paused: Some(Some(paused)), ..unchanged })
            }
            Command::SetRetention { reply, finished_max } => (
                reply,
                RetentionChange { finished_max: Some(Some(finished_max)), ..RetentionChange::default() }
                    .into(),
            ),
            Command::ChangeRetention { reply, change } => (reply, (*change).into()),
            Command::SetLimits { reply, limits } => (reply, limits.into()),
            Command::SetLengthLimits { reply, limits } => (reply, limits.into()),
            Command::SetEvents { reply, events } => (reply, events.into()),
            Command::SetGroupBy { reply, path } => {
                (reply, SettingsChange { group_by: Some(path), ..unchanged })
            }
            _ => return None,
        })
    }
}
