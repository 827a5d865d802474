//! Defines the settings, limits and retention of queues.

pub(crate) mod declared;
pub(super) mod group_setting;
pub(super) mod length_limits;
pub(super) mod limits;
pub(super) mod retention;
pub(super) mod setting_sources;
pub(super) mod settings;
