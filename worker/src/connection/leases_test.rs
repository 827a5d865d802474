//! Tests of the accounting of credit, leases and reports, without a connection.

use std::sync::{Arc, Mutex};

use super::*;
use crate::attempt_log::AttemptLog;
use crate::client::Client;
use crate::context::{Output, RunningJob, StateMap};
use crate::peer_test::{delivery, lease};
use crate::stop::Stop;
use tokio::sync::mpsc;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::requests::ErrorCode;
use windlass_protocol::wire::{decode_exact, next_frame};

fn admit(delivery: Delivery) -> JobCtx {
    let (progress, _) = mpsc::channel(1);
    let states = Arc::new(StateMap::default());
    let client = Client::of_worker().0;
    JobCtx::new(Arc::new(RunningJob {
        output: Output::default(),
        delivery,
        stop: Stop::default(),
        log: AttemptLog::default(),
        states,
        progress,
        client,
        job_client: std::sync::OnceLock::new(),
        meta: std::sync::OnceLock::new(),
        slots: None,
        steps: crate::steps::Steps::default(),
    }))
}

fn deliver(leases: &mut WorkerLeases, numbers: &[u8]) -> Vec<JobCtx> {
    leases.deliver(numbers.iter().map(|n| delivery(*n, "k", "1")).collect(), admit)
}

fn end(leases: &mut WorkerLeases, job: &JobCtx) {
    leases.finish(FinishedAttempt { job: job.clone(), verdict: Some(Verdict::Done(None)) });
}

/// Writes the pending reports, and returns the number and the job ids of each.
fn reports(leases: &mut WorkerLeases) -> Vec<(u64, Vec<u8>)> {
    let mut out = BytesMut::new();
    leases.write_reports(&mut out, usize::MAX);
    let mut reports = Vec::new();
    while let Some(body) = next_frame(&mut out, limits::FRAME_BYTES_MAX).expect("sound") {
        let ClientFrame::Report(report) = decode_exact(&body).expect("a client frame") else {
            panic!("no report")
        };
        reports.push((report.request, report.outcomes.iter().map(|o| o.id.0[0]).collect()));
    }
    reports
}

#[test]
fn granted_credit_plus_running_jobs_equals_the_number_of_worker_slots() {
    let mut leases = WorkerLeases::new(3);
    assert_eq!((leases.credit_due(), leases.credit_due()), (3, 0));
    let jobs = deliver(&mut leases, &[1, 2]);
    assert_eq!((leases.running(), leases.credit_due()), (2, 0));
    end(&mut leases, &jobs[0]);
    assert_eq!(leases.credit_due(), 1);
    end(&mut leases, &jobs[0]);
    assert_eq!(leases.credit_due(), 0, "finishing a job twice frees only one slot");
    leases.disconnected();
    assert_eq!(leases.credit_due(), 2, "the running job keeps its slot across a reconnect");
}

#[test]
fn gathered_jobs_occupy_no_slot_and_a_call_occupies_one() {
    let mut leases = WorkerLeases::new(2);
    assert_eq!(leases.credit_due(), 2);
    deliver(&mut leases, &[1, 2]);
    let mut credit = |jobs, calls, wanted| {
        leases.set_usage(Usage { jobs, calls, wanted });
        leases.credit_due()
    };
    assert_eq!(credit(2, 2, 5), 0, "no job is requested while all slots are busy");
    assert_eq!(credit(2, 1, 0), 1);
    assert_eq!(credit(2, 0, 0), 1);
    assert_eq!(credit(2, 0, 5), 3, "the credit is raised to the number of wanted jobs");
}

#[test]
fn job_delivered_beyond_the_granted_credit_is_returned_to_the_queue() {
    let mut leases = WorkerLeases::new(1);
    assert_eq!(leases.credit_due(), 1);
    assert_eq!(deliver(&mut leases, &[1, 2]).len(), 1);
    assert_eq!(reports(&mut leases), [(1, vec![2])]);
    leases.quiet();
    assert!(deliver(&mut leases, &[3]).is_empty());
    assert_eq!(reports(&mut leases), [(2, vec![3])]);
    assert_eq!(leases.credit_due(), 0);
}

#[test]
fn unacknowledged_outcomes_are_resent_in_order_after_a_disconnect() {
    let mut leases = WorkerLeases::new(4);
    leases.credit_due();
    let jobs = deliver(&mut leases, &[1, 2, 3, 4]);
    end(&mut leases, &jobs[0]);
    assert_eq!(reports(&mut leases), [(1, vec![1])]);
    end(&mut leases, &jobs[1]);
    leases.disconnected();

    let mut presented: Vec<u8> = leases.leases().iter().map(|lease| lease.id.0[0]).collect();
    presented.sort_unstable();
    assert_eq!(presented, [1, 2, 3, 4]);
    assert_eq!(reports(&mut leases), [(2, vec![1, 2])]);
    let reported = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&reported);
    let events = EventSink::new(move |event| {
        let ConnectionEvent::Reported { id, refused, .. } = event else { panic!("only reports: {event:?}") };
        sink.lock().unwrap().push((id.0[0], *refused));
    });
    let results = [ReportResult::Refused(ErrorCode::StaleLease), ReportResult::Recorded];
    leases.answered(2, &results, Instant::now(), &events);
    assert_eq!(*reported.lock().unwrap(), [(1, Some(ErrorCode::StaleLease)), (2, None)]);
    assert_eq!((leases.unrecorded(), leases.running()), (0, 2));

    // A lease that was lost is not resumed.
    leases.stop(lease(&delivery(3, "k", "1")), StopLevel::LeaseLost);
    assert_eq!(leases.leases().iter().map(|lease| lease.id.0[0]).collect::<Vec<_>>(), [4]);
}

#[test]
fn job_outcome_is_resent_if_the_server_rejects_it_with_a_retryable_error() {
    let mut leases = WorkerLeases::new(1);
    leases.credit_due();
    let jobs = deliver(&mut leases, &[1]);
    end(&mut leases, &jobs[0]);
    assert_eq!(reports(&mut leases), [(1, vec![1])]);
    let now = Instant::now();
    leases.answered(1, &[ReportResult::Refused(ErrorCode::StoreFull)], now, &EventSink::default());
    assert_eq!((reports(&mut leases), leases.is_settled()), (vec![], false));
    assert_eq!(leases.next_retry(), Some(now + BUSY_WAIT));
    leases.wake(now + BUSY_WAIT);
    assert_eq!(reports(&mut leases), [(2, vec![1])]);
    leases.answered(2, &[ReportResult::Recorded], now, &EventSink::default());
    assert!(leases.is_settled());
}

#[test]
fn reports_respect_the_size_limit_and_a_backlog_of_outcomes_stops_deliveries() {
    let mut leases = WorkerLeases::new(2);
    leases.credit_due();
    let jobs = deliver(&mut leases, &[1, 2]);
    for job in &jobs {
        let result = Payload::json(vec![b'1'; REPORT_BYTES_MAX]);
        leases.finish(FinishedAttempt { job: job.clone(), verdict: Some(Verdict::Done(Some(result))) });
    }
    assert_eq!(reports(&mut leases), [(1, vec![1]), (2, vec![2])]);

    let mut leases = WorkerLeases::new(1);
    for _ in 0..BACKLOG_JOBS_MIN {
        assert_eq!(leases.credit_due(), 1);
        let jobs = deliver(&mut leases, &[1]);
        end(&mut leases, &jobs[0]);
    }
    assert_eq!(leases.credit_due(), 0, "no credit while the backlog is full");
    let written = reports(&mut leases);
    assert_eq!(written.len(), BACKLOG_JOBS_MIN.div_ceil(REPORT_JOBS_MAX));
    leases.answered(1, &vec![ReportResult::Recorded; REPORT_JOBS_MAX], Instant::now(), &EventSink::default());
    assert_eq!(leases.credit_due(), 1);
}
