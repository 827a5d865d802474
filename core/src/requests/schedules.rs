//! Defines schedules as clients send and receive them. The module [`schedule`](crate::schedule) decides when
//! they fire.

pub(super) mod firings;
