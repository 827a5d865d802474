//! Reads the complete state of a server: all jobs, queue counters and schedules.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Result, ensure};
use serde_json::Value;
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_core::requests::{JobQuery, JobView, QueueView, ops};
use windlass_core::schedule::{HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER, When};
use windlass_worker::Client;

/// The number of jobs per page.
const PAGE: u32 = 1_000;
/// A listing with more pages than this is assumed to be endless.
const PAGES_MAX: usize = 20_000;
/// The maximum number of times that the state is read, if it keeps changing.
const READS_MAX: usize = 10;

/// A job as the server lists it at the end of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DumpedJob {
    /// The job's state.
    pub state: JobState,
    /// The number of attempts used.
    pub attempt: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// The token in the job's result, which identifies the run whose report was accepted.
    pub result_token: Option<(u64, u64)>,
    /// The name of the schedule that created the job, and the time it fired for. `None` for other jobs,
    /// including those from a manual trigger.
    pub firing: Option<(String, u64)>,
    /// How often the job appeared in the listing.
    pub listed: u32,
}

/// A schedule as the server lists it at the end of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DumpedSchedule {
    /// The schedule's name.
    pub name: String,
    /// The interval in milliseconds. `None` for a cron schedule.
    pub every_ms: Option<u64>,
    /// The number of firings that the server has counted.
    pub fired: u64,
    /// The number of scheduled times that the catch-up policy skipped.
    pub skipped: u64,
    /// The scheduled time of the most recent firing.
    pub last: Option<u64>,
}

/// The complete state of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dump {
    /// Jobs by id.
    pub jobs: HashMap<JobId, DumpedJob>,
    /// The job counts that each queue reports, by state.
    pub counters: BTreeMap<String, BTreeMap<JobState, u64>>,
    /// The job counts of each queue by state, computed from the listing.
    pub counted: BTreeMap<String, BTreeMap<JobState, u64>>,
    /// All schedules.
    pub schedules: Vec<DumpedSchedule>,
}

impl Dump {
    /// Reads the server's state. The server must be idle, with no enqueues in flight and no jobs due.
    ///
    /// # Errors
    /// Fails if a request fails or the listing does not end.
    pub async fn take(client: &Client) -> Result<Dump> {
        // Even an idle server evicts finished jobs if its disk is small, which must not happen during a
        // listing.
        for _ in 1..READS_MAX {
            let before = client.list_queues().await?;
            let dump = Dump::read(client, before.clone()).await?;
            let after = client.list_queues().await?;
            if before.iter().map(|queue| &queue.counts).eq(after.iter().map(|queue| &queue.counts)) {
                return Ok(dump);
            }
        }
        Dump::read(client, client.list_queues().await?).await
    }

    async fn read(client: &Client, queues: Vec<QueueView>) -> Result<Dump> {
        let mut dump = Dump::default();
        for queue in queues {
            let counters = queue.counts.into_iter().filter(|(_, count)| *count > 0).collect();
            dump.counters.insert(queue.name.to_string(), counters);
            let counted = dump.counted.entry(queue.name.to_string()).or_default();
            let mut query = JobQuery { queue: Some(queue.name), limit: Some(PAGE), ..JobQuery::default() };
            for pages in 0.. {
                ensure!(pages < PAGES_MAX, "the listing of jobs does not end");
                let page = client.list_jobs(query.clone()).await?;
                for job in page.jobs {
                    *counted.entry(job.state).or_default() += 1;
                    dump.jobs.entry(job.id).and_modify(|kept| kept.listed += 1).or_insert_with(|| kept(&job));
                }
                query.cursor = page.next;
                if query.cursor.is_none() {
                    break;
                }
            }
        }
        dump.schedules = schedules(client).await?;
        Ok(dump)
    }

    /// Returns the number of unfinished jobs.
    pub fn open(&self) -> usize {
        self.jobs.values().filter(|job| !job.state.is_final()).count()
    }
}

async fn schedules(client: &Client) -> Result<Vec<DumpedSchedule>> {
    let views = client.call(ops::ListSchedules).await?;
    let fired = views.into_iter().map(|view| DumpedSchedule {
        every_ms: if let When::EveryMs(ms) = view.spec.when { Some(ms) } else { None },
        name: view.spec.name,
        fired: view.fired_total,
        skipped: view.skipped_total,
        last: view.last_fired.map(|at| at.0),
    });
    Ok(fired.collect())
}

fn kept(job: &JobView) -> DumpedJob {
    let header = |name| job.header(name).map(str::to_owned);
    let planned = header(HEADER_TRIGGER).as_deref() == Some("plan");
    let nominal = header(HEADER_NOMINAL).and_then(|text| text.parse().ok());
    let result = job.result.as_ref().and_then(|result| serde_json::from_slice::<Value>(&result.data).ok());
    let token = result.as_ref().map(|value| (value["token"][0].as_u64(), value["token"][1].as_u64()));
    DumpedJob {
        state: job.state,
        attempt: job.attempt,
        max_attempts: job.max_attempts,
        result_token: if let Some((Some(epoch), Some(delivery))) = token {
            Some((epoch, delivery))
        } else {
            None
        },
        firing: header(HEADER_SCHEDULE).zip(nominal).filter(|_| planned),
        listed: 1,
    }
}
