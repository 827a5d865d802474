//! Defines schedules as clients send and receive them. The engine decides when they fire.

pub(super) mod firings;
mod options;
mod runs;
mod spec;
pub mod workflow;

pub use crate::job::{HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER};
pub use options::{CATCH_UP_DEFAULT, CATCH_UP_MAX, Overlap, ScheduleOptions};
pub use runs::{RUNS_MAX, Run, RunState, ScheduleRun};
pub use spec::{BadSchedule, CatchUp, ScheduleSpec, When};
