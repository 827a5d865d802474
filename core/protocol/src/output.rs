//! Defines the output of a job: the values and log lines that its handler emits, and its progress.
//!
//! The output is a list of events that only grows. It is stored in chunks among the job's
//! steps, so it is counted, copied and deleted with them. The progress is a header of the job.

mod head;
mod page;

#[doc(hidden)]
pub use head::{OutputHead, Run};
#[doc(hidden)]
pub use page::{progress_hash, write_progress};

#[doc(hidden)]
pub use crate::requests::jobs::output::OutputText;
pub use crate::requests::jobs::output::{Emitted, JobProgress, JsonText, OutputContent, OutputEvent};
