//! Sample data of the fake node for the tests and the preview, including text that attempts HTML injection.

use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, JobState, Payload};
use windlass_core::requests::{WorkerJob, WorkerView};
use windlass_core::schedule::{CatchUp, ScheduleOptions, ScheduleSpec, When};
use windlass_core::time::Timestamp;

use crate::fake::{Fake, FakeData, now, queue, schedule, worker_id};
pub(crate) use crate::made::HOSTILE;

impl Fake {
    /// Returns a node with sample jobs, workers and schedules.
    pub(crate) fn busy() -> Fake {
        let fake = Fake::default();
        let mut data = fake.data.lock().expect("the lock is not poisoned");
        add_jobs(&mut data);
        add_workers(&mut data);
        add_schedules(&mut data);
        drop(data);
        fake
    }

    /// Adds a job, a worker and a warning with an HTML injection attempt in every text field. Returns the
    /// job's id.
    pub(crate) fn hostile(&self) -> JobId {
        let mut data = self.data.lock().expect("the lock is not poisoned");
        let payload = serde_json::to_string(
            &serde_json::json!({ HOSTILE: [HOSTILE, "</pre><script>alert(2)</script>"] }),
        );
        let id = data.add("default", HOSTILE, &payload.expect("it is JSON"), JobState::Dead, 5_000);
        let view = data.jobs.get_mut(&id).expect("just added");
        view.tags = vec![HOSTILE.to_owned()];
        view.meta.headers = vec![(HOSTILE.to_owned(), HOSTILE.to_owned())];
        HOSTILE.clone_into(&mut view.reason);
        for attempt in &mut view.attempts {
            HOSTILE.clone_into(&mut attempt.error);
            HOSTILE.clone_into(&mut attempt.worker_name);
        }
        view.result =
            Some(Payload { content_type: HOSTILE.to_owned(), data: HOSTILE.as_bytes().to_vec().into() });
        data.problems.push(HOSTILE.to_owned());
        let mut bad = worker(9, HOSTILE, &[("default", 1)], 2, Vec::new());
        bad.kinds = vec![HOSTILE.to_owned()];
        HOSTILE.clone_into(&mut bad.host);
        HOSTILE.clone_into(&mut bad.client);
        data.workers.push(bad);
        id
    }
}

/// Adds jobs in every state except `Held`.
fn add_jobs(data: &mut FakeData) {
    for n in 0..64_u64 {
        let payload = format!(
            r#"{{"to":"user{n}@example.org","template":"welcome","account_id":{}}}"#,
            (1_u64 << 53) + 1 + n
        );
        data.add("default", "send_email", &payload, JobState::Succeeded, 60_000 + n * 900);
    }
    for n in 0..23_u64 {
        let payload = format!(r#"{{"image":"s3://photos/{n}.jpg","width":1280}}"#);
        data.add("images", "resize_image", &payload, JobState::Ready, 3_000 + n * 700);
    }
    for n in 0..4_u64 {
        data.add(
            "images",
            "resize_image",
            r#"{"image":"s3://photos/big.tiff"}"#,
            JobState::Running,
            8_000 + n * 4_000,
        );
    }
    for n in 0..7_u64 {
        data.add(
            "mail.eu/high",
            "send_email",
            r#"{"to":"ada@example.org","campaign":"autumn"}"#,
            JobState::Dead,
            400_000 + n * 61_000,
        );
    }
    data.add("mail.eu/high", "send_email", r#"{"to":"grace@example.org"}"#, JobState::Retrying, 40_000);
    data.add("default", "send_email", r#"{"to":"alan@example.org"}"#, JobState::Running, 2_000);
    for n in 0..12_u64 {
        data.add(
            "reports",
            "build_report",
            r#"{"month":"2026-10"}"#,
            JobState::Scheduled,
            3_600_000 * (n + 1),
        );
    }
    data.add("reports", "build_report", r#"{"month":"2026-09"}"#, JobState::Cancelled, 90_000_000);
    data.add("reports", "build_report", r#"{"month":"2026-08"}"#, JobState::Expired, 190_000_000);
    for n in 0..5_u64 {
        data.add("search", "reindex", r#"{"shard":3}"#, JobState::Ready, 94_000 + n * 1_000);
    }
    data.paused.insert(queue("reports"), Timestamp(now().0 - 1_260_000));
}

/// Adds two busy workers and one that was lost.
fn add_workers(data: &mut FakeData) {
    let mut running: Vec<JobId> =
        data.jobs.values().filter(|v| v.state == JobState::Running).map(|v| v.id).collect();
    running.sort();
    let first = data.jobs.get_mut(&running[0]).expect("the job exists");
    first.progress = Some((62, "tile 31 of 50".to_owned()));
    let jobs = |data: &FakeData, ids: &[JobId]| -> Vec<WorkerJob> {
        ids.iter()
            .map(|id| &data.jobs[id])
            .map(|v| WorkerJob {
                queue: v.queue.clone(),
                id: v.id,
                kind: v.kind.clone(),
                attempt: 1,
                started_at: v.attempts[0].started_at,
            })
            .collect()
    };
    let (a, b) = (jobs(data, &running[..3]), jobs(data, &running[3..]));
    data.workers = vec![
        worker(1, "mailer-1", &[("default", 1), ("mail.eu/high", 3)], 8, b),
        worker(2, "images-1", &[("images", 1)], 4, a),
    ];
    let mut away = worker(3, "images-2", &[("images", 1), ("reports", 1)], 4, Vec::new());
    "away".clone_into(&mut away.status);
    away.heartbeat_age_ms = 2_600;
    "dead".clone_into(&mut away.gossip);
    data.workers.push(away);
}

/// Adds cron and interval schedules in several time zones.
fn add_schedules(data: &mut FakeData) {
    for (name, when, zone, kind, q) in [
        ("nightly-report", When::Cron("0 3 * * *".to_owned()), "Europe/Berlin", "build_report", "reports"),
        ("cache-warm", When::EveryMs(90_000), "UTC", "warm_cache", "default"),
        (
            "weekday/digest",
            When::Cron("30 8 * * mon-fri".to_owned()),
            "Asia/Shanghai",
            "send_digest",
            "mail.eu/high",
        ),
    ] {
        let job = JobSpec::new(kind, Payload::json(r#"{"full":true}"#));
        let spec = ScheduleSpec {
            name: name.to_owned(),
            when,
            zone: zone.to_owned(),
            catch_up: CatchUp::Latest,
            queue: queue(q),
            job,
            options: ScheduleOptions::default(),
        };
        let view = schedule(spec);
        data.schedules.insert(name.to_owned(), view);
    }
}

fn worker(n: u8, name: &str, queues: &[(&str, u32)], slots: u32, running: Vec<WorkerJob>) -> WorkerView {
    let running_count = running.len() as u32;
    WorkerView {
        id: worker_id(n),
        name: name.to_owned(),
        host: "atlas".to_owned(),
        pid: 4_000 + u32::from(n),
        client: "windlass-worker/0.1.0".to_owned(),
        queues: queues.iter().map(|(name, weight)| (queue(name), *weight)).collect(),
        strict: false,
        kinds: vec!["send_email".to_owned(), "resize_image".to_owned()],
        free_slots: Some(slots - running_count),
        running,
        running_count,
        connected_at: Timestamp(now().0 - 7_400_000),
        heartbeat_age_ms: 320,
        status: "connected".to_owned(),
        gossip: "alive".to_owned(),
    }
}
