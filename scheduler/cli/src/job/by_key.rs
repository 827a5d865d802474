//! Defines the flags that select a job by its unique key or idempotency key instead of its id.

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::ops::{self, Recipient};
use windlass_protocol::unique::{Unique, UniqueScope};

use super::unique_flags::word;
use crate::connect::Server;
use crate::error::CliError;
use crate::value;

/// The flags that describe such a key. The command must have a positional argument with the id `id`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("job").args(["id", "unique", "unique_by", "by_idempotency_key"]).required(true))]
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
    /// Select the job that was enqueued alone with this idempotency key, in --queue [default: default]
    #[arg(long, value_name = "KEY", value_parser = value::name, conflicts_with_all = ["key_from", "unique_per"])]
    by_idempotency_key: Option<String>,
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
        if let Some(known) = self.known(id, queue.clone()) {
            return Ok(known);
        }
        let job = server
            .call(ops::FindJob { queue: queue.unwrap_or_default(), job: Box::new(self.job()?) })
            .await?;
        Ok((job.id, Some(job.queue)))
    }

    /// Like [`select`](KeyFlags::select), but leaves it to the server to find the holder of a unique key.
    pub(super) fn recipient(
        &self,
        id: Option<JobId>,
        queue: Option<QueueName>,
    ) -> Result<Recipient, CliError> {
        Ok(match self.known(id, queue.clone()) {
            Some((id, queue)) => Recipient::Job(id, queue),
            None => Recipient::holder_of(queue.unwrap_or_default(), self.job()?, value::now())?,
        })
    }

    /// Returns the id and queue of the selected job, unless it is selected by a unique key.
    fn known(&self, id: Option<JobId>, queue: Option<QueueName>) -> Option<(JobId, Option<QueueName>)> {
        let Some(key) = &self.by_idempotency_key else { return Some((id?, queue)) };
        let queue = queue.unwrap_or_default();
        Some((JobId::of_key(&queue, 0, key), Some(queue)))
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
