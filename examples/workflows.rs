//! Shows workflows: a chain, a fan-in over a batch, and an order that is approved or else refunded.
//!
//! `cargo run -p windlass-examples --example workflows`

use std::time::Duration;

use serde::{Deserialize, Serialize};
use windlass_examples::{Server, TIMEOUT, fresh_queue};
use windlass_worker::{Client, Error, Job, JobCtx, Verdict, Worker, Workflow, WorkflowHandle, WorkflowState};

const DAY: Duration = Duration::from_secs(24 * 3600);

async fn split(text: String) -> Result<Vec<String>, Error> {
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

async fn longest(words: Vec<String>) -> Result<String, &'static str> {
    words.into_iter().max_by_key(String::len).ok_or("there are no words")
}

async fn shout(word: String) -> Result<String, Error> {
    Ok(word.to_uppercase())
}

/// Each job gets the result of the one before it.
async fn chain(client: &Client, queue: &str) -> anyhow::Result<()> {
    let chain = Workflow::new()
        .then(Job::new("split", "a windlass lifts loads")?.queue(queue))
        .then(Job::of_kind("longest").queue(queue))
        .then(Job::of_kind("shout").queue(queue));
    let word: String = client.start(chain).await?.result("shout", TIMEOUT).await?;
    println!("the chain returned {word}");
    assert_eq!(word, "WINDLASS");
    Ok(())
}

async fn square(n: u64) -> Result<u64, Error> {
    Ok(n * n)
}

async fn sum(numbers: Vec<u64>) -> Result<u64, Error> {
    Ok(numbers.iter().sum())
}

/// One job gets the results of all jobs of a batch.
async fn fan_in(client: &Client, queue: &str) -> anyhow::Result<()> {
    let workflow = Workflow::new().batch_with_results("squares").then(Job::of_kind("sum").queue(queue));
    let workflow = client.start(workflow).await?;
    workflow.fill("squares", (1..=100).map(|n| Ok(Job::new("square", &n)?.queue(queue)))).await?;
    let total: u64 = workflow.result("sum", TIMEOUT).await?;
    println!("the squares up to 100 add up to {total}");
    assert_eq!(total, 338_350);
    Ok(())
}

/// The payload of `ship`. Its fields are the results of the nodes with these names.
#[derive(Serialize, Deserialize, Job)]
struct Ship {
    charge: String,
    approve: String,
}

#[derive(Serialize, Deserialize)]
struct Decision {
    by: String,
    is_approved: bool,
}

async fn charge(order: u64) -> Result<String, Error> {
    Ok(format!("payment {order}"))
}

/// Waits for a person's decision. The job occupies no worker meanwhile.
async fn approve(job: JobCtx) -> Result<String, Verdict> {
    match job.wait_for::<Decision>("decision", 2 * DAY).await? {
        Some(Decision { by, is_approved: true }) => Ok(by),
        Some(Decision { by, .. }) => Err(Verdict::dead(format!("{by} has refused the order"))),
        None => Err(Verdict::dead("nobody has decided within two days")),
    }
}

async fn ship(ship: Ship) -> Result<String, Error> {
    Ok(format!("shipped after {}, approved by {}", ship.charge, ship.approve))
}

#[derive(Deserialize)]
struct Refund {
    payment: String,
}

async fn refund(refund: Refund) -> Result<String, Error> {
    Ok(format!("{} refunded", refund.payment))
}

/// Starts an order, and sends the decision as a web application would.
async fn order<'c>(
    client: &'c Client,
    queue: &str,
    number: u64,
    is_approved: bool,
) -> anyhow::Result<WorkflowHandle<'c>> {
    let order = Workflow::named(format!("{queue}-order-{number}"))
        .job("charge", Job::new("charge", &number)?.queue(queue))
        .job("approve", Job::of_kind("approve").queue(queue))
        .job("ship", Job::of_type::<Ship>().queue(queue))
        .after(["charge", "approve"])
        .job("refund", Job::of_kind("refund").queue(queue))
        .after_death(["approve"])
        .input("payment", "charge");
    let order = client.start(order).await?;
    let nodes = order.status().await?.expect("the workflow exists").nodes;
    let approval = nodes.iter().find(|node| node.name == "approve").and_then(|node| node.job);
    let decision = Decision { by: "Ada".to_owned(), is_approved };
    client.job(approval.expect("a node without edges starts at once")).signal("decision", &decision).await?;
    Ok(order)
}

async fn orders(client: &Client, queue: &str) -> anyhow::Result<()> {
    let approved = order(client, queue, 1, true).await?;
    let label: String = approved.result("ship", TIMEOUT).await?;
    println!("{label}");
    assert_eq!(label, "shipped after payment 1, approved by Ada");

    let refused = order(client, queue, 2, false).await?;
    assert_eq!(refused.result::<String>("refund", TIMEOUT).await?, "payment 2 refunded");
    let error = refused.result::<String>("ship", TIMEOUT).await.expect_err("the order was refused");
    println!("{error}");
    assert!(matches!(error, Error::WorkflowFailed { node, .. } if node == "approve"));
    // A dead workflow is kept until somebody retries or cancels it.
    assert_eq!(refused.cancel().await?.state, WorkflowState::Cancelled);
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let server = Server::start()?;
    let queue = fresh_queue("workflows");
    let client = Client::connect(server.address()).await?;
    let worker = Worker::builder(server.address())
        .queues([&queue])
        .handle("split", split)
        .handle("longest", longest)
        .handle("shout", shout)
        .handle("square", square)
        .handle("sum", sum)
        .handle("charge", charge)
        .handle("approve", approve)
        .register(ship)
        .handle("refund", refund);
    let worker = worker.build().start()?;
    chain(&client, &queue).await?;
    fan_in(&client, &queue).await?;
    orders(&client, &queue).await?;
    worker.stop().await?;
    Ok(())
}
