//! Tests of typed payloads: the derive macro and `register`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use windlass_worker::testing::perform;
use windlass_worker::{
    Backoff, Error, IntoJob, Job, JobCtx, JobKind, Schedule, State, Unique, Verdict, Worker,
};

const ATTEMPTS: u32 = 5;

#[derive(Debug, Clone, Serialize, Deserialize, Job)]
#[job(aliases("mail.send", "mail"), queue = "mail", priority = -3, max_attempts = ATTEMPTS, timeout = "1m 30s")]
#[job(expires_in = Duration::from_secs(60), backoff = Backoff::fixed(Duration::from_secs(1)), tags("letter", "paper"))]
#[job(unique = Unique::by(["to"]), needs("smtp", "eu"))]
struct SendEmail {
    to: String,
}

#[derive(Serialize, Deserialize, Job)]
struct Resize(u32, u32);

#[derive(Serialize, Deserialize, Job)]
#[job(kind = "sweep.all", queue = "two words")]
enum Sweep {
    Deep,
}

#[derive(Clone)]
struct Smtp(&'static str);

async fn send_email(mail: SendEmail, State(smtp): State<Smtp>, job: JobCtx) -> Result<String, Verdict> {
    Ok(format!("{} by {} as {}", mail.to, smtp.0, job.kind()))
}

fn resize(Resize(width, height): Resize) -> Result<u32, &'static str> {
    width.checked_mul(height).ok_or("too large")
}

async fn sweep(_: Sweep) {}

async fn send_plain(_: SendEmail) {}

fn worker() -> Worker {
    Worker::builder("127.0.0.1:7421")
        .state(Smtp("post"))
        .register(send_email)
        .register_blocking(resize)
        .build()
}

#[tokio::test]
async fn register_infers_the_job_kind_and_its_aliases_from_the_payload_type() -> Result<(), Error> {
    let mail = SendEmail { to: "ada".to_owned() };
    let done = perform(&worker(), &mail).await?;
    assert_eq!(done.result::<String>()?, "ada by post as send_email");
    for alias in ["mail.send", "mail"] {
        let done = perform(&worker(), Job::new(alias, &mail)).await?;
        assert_eq!(done.result::<String>()?, format!("ada by post as {alias}"));
    }
    assert_eq!(perform(&worker(), Resize(6, 7)).await?.result::<u32>()?, 42);
    Ok(())
}

#[test]
fn options_set_on_a_job_override_the_defaults_of_its_payload_type() -> Result<(), Error> {
    let (queue, spec) = SendEmail { to: "ada".to_owned() }.into_job()?.into_parts()?;
    let options = spec.options.expect("the type sets options");
    assert_eq!((queue.as_str(), spec.kind.as_str(), spec.priority), ("mail", "send_email", -3));
    assert_eq!((options.max_attempts, options.timeout_ms), (Some(5), Some(90_000)));
    assert_eq!(options.backoff, Some(Backoff::fixed(Duration::from_secs(1))));
    assert_eq!(options.tags, ["letter", "paper"]);
    assert_eq!(options.meta.unique.as_ref().map(|option| &option.unique), Some(&Unique::by(["to"])));
    assert_eq!(options.meta.needs().collect::<Vec<_>>(), ["smtp", "eu"]);
    assert!(options.expires_at.is_some());

    let job = SendEmail { to: "ada".to_owned() }.job().queue("urgent").max_attempts(1);
    let (queue, spec) = job.into_parts()?;
    assert_eq!((queue.as_str(), spec.options.and_then(|o| o.max_attempts)), ("urgent", Some(1)));
    Ok(())
}

#[test]
fn schedule_accepts_a_typed_payload() {
    let schedule = Schedule::cron("nightly", "0 3 * * *", Resize(1, 2));
    assert!(windlass_worker::IntoSchedule::into_spec(schedule).is_ok());
}

/// The macro cannot validate the queue name, so the error must be reported at run time.
#[tokio::test]
async fn invalid_queue_name_is_rejected_when_enqueueing_and_when_starting_a_worker() {
    let text = Sweep::Deep.job().into_parts().expect_err("a bad queue").to_string();
    assert!(text.contains("' '"), "{text}");
    let started = Worker::builder("127.0.0.1:1").register(sweep).build().start();
    let text = started.expect_err("a bad queue").to_string();
    assert!(text.contains("' '"), "{text}");
}

#[tokio::test]
async fn invalid_label_is_rejected_when_enqueueing_and_when_starting_a_worker() {
    let text = SendEmail { to: "ada".to_owned() }.job().needs(["two words"]).into_parts();
    assert!(matches!(text, Err(Error::Invalid(_))), "{text:?}");
    let started = Worker::builder("127.0.0.1:1").label("a,b").register(send_plain).build().start();
    assert!(matches!(started, Err(Error::Invalid(_))), "{started:?}");
}

/// A handler added with `register` adds the queue of its payload type, and a handler added with `handle` adds
/// the queue `default`. An explicit list of queues replaces both.
#[test]
fn worker_uses_the_queues_of_its_handlers_by_default() {
    let asked = |builder: windlass_worker::WorkerBuilder| format!("{:?}", builder.build());
    let typed = Worker::builder("127.0.0.1:7421").state(Smtp("post")).register(send_email);
    let text = asked(typed);
    assert!(text.contains("queues: [(mail, 1)]"), "{text}");
    let both =
        Worker::builder("127.0.0.1:7421").state(Smtp("post")).register(send_email).handle("x", async || ());
    let text = asked(both);
    assert!(text.contains("queues: [(mail, 1), (default, 1)]"), "{text}");
    let named = Worker::builder("127.0.0.1:7421").state(Smtp("post")).register(send_email).queues(["urgent"]);
    let text = asked(named);
    assert!(text.contains("queues: [(urgent, 1)]"), "{text}");
}

#[test]
fn strict_type_refuses_a_payload_that_would_not_arrive_equal() {
    #[derive(PartialEq, Serialize, Deserialize, Job)]
    #[job(strict, queue = "bank")]
    #[serde(untagged)]
    enum Transfer {
        Pay { id: u8 },
        Refund { id: u8, sum: u8 },
        Total(u128),
    }
    assert_eq!(Transfer::Pay { id: 1 }.job().into_parts().unwrap().0.as_str(), "bank");
    for (payload, expected) in [
        (Transfer::Refund { id: 1, sum: 2 }, "would arrive changed"),
        (Transfer::Total(u128::MAX), "cannot be read"),
    ] {
        let error = payload.job().into_parts().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn second_type_with_the_same_derived_kind_is_refused() {
    mod user {
        #[derive(serde::Serialize, serde::Deserialize, windlass_worker::Job)]
        pub(super) struct Delete;
    }
    #[derive(Serialize, Deserialize, Job)]
    struct Delete;

    assert!(user::Delete.job().into_parts().is_ok());
    assert!(Delete.job().into_parts().unwrap_err().to_string().contains("have the same job kind"));
}

#[test]
fn schedule_refuses_options_that_its_jobs_cannot_have() {
    for job in [Job::of_kind("k").idempotency_key("a"), Job::of_kind("k").delay(Duration::from_secs(1))] {
        let schedule = windlass_worker::Schedule::cron("s", "@daily", job);
        assert!(matches!(windlass_worker::IntoSchedule::into_spec(schedule), Err(Error::Invalid(_))));
    }
}
