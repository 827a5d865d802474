//! Tests of how the errors and results of handlers are converted into verdicts.

use super::*;
use crate::job::Job;
use crate::testing::perform;
use crate::worker::{Worker, WorkerBuilder};

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("the mail was not sent")]
    Mail(#[source] std::num::ParseIntError),
    #[error("there is no order {0}")]
    NoSuchOrder(u64),
    #[error("the bank is closed")]
    BankClosed,
}

fn mail_error() -> ShopError {
    ShopError::Mail("x".parse::<u8>().expect_err("x is not a number"))
}

const WITH_CAUSE: &str = "the mail was not sent: invalid digit found in string";

async fn verdict(builder: WorkerBuilder) -> Verdict {
    let job = Job::new("k", &()).expect("JSON");
    perform(&builder.build(), job).await.expect("a good worker").verdict
}

fn builder() -> WorkerBuilder {
    Worker::builder("127.0.0.1:7421")
}

#[tokio::test]
async fn error_causes_are_reported_for_every_handler_return_type() {
    async fn typed() -> Result<(), ShopError> {
        Err(mail_error())
    }
    async fn boxed() -> Result<(), BoxError> {
        Err(mail_error().into())
    }
    async fn unsendable() -> Result<Verdict, Box<dyn Error>> {
        Err(mail_error().into())
    }
    async fn any() -> anyhow::Result<()> {
        Err(mail_error().into())
    }
    async fn by_question_mark() -> Result<(), Verdict> {
        any().await?;
        Ok(())
    }
    async fn text() -> Result<(), Verdict> {
        Err(WITH_CAUSE)?
    }
    for builder in [
        builder().handle("k", typed),
        builder().handle("k", boxed),
        builder().handle("k", unsendable),
        builder().handle("k", any),
        builder().handle("k", by_question_mark),
        builder().handle("k", text),
        builder().handle_blocking("k", || Err::<(), _>(mail_error())),
    ] {
        assert_eq!(verdict(builder).await, Verdict::retry(WITH_CAUSE));
    }
}

#[tokio::test]
async fn on_error_callback_decides_the_outcome_for_every_handler_return_type() {
    fn with_on_error(builder: WorkerBuilder) -> WorkerBuilder {
        builder.on_error(|error: &ShopError, job| match error {
            ShopError::NoSuchOrder(_) => Some(Verdict::dead(error)),
            ShopError::BankClosed if job.attempt() == 1 => {
                Some(Verdict::retry(error).after(Duration::from_secs(600)))
            }
            _ => None,
        })
    }
    async fn typed() -> Result<(), ShopError> {
        Err(ShopError::NoSuchOrder(7))
    }
    async fn boxed() -> Result<Verdict, BoxError> {
        Err(ShopError::NoSuchOrder(7).into())
    }
    async fn any() -> anyhow::Result<()> {
        Err(ShopError::NoSuchOrder(7).into())
    }
    async fn within() -> anyhow::Result<()> {
        Err(anyhow::Error::from(ShopError::NoSuchOrder(7)).context("the charge failed"))
    }
    async fn closed() -> Result<(), ShopError> {
        Err(ShopError::BankClosed)
    }
    async fn unknown() -> Result<(), ShopError> {
        Err(mail_error())
    }
    for builder in [builder().handle("k", typed), builder().handle("k", boxed), builder().handle("k", any)] {
        assert_eq!(verdict(with_on_error(builder)).await, Verdict::dead("there is no order 7"));
    }
    let whole = Verdict::dead("the charge failed: there is no order 7");
    assert_eq!(verdict(with_on_error(builder().handle("k", within))).await, whole);
    let later = Verdict::retry_in(Duration::from_secs(600), "the bank is closed");
    assert_eq!(verdict(with_on_error(builder().handle("k", closed))).await, later);
    assert_eq!(verdict(with_on_error(builder().handle("k", unknown))).await, Verdict::retry(WITH_CAUSE));
}

#[test]
fn job_whose_result_cannot_be_stored_is_dead() {
    let note = |verdict: Verdict| match verdict.into_wire() {
        wire::Verdict::Dead { error } => Some(error),
        wire::Verdict::Done(Some(_)) => None,
        other => panic!("the work was done, and is reported as {other:?}"),
    };
    let long = Verdict::result(&"x".repeat(limits::RESULT_BYTES_MAX));
    assert!(note(long).expect("two bytes over the limit").contains("the limit is 1048576"));
    assert_eq!(note(Verdict::result(&"x".repeat(limits::RESULT_BYTES_MAX - 2))), None);
    let map = std::collections::BTreeMap::from([((1, 2), 3)]);
    assert!(
        note(Verdict::result(&map)).expect("a tuple is not a JSON key").contains("cannot be written as JSON")
    );
    let strange = Payload { content_type: "x".repeat(10_000), data: "1".into() };
    assert!(note(Verdict::Done(Some(strange))).expect("over the limit").contains("content type"));
}

#[test]
fn long_handler_errors_are_truncated_and_control_characters_are_kept() {
    let long = Verdict::retry("é".repeat(limits::ERROR_BYTES_MAX)).into_wire();
    let wire::Verdict::Retry { error, .. } = long else { panic!("a failure") };
    assert!(
        (limits::ERROR_BYTES_MAX - 8..=limits::ERROR_BYTES_MAX).contains(&error.len()),
        "{}",
        error.len()
    );
    let odd = "\0\u{1b}[31m\u{202e}\u{10ffff}\r\n";
    assert_eq!(Verdict::dead(odd).into_wire(), wire::Verdict::Dead { error: odd.to_owned() });
    assert_eq!(Verdict::result(&()), Verdict::done());
    assert_eq!(Verdict::done().after(Duration::from_secs(1)), Verdict::done(), "only affects a retry");
}
