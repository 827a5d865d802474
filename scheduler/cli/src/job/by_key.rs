//! Defines the flags that select a job by its unique key instead of its id.

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::ops;
use windlass_protocol::unique::{Unique, UniqueScope};

use super::unique_flags::word;
use crate::connect::Server;
use crate::error::CliError;
use crate::value;

/// The flags that describe a unique key. The command must have a positional argument with the id `id`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("job").args(["id", "unique", "unique_by"]).required(true))]
pub(super) struct KeyFlags {
    /// Select the job that holds this unique key; without =KEY, the key is the whole payload of --key-from
    #[arg(long, value_name = "KEY", num_args = 0..=1, require_equals = true)]
    unique: Option<Option<String>>,
    /// Select the job whose unique key is the values at these paths of --key-from
    #[arg(long, value_name = "PATH,…", value_delimiter = ',', requires = "key_from")]
    unique_by: Vec<String>,
    /// The payload from which the unique key is taken: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", allow_negative_numbers = true, conflicts_with = "id")]
    key_from: Option<String>,
    /// The scope with which the unique key was enqueued [default: kind]
    #[arg(long, value_name = "kind|queue", value_parser = word::<UniqueScope>, conflicts_with = "id")]
    unique_per: Option<UniqueScope>,
    /// The kind of the job with the unique key; not needed with --unique-per queue
    #[arg(long, value_parser = value::name, conflicts_with = "id")]
    kind: Option<String>,
}

/// Parses the id of a job. In `--unique KEY` the key is read as the id, so the error mentions that mistake.
pub(super) fn job_id(text: &str) -> Result<JobId, String> {
    text.parse().map_err(|error| format!("{error}; a unique key is written as --unique=KEY"))
}

impl KeyFlags {
    /// Returns the id and queue of the selected job. That is `id` if it is given, and otherwise the job that
    /// holds the unique key.
    pub(super) async fn select(
        &self,
        server: &Server,
        id: Option<JobId>,
        queue: Option<QueueName>,
    ) -> Result<(JobId, Option<QueueName>), CliError> {
        if let Some(id) = id {
            return Ok((id, queue));
        }
        let job = server
            .call(ops::FindJob { queue: queue.unwrap_or_default(), job: Box::new(self.job()?) })
            .await?;
        Ok((job.id, Some(job.queue)))
    }

    /// Returns a job that has the described unique key.
    fn job(&self) -> Result<JobSpec, CliError> {
        let per = self.unique_per.unwrap_or_default();
        let kind = self.kind.as_deref().or((per == UniqueScope::Queue).then_some("unnamed"));
        let kind = kind.ok_or_else(|| {
            CliError::usage("pass --kind, or --unique-per queue if the job was enqueued with that scope")
        })?;
        let key = self.unique.clone().flatten();
        if key.is_some() && self.key_from.is_some() {
            return Err(CliError::usage("--unique=KEY does not depend on a payload; leave out --key-from"));
        }
        if key.is_none() && self.key_from.is_none() {
            return Err(CliError::usage(
                "pass the key as --unique=KEY, or the job's payload with --key-from",
            ));
        }
        let mut job = JobSpec::new(kind, value::payload(self.key_from.as_deref().unwrap_or("null"), None)?);
        job.set_unique(Some(&Unique { key, by: self.unique_by.clone(), per, ..Unique::default() }));
        job.validate(value::now())?;
        Ok(job)
    }
}
