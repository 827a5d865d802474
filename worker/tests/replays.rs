//! Tests, with the fake, that a replay takes the branches of earlier runs.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use windlass_worker::testing::Fake;
use windlass_worker::{BoxError, Error, Handler, Job, JobCtx, State, Verdict, Worker};

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Clone, Default)]
struct Effects(Arc<Mutex<Vec<&'static str>>>);

impl Effects {
    /// Returns how often the effect has happened.
    fn add(&self, effect: &'static str) -> usize {
        let mut all = self.0.lock().expect("no test panics");
        all.push(effect);
        all.iter().filter(|it| **it == effect).count()
    }

    async fn step(&self, job: &JobCtx, name: &'static str) -> Result<(), Error> {
        job.step(name, async || Ok::<_, Error>(_ = self.add(name))).await
    }

    /// Runs the step `card`, which fails only the first time.
    async fn card(&self, job: &JobCtx, error: BoxError) -> Result<(), Error> {
        job.step("card", async || if self.add("card") == 1 { Err(error) } else { Ok(()) }).await
    }
}

/// Returns the verdicts of some attempts of one job, and all their effects.
async fn play<M: 'static>(attempts: usize, handler: impl Handler<M>) -> (Vec<Verdict>, Vec<&'static str>) {
    let (fake, effects, mut verdicts) = (Fake::new(), Effects::default(), Vec::new());
    let worker = Worker::builder("127.0.0.1:1").state(effects.clone()).handle("k", handler);
    let worker = worker.on_error(|_: &Busy, _| Some(Verdict::Snooze(DAY))).build();
    for _ in 0..attempts {
        verdicts.push(
            fake.perform(&worker, Job::of_kind("k").idempotency_key("1")).await.expect("a good job").verdict,
        );
    }
    (verdicts, effects.0.lock().expect("no test panics").clone())
}

#[derive(Debug, thiserror::Error)]
#[error("declined")]
struct Declined;

#[derive(Debug, thiserror::Error)]
#[error("busy")]
struct Busy;

fn has_error(verdict: &Verdict, part: &str) -> bool {
    matches!(verdict, Verdict::Retry { error, .. } | Verdict::Dead { error } if error.contains(part))
}

#[tokio::test]
async fn replayed_io_error_keeps_its_kind() {
    async fn pay(State(effects): State<Effects>, job: JobCtx) -> Result<(), Error> {
        match effects.card(&job, io::Error::from(ErrorKind::NotFound).into()).await {
            Err(Error::Step { source, .. })
                if source.downcast_ref().map(io::Error::kind) == Some(ErrorKind::NotFound) =>
            {
                effects.step(&job, "invoice").await?;
            }
            other => other?,
        }
        job.sleep("pause", DAY).await
    }
    assert_eq!(play(1, pay).await, (vec![Verdict::done()], vec!["card", "invoice"]));
}

#[tokio::test(start_paused = true)]
async fn replay_that_misses_the_type_of_an_error_has_no_further_effect() {
    async fn pay(passes_on: bool, effects: Effects, job: JobCtx) -> Result<(), Error> {
        match effects.card(&job, Declined.into()).await {
            Err(Error::Step { source, .. }) if source.is::<Declined>() => {
                effects.step(&job, "invoice").await?;
            }
            Err(_) if !passes_on => effects.step(&job, "cancel order").await?,
            other => other?,
        }
        job.sleep("pause", DAY).await
    }
    for passes_on in [true, false] {
        let (verdicts, effects) = play(2, move |State(effects), job| pay(passes_on, effects, job)).await;
        assert!(verdicts.iter().all(|it| has_error(it, "not a type of the application")), "{verdicts:?}");
        assert_eq!(
            (matches!(verdicts[0], Verdict::Dead { .. }), effects),
            (passes_on, vec!["card", "invoice"])
        );
    }
}

#[tokio::test]
async fn step_runs_again_if_its_error_leaves_the_handler_as_a_verdict() {
    async fn snoozed(State(effects): State<Effects>, job: JobCtx) -> Result<(), Error> {
        let paid = effects.card(&job, Busy.into()).await;
        effects.step(&job, "release").await.and(paid)
    }
    async fn retried(State(effects): State<Effects>, job: JobCtx) -> Result<(), Verdict> {
        let paid = effects.card(&job, Verdict::retry("down").into_error()).await;
        Ok(effects.step(&job, "release").await.and(paid)?)
    }
    for (verdicts, effects) in [play(2, snoozed).await, play(2, retried).await] {
        assert_eq!((&verdicts[1], effects), (&Verdict::done(), vec!["card", "release", "card"]));
    }
}

#[tokio::test(start_paused = true)]
async fn loser_of_a_race_waits_for_a_winner_behind_a_lock() {
    async fn order(State(effects): State<Effects>, job: JobCtx) -> Result<(), Error> {
        let locked = async {
            let is_busy = effects.add("run") == 2;
            tokio::time::sleep(if is_busy { DAY } else { Duration::from_secs(1) }).await;
            effects.step(&job, "check").await
        };
        // The sleep is not dropped when it loses.
        let mut late = std::pin::pin!(job.sleep("late", DAY));
        let slow = job.step("slow", std::future::pending::<Result<(), Error>>);
        tokio::select! {
            biased;
            won = slow => won?,
            won = locked => won?,
            _ = &mut late => effects.step(&job, "refund").await?,
        }
        effects.step(&job, "ship").await?;
        job.sleep("pause", 2 * DAY).await
    }
    let (verdicts, mut effects) = play(2, order).await;
    assert!(has_error(&verdicts[0], "has won a race") && verdicts[1] == Verdict::done(), "{verdicts:?}");
    effects.retain(|effect| *effect != "run");
    assert_eq!(effects, ["check", "ship"]);
}

#[tokio::test]
async fn suspension_waits_for_blocking_work() {
    async fn both(State(effects): State<Effects>, job: JobCtx) -> Result<(), Error> {
        effects.add("run");
        let own = effects.clone();
        let work = job.blocking(move || {
            std::thread::sleep(Duration::from_millis(100));
            own.add("thread")
        });
        tokio::join!(work, job.sleep("pause", DAY)).1
    }
    assert_eq!(play(1, both).await.1, ["run", "thread", "run", "thread"]);
}

#[tokio::test]
async fn late_success_of_blocking_work_is_saved_but_no_further_work_begins() {
    async fn charge(State(effects): State<Effects>, job: JobCtx) -> Result<(usize, bool), Error> {
        let slow = || {
            let effects = effects.clone();
            job.blocking(move || {
                std::thread::sleep(Duration::from_millis(100));
                Ok::<_, Error>(effects.add("charge"))
            })
        };
        let limit = Duration::from_millis(10);
        let late = job.step_with_timeout("once", limit, slow).await?;
        let twice = job.step_with_timeout("twice", limit, async || slow().await.and(slow().await)).await;
        Ok((late, twice.is_ok()))
    }
    assert_eq!(play(1, charge).await, (vec![Verdict::result(&(1, false))], vec!["charge"; 2]));
}

#[tokio::test(start_paused = true)]
async fn failed_try_step_and_a_loop_beside_it_return_in_the_same_order_in_every_run() {
    async fn both(State(effects): State<Effects>, job: JobCtx) -> Result<(), Error> {
        let after = async |ms, outcome: Result<(), &'static str>| {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            outcome
        };
        let fails = async {
            let _ = job.try_step("a", 1, || after(10, Err("no"))).await;
            effects.add("failure")
        };
        let turn = |_| async { job.step("b", || after(50, Ok(()))).await.map(|()| None) };
        let ends = async { job.repeat("loop", 0, turn).await.map(|_| effects.add("loop")) };
        tokio::join!(fails, ends).1?;
        job.sleep("pause", DAY).await
    }
    assert_eq!(play(1, both).await.1, ["failure", "loop", "failure", "loop"]);
}

#[tokio::test]
async fn step_key_in_parallel_loops_has_the_plain_name() {
    async fn both(job: JobCtx) -> Result<[String; 2], Error> {
        let job = &job;
        let key = move || async move {
            Ok::<_, Error>(job.step_key().unwrap().split_once(':').unwrap().1.to_owned())
        };
        let turn = move |last: String| async move {
            if last.is_empty() { job.step("pay", key).await.map(Some) } else { Ok(None) }
        };
        let keys =
            tokio::try_join!(job.repeat("a", String::new(), turn), job.repeat("b", String::new(), turn))?;
        Ok(keys.into())
    }
    assert_eq!(play(1, both).await.0, [Verdict::result(&["pay@a:0", "pay@b:0"])]);
}
