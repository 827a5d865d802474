//! Shows a handler that lives for a week, and two ways to test it in a moment: without a server, and with a
//! server whose clock the test moves. The second also deploys a new step while the job sleeps.
//!
//! `cargo run -p windlass-examples --example steps`

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use windlass_examples::TIMEOUT;
use windlass_scheduler::testing::TestServer;
use windlass_worker::testing::Fake;
use windlass_worker::{Client, Error, Job, JobCtx, JobId, State, StepState, Worker};

const DAY_MS: u64 = 24 * 3_600_000;
const DAY: Duration = Duration::from_millis(DAY_MS);

/// Stands in for a mail server.
#[derive(Clone, Default)]
struct Mailer(Arc<Mutex<Vec<String>>>);

impl Mailer {
    async fn send(&self, what: &str, user: &str) -> std::io::Result<()> {
        self.0.lock().expect("no thread has panicked").push(format!("{what} to {user}"));
        Ok(())
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().expect("no thread has panicked"))
    }
}

/// Runs from the top after each wait, but sends each mail once.
async fn onboard(user: String, State(mail): State<Mailer>, job: JobCtx) -> Result<(), Error> {
    job.step("welcome", || mail.send("welcome", &user)).await?;
    if job.wait_for::<()>("confirmed", 3 * DAY).await?.is_none() {
        job.step("reminder", || mail.send("reminder", &user)).await?;
    }
    job.sleep("first week", 4 * DAY).await?;
    job.step("tips", || mail.send("tips", &user)).await
}

/// The next version of the handler. Steps are found by name, so a new one can go anywhere.
async fn onboard_with_voucher(user: String, State(mail): State<Mailer>, job: JobCtx) -> Result<(), Error> {
    job.step("voucher", || mail.send("voucher", &user)).await?;
    onboard(user, State(mail), job).await
}

/// Without a server, every wait times out immediately unless the fake has its signal.
async fn without_a_server() -> anyhow::Result<()> {
    let mail = Mailer::default();
    let worker = Worker::builder("127.0.0.1:7421").state(mail.clone()).handle("onboard", onboard).build();
    let fake = Fake::new();
    fake.perform(&worker, Job::new("onboard", "Ada")).await?.result::<()>()?;
    assert_eq!(mail.take(), ["welcome to Ada", "reminder to Ada", "tips to Ada"]);

    fake.signal("confirmed", &());
    fake.perform(&worker, Job::new("onboard", "Grace")).await?.result::<()>()?;
    assert_eq!(mail.take(), ["welcome to Grace", "tips to Grace"]);
    Ok(())
}

/// Waits until the job is suspended on `name`. Only then is the deadline fixed, so that the clock can be
/// moved.
async fn suspended(client: &Client, id: JobId, name: &str) -> anyhow::Result<()> {
    let begin = Instant::now();
    while !client.job(id).steps().await?.iter().any(|s| s.name == name && s.state == StepState::Suspended) {
        anyhow::ensure!(begin.elapsed() < TIMEOUT, "the job does not wait for {name}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

async fn with_a_server() -> anyhow::Result<()> {
    let (server, mail) = (TestServer::start(), Mailer::default());
    let builder = || Worker::builder(server.native_addr().to_string()).state(mail.clone());
    let client = Client::connect(server.native_addr().to_string()).await?;
    let worker = builder().handle("onboard", onboard).build().start()?;

    let id = client.enqueue(Job::new("onboard", "Edsger")).await?.id;
    suspended(&client, id, "confirmed").await?;
    assert_eq!(mail.take(), ["welcome to Edsger"]);
    server.advance_ms(3 * DAY_MS);
    suspended(&client, id, "first week").await?;
    assert_eq!(mail.take(), ["reminder to Edsger"]);

    worker.stop().await?;
    let worker = builder().handle("onboard", onboard_with_voucher).build().start()?;
    server.advance_ms(4 * DAY_MS);
    client.wait::<()>(id, TIMEOUT).await?;
    assert_eq!(mail.take(), ["voucher to Edsger", "tips to Edsger"]);

    worker.stop().await?;
    server.stop().await;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let begin = Instant::now();
    without_a_server().await?;
    println!("two onboardings without a server took {:?}", begin.elapsed());
    let begin = Instant::now();
    with_a_server().await?;
    println!("a week with a server took {:?}", begin.elapsed());
    Ok(())
}
