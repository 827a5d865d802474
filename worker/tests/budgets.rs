//! Tests the costs of steps with the fake. The conformance scenarios have the rules that need a server.

use windlass_worker::testing::Fake;
use windlass_worker::{Budget, Error, Job, JobCtx, Verdict, Worker};

async fn ask(estimate: String, job: JobCtx) -> Result<(), Error> {
    let cost = Budget::new("llm").cost([("requests", 1.0), ("tokens", estimate.parse().expect("a number"))]);
    assert!(job.used("tokens", 1).is_err(), "no step is running");
    job.step_with_cost("ask", &cost, async || {
        assert!(job.used("token", 1).is_err() && job.used("tokens", -1).is_err());
        job.used("tokens", 2)?;
        job.step("part", async || job.used("tokens", 0.5)).await
    })
    .await
}

#[tokio::test]
async fn fake_records_corrected_costs_and_invalid_amounts_make_the_job_dead() -> Result<(), Error> {
    let (fake, worker) = (Fake::new(), Worker::builder("127.0.0.1:1").handle("k", ask).build());
    for estimate in ["4000", "-1", "NaN", "inf"] {
        let verdict = fake.perform(&worker, Job::new("k", estimate)).await?.verdict;
        assert_eq!(matches!(verdict, Verdict::Done(_)), estimate == "4000", "{verdict:?}");
        assert_eq!(format!("{verdict:?}").contains("from 0 to"), estimate != "4000", "{verdict:?}");
    }
    assert_eq!(fake.costs(), [Budget::new("llm").cost([("requests", 1.0), ("tokens", 2.5)])]);
    Ok(())
}
