//! Handles `MUTATE`, which deletes, requeues or kills the scheduled, retrying or dead jobs that match a
//! filter.
//!
//! `MUTATE` compares parsed fields, so a filter for a job type does not match the same text in the arguments.
//! `regexp` is matched against the job as `FETCH` returns it.

use serde_json::value::RawValue;
use windlass_broker::queue::{Act, QueueHandle};
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::requests::{ApiError, JobView};

use crate::fetched_job::FetchedJob;
use crate::glob;
use crate::jid::{COPIES_MAX, job_id};
use crate::json::object;
use crate::reply::{CommandError, FaktoryReply};
use crate::shared_state::FaktoryState;

/// Maximum number of jids in one filter.
const JIDS_MAX: usize = 10_000;

/// A parsed `MUTATE` command: the action and the jobs that it applies to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mutation {
    act: Act,
    set: JobState,
    filter: MutateFilter,
}

#[derive(Debug, PartialEq, Eq, Default)]
struct MutateFilter {
    jids: Option<Vec<String>>,
    jobtype: Option<String>,
    regexp: Option<String>,
}

impl MutateFilter {
    fn read(text: &str) -> Result<MutateFilter, String> {
        // Like `null`, an empty array means no filter.
        if matches!(text, "null" | "[]") {
            return Ok(MutateFilter::default());
        }
        let fields = object(text, &["jids", "jobtype", "regexp"])?;
        let text = |name| Ok::<_, String>(fields.read::<String>(name)?.filter(|text| !text.is_empty()));
        Ok(MutateFilter {
            jids: fields.read::<Vec<String>>("jids")?.filter(|jids| !jids.is_empty()),
            jobtype: text("jobtype")?,
            regexp: text("regexp")?,
        })
    }
}

impl Mutation {
    /// Parses the JSON argument of `MUTATE`.
    ///
    /// # Errors
    /// On failure, returns the error message to send to the client.
    pub(super) fn read(text: &str) -> Result<Mutation, String> {
        let fields = object(text, &["cmd", "target", "filter"])?;
        let command = fields.read::<String>("cmd")?.unwrap_or_default();
        let target = fields.read::<String>("target")?.unwrap_or_default();
        let act = match command.as_str() {
            "clear" | "discard" => Act::Delete,
            "requeue" => Act::Retry,
            "kill" => Act::Bury,
            _ => return Err("unknown mutate operation".to_owned()),
        };
        let set = match target.as_str() {
            "scheduled" => JobState::Scheduled,
            "retries" => JobState::Retrying,
            "dead" => JobState::Dead,
            _ => return Err("invalid target for mutation command".to_owned()),
        };
        let filter = fields.get("filter").map(RawValue::get).filter(|_| command != "clear");
        let filter = filter.map_or_else(|| Ok(MutateFilter::default()), MutateFilter::read)?;
        if filter.jids.as_ref().is_some_and(|jids| jids.len() > JIDS_MAX) {
            return Err(format!("a filter can have at most {JIDS_MAX} jids; send several commands"));
        }
        Ok(Mutation { act, set, filter })
    }

    fn wants(&self, job: &JobView) -> bool {
        let filter = &self.filter;
        let shown = || FetchedJob::of_view(job).serialise().json;
        job.state == self.set
            && filter.jobtype.as_ref().is_none_or(|kind| *kind == job.kind)
            && filter.regexp.as_ref().is_none_or(|glob| glob::matches(glob.as_bytes(), shown().as_bytes()))
    }
}

impl FaktoryState {
    /// Handles `MUTATE`.
    pub(super) async fn mutate(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let mutation = Mutation::read(text)?;
        for queue in self.registry().all() {
            match &mutation.filter.jids {
                Some(jids) => self.mutate_named(&queue, &mutation, jids).await?,
                None => {
                    let is_selected = |job: &JobView| mutation.wants(job);
                    self.registry().act_on_all(&queue, mutation.act, mutation.set, is_selected).await?;
                }
            }
        }
        Ok(FaktoryReply::Ok)
    }

    /// Applies a mutation to the jobs with these jids. A jid matches every job that was pushed with that jid.
    /// It also matches a job from another protocol whose job id equals the jid.
    async fn mutate_named(
        &self,
        queue: &QueueHandle,
        mutation: &Mutation,
        jids: &[String],
    ) -> Result<(), ApiError> {
        for jid in jids {
            let own = jid.parse::<JobId>().ok();
            let copies = (0..COPIES_MAX).map(|copy| job_id(jid, copy)).chain(own);
            let mut found: Vec<JobView> = Vec::new();
            for id in copies {
                let job = queue.job(id).await?.map(|job| *job);
                let job =
                    job.filter(|job| job.state == mutation.set && FetchedJob::of_view(job).jid() == *jid);
                found.extend(job.filter(|job| found.iter().all(|other| other.id != job.id)));
            }
            queue.act_on(mutation.act, &found, &mut 0).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutate_with_a_missing_or_empty_filter_matches_all_jobs() {
        for filter in
            ["", r#","filter":{}"#, r#","filter":null"#, r#","filter":[]"#, r#","filter":{"jids":[]}"#]
        {
            let read = Mutation::read(&format!(r#"{{"cmd":"discard","target":"dead"{filter}}}"#));
            let all = Mutation { act: Act::Delete, set: JobState::Dead, filter: MutateFilter::default() };
            assert_eq!(read, Ok(all), "{filter}");
        }
        let clear = Mutation::read(r#"{"cmd":"clear","target":"retries","filter":{"jobtype":"x"}}"#);
        assert_eq!(clear.map(|m| m.filter), Ok(MutateFilter::default()), "clear ignores the filter");
    }

    /// If a field spelled `Filter` were ignored, the `MUTATE` command would affect every job.
    #[test]
    fn field_names_are_case_insensitive() {
        let text =
            r#"{"Cmd":"kill","Target":"retries","Filter":{"JobType":"a","Jids":["12345678"],"regexp":""}}"#;
        let filter = MutateFilter {
            jids: Some(vec!["12345678".to_owned()]),
            jobtype: Some("a".to_owned()),
            regexp: None,
        };
        assert_eq!(Mutation::read(text), Ok(Mutation { act: Act::Bury, set: JobState::Retrying, filter }));
    }

    #[test]
    fn invalid_mutate_command_is_rejected_with_a_descriptive_error() {
        let error = |text: &str| Mutation::read(text).expect_err("wrong");
        assert_eq!(error(r#"{"cmd":"burn","target":"dead"}"#), "unknown mutate operation");
        assert_eq!(error(r#"{"cmd":"kill","target":"working"}"#), "invalid target for mutation command");
        assert!(error("nope").starts_with("invalid JSON"));
        assert!(error(r#"{"cmd":"kill","target":"dead","filter":{"jids":"x"}}"#).starts_with("invalid JSON"));
    }
}
