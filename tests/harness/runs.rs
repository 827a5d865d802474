//! Tracks which jobs run at the same time, to check concurrency limits while the server is killed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, ensure};
use windlass_worker::{JobCtx, JobId, Token};

/// Records runs, and checks a limit on the number of concurrent runs with the same name.
pub struct Runs {
    at_once: usize,
    noted: Mutex<Noted>,
}

#[derive(Default)]
struct Noted {
    now: BTreeMap<String, Vec<(JobId, Token)>>,
    latest: BTreeMap<JobId, Token>,
    count: usize,
    most: usize,
    too_many: Vec<String>,
}

impl Runs {
    /// Creates a tracker that allows `at_once` concurrent runs per name.
    pub fn at_once(at_once: usize) -> Runs {
        Runs { at_once, noted: Mutex::default() }
    }

    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().expect("the lock is not poisoned")
    }

    /// Records a run of `job` under `name`, and sleeps for `takes`.
    pub async fn run(&self, name: String, job: &JobCtx, takes: Duration) {
        let this = (job.id(), job.token());
        {
            let noted = &mut *self.noted();
            noted.count += 1;
            noted.latest.insert(this.0, this.1);
            // Ignore a run if its job has since been redelivered, because that run has lost its lease.
            let is_live = |(id, token): &&(JobId, Token)| *id != this.0 && noted.latest[id] == *token;
            let others = noted.now.entry(name.clone()).or_default();
            let live = others.iter().filter(is_live).copied().collect::<Vec<_>>();
            others.push(this);
            noted.most = noted.most.max(live.len() + 1);
            if live.len() >= self.at_once {
                noted.too_many.push(format!("{name}: {this:?} overlaps {live:?}"));
            }
        }
        tokio::time::sleep(takes).await;
        self.noted().now.entry(name).or_default().retain(|other| *other != this);
    }

    /// Returns the number of runs that have started.
    pub fn count(&self) -> usize {
        self.noted().count
    }

    /// Waits until `runs` more runs have started.
    ///
    /// # Errors
    /// Fails after one minute.
    pub async fn more(&self, runs: usize) -> Result<()> {
        let enough = self.count() + runs;
        tokio::time::timeout(Duration::from_secs(60), async {
            while self.count() < enough {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await?;
        Ok(())
    }

    /// Checks that the concurrency limit was reached but never exceeded.
    ///
    /// # Errors
    /// Fails if the limit was exceeded or never reached.
    pub fn check(&self) -> Result<()> {
        let noted = self.noted();
        ensure!(noted.too_many.is_empty(), "the concurrency limit was exceeded: {:?}", noted.too_many);
        ensure!(
            noted.most == self.at_once,
            "the limit was never reached: at most {} jobs ran at once",
            noted.most
        );
        Ok(())
    }
}
