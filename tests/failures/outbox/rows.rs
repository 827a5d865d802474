//! Tests which rows become jobs, in which order, and what happens to rows that are invalid or must wait.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_tests::http;
use windlass_tests::wait::until_blocking;

use super::support::{Node, TIMEOUT, database, insert, job, message, session, wait_for_pending};
use crate::random::ports::amqp::{AmqpClient, Args};
use crate::random::tester::Token;

#[tokio::test]
#[ignore = "long"]
async fn only_committed_rows_become_jobs() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    let row = |payload: &str| insert(&[job("q", payload)]);
    let mut slow = session(&postgres)?;
    slow.batch(&format!("BEGIN; {}", row("has the smallest seq, and commits last"))).await?;
    postgres.sql(&format!("BEGIN; {} ROLLBACK", row("rolled back")))?;
    let (first, undone, second) = (row("first"), row("rolled back to a savepoint"), row("second"));
    postgres.sql(&format!("BEGIN; {first} SAVEPOINT s; {undone} ROLLBACK TO s; {second} COMMIT"))?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, ["first", "second"]);
    slow.batch("COMMIT").await?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, ["has the smallest seq, and commits last"]);
    node.wait_for_outbox("the rows are counted", |outbox| outbox["relayed_total"] == 3);
    Ok(())
}

#[test]
fn rows_with_one_id_make_one_job_that_has_this_id() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    let id = "5b1f0c52-7d0e-4c57-9d3a-0c1b2a3d4e5f";
    let row = |n: u8| format!("INSERT INTO windlass_outbox (id, job) VALUES ('{id}', '{}');", job("q", n));
    postgres.sql(&[row(1), row(2)].concat())?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.get(&format!("/jobs/{id}"))?["payload"], 1);
    assert_eq!(node.take("q")?, [1]);
    postgres.sql(&row(3))?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, [0; 0], "the id is remembered after the job has ended");
    assert_eq!(postgres.sql("SELECT count(*) FROM windlass_outbox")?, "0");
    Ok(())
}

#[test]
fn jobs_and_messages_reach_each_queue_in_order() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    node.subscribe("a", &["both", "a"])?;
    node.subscribe("b", &["both"])?;
    let row = |n: usize| match n % 5 {
        0 => message("both", n),
        1 => job("a", n),
        2 => message("a", n),
        3 => job("b", n),
        _ => message("unbound", n),
    };
    postgres.sql(&insert(&(0..100).map(row).collect::<Vec<_>>()))?;
    let expected = |rests: &[usize]| (0..100).filter(|n| rests.contains(&(n % 5))).collect::<Vec<_>>();
    assert_eq!(node.take_at_least("a", 60), expected(&[0, 1, 2]));
    assert_eq!(node.take_at_least("b", 40), expected(&[0, 3]));
    wait_for_pending(&postgres, 0);
    let (_, metrics) = http::get(node.server.http, "/metrics")?;
    assert!(metrics.contains("windlass_messages_dropped_total{reason=\"unroutable\"} 20\n"), "{metrics}");
    Ok(())
}

#[test]
fn delay_and_expiry_count_from_the_insertion_of_the_row() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    let row = |at: &str, key: &str, minutes: u64| {
        let mut job = job("q", format!("{key} {minutes}"));
        job[key] = json!(minutes * 60_000);
        format!("INSERT INTO windlass_outbox (at, job) VALUES ({at}, '{job}');")
    };
    let earlier = "now() - interval '1 hour'";
    let rows = [
        row(earlier, "delay_ms", 50),
        row(earlier, "delay_ms", 70),
        row(earlier, "expires_in_ms", 50),
        row(earlier, "expires_in_ms", 70),
        row("'-infinity'", "delay_ms", 1),
        row("'infinity'", "delay_ms", 20),
    ];
    postgres.sql(&rows.concat())?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, ["delay_ms 50", "expires_in_ms 70", "delay_ms 1"]);
    assert_eq!(node.get("/queues")?[0]["counts"]["scheduled"], 2);
    Ok(())
}

#[test]
#[ignore = "long"]
fn invalid_rows_are_refused_with_a_reason_and_hold_up_no_others() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let large =
        |mib: u32| format!(r#"('{{"kind":"k","payload":"' || repeat('x', {mib} << 20) || '"}}')::json"#);
    let quoted = |job: &str| format!("'{job}'");
    let (random, timed) = ("DEFAULT", "'01890a5d-ac96-774b-bcce-b302099a8057'");
    let invalid = [
        (random, quoted(r#"{"kind":"k","paylod":1}"#), r#"did you mean "payload""#),
        (random, quoted("[1]"), "must hold a JSON object"),
        (random, large(5), "larger than 4259840 bytes"),
        (random, large(100), "larger than 4259840 bytes"),
        (timed, quoted(r#"{"kind":"k"}"#), "version 7"),
        (random, quoted(r#"{"kind":"k","queue":"two words"}"#), "the queue name contains"),
        (random, quoted(r#"{"publish":"a","exchange":"nul\u0000 中"}"#), "no exchange"),
        (random, quoted(r#"{"kind":"k","headers":{"windlass-namespace":"acme"}}"#), "for the namespace acme"),
    ];
    for (n, (id, row, _)) in invalid.iter().enumerate() {
        let valid = insert(&[job("q", format!("{n} \0 中"))]);
        postgres.sql(&format!("INSERT INTO windlass_outbox (id, job) VALUES ({id}, {row}); {valid}"))?;
    }
    let mut node = Node::start(&["--outbox", &postgres.url()])?;
    let is_done = |outbox: &Value| outbox["refused"] == 8 && outbox["pending"] == 0;
    let outbox = node.wait_for_outbox("the rows are refused", is_done);
    assert_eq!(node.take("q")?, (0..8).map(|n| format!("{n} \0 中")).collect::<Vec<_>>());
    for (n, (.., cause)) in invalid.iter().enumerate() {
        let row = &outbox["refused_rows"][n];
        assert_eq!(row["seq"], 2 * n + 1);
        assert!(row["reason"].as_str().is_some_and(|reason| reason.contains(cause)), "{row}");
    }
    let peak = peak_bytes(&mut node)?;
    assert!(peak < 100 << 20, "the server has used {peak} bytes, so it has read the largest row");
    assert!(node.list()?.contains("default: row 3 is refused: the column job must hold a JSON object"));
    assert!(node.get("/overview")?["problems"].to_string().contains("outbox default has refused rows: 8"));
    assert!(http::get(node.server.http, "/metrics")?.1.contains("_refused_rows{outbox=\"default\"} 8\n"));
    assert!(node.log().contains("rows of an outbox were refused"));

    let corrected = r#"{"kind":"k","queue":"q","payload":1,"headers":{"windlass-namespace":"default"}}"#;
    postgres.sql(&format!("UPDATE windlass_outbox SET job = '{corrected}', refused = NULL WHERE seq = 1"))?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, [1]);
    Ok(())
}

/// Returns the largest amount of memory that the server has used, without the code of the program.
fn peak_bytes(node: &mut Node) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.server.process().pid()))?;
    let kib = |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
    Ok((kib("VmHWM:").context("no VmHWM")? - kib("RssFile:").context("no RssFile")?) << 10)
}

#[test]
#[ignore = "long"]
fn backlog_of_large_rows_is_read_in_bounded_memory() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    postgres.sql(
        r#"INSERT INTO windlass_outbox (job) SELECT
        ('{"kind":"k","payload":"' || repeat('x', 1 << 20) || '"}')::json FROM generate_series(1, 200)"#,
    )?;
    let mut node = Node::start(&["--outbox", &postgres.url(), "--memory", "32MiB"])?;
    node.wait_for_outbox("all rows are relayed", |outbox| outbox["relayed_total"] == 200);
    assert_eq!(node.get("/queues")?[0]["counts"]["ready"], 200);
    let peak = peak_bytes(&mut node)?;
    assert!(peak < 180 << 20, "the server has used {peak} bytes for 200 MiB of rows");
    Ok(())
}

/// Declares a queue that refuses messages beyond a limit. It still accepts jobs.
fn declare_limited(node: &Node, queue: &str, limit: &str, value: u32) -> Result<()> {
    let mut client = AmqpClient::connect(node.server.amqp.context("no AMQP port")?, Token::of(&Value::Null))?;
    let durable = Args::ticket().text(queue).bits(&[false, true, false, false, false]);
    let arguments = json!({limit: value, "x-overflow": "reject-publish"});
    assert!(client.call(1, "QueueDeclare", &durable.table(&arguments))?.is_accepted());
    node.subscribe(queue, &[queue])
}

#[test]
fn outbox_rows_wait_at_a_length_limit_and_a_row_that_can_never_fit_is_refused() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    let (path, limits) = ("/api/v1/queues/short/length", br#"{"max_length":3,"max_bytes":5}"#);
    assert_eq!(windlass_tests::http::send(node.server.http, "PUT", path, &[], limits)?.status, 200);
    node.subscribe("short", &["short"])?;
    let rows = [job("short", 1_000_000), job("short", 1), job("short", 2), message("short", 3)];
    postgres.sql(&insert(&rows))?;
    postgres.sql(&insert(&[message("short", 4), job("short", 5), job("other", 1)]))?;
    assert_eq!(node.take_at_least("other", 1), [1]);
    let outbox = node.wait_for_outbox("two rows wait", |outbox| outbox["pending"] == 2);
    assert!(outbox["waiting_reason"].to_string().contains("its max_length is 3"), "{outbox}");
    assert_eq!(outbox["refused"], 1);
    assert_eq!(node.take_at_least("short", 5), [1, 2, 3, 4, 5]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn full_queue_keeps_its_rows_in_order_and_holds_up_no_others() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url(), "--amqp", "127.0.0.1:0"])?;
    declare_limited(&node, "short", "x-max-length", 400)?;
    node.subscribe("other", &["other"])?;
    // More rows wait than fit into one page. The last is a job, which the full queue itself would accept.
    postgres.sql(
        "INSERT INTO windlass_outbox (at, job) SELECT now() - interval '1 minute', \
         json_build_object('publish', 'short', 'payload', n) FROM generate_series(1, 1500) AS n",
    )?;
    postgres.sql(&insert(&[job("short", 1_501), job("other", 1), message("other", 2)]))?;
    assert_eq!(node.take_at_least("other", 2), [1, 2]);
    let outbox = node.wait_for_outbox("the other rows wait", |outbox| outbox["pending"] == 1_101);
    assert_eq!((&outbox["waiting_reason"], &outbox["refused"]), (&json!("queue short is full"), &json!(0)));
    assert!(outbox["oldest_age_ms"].as_u64() >= Some(60_000), "{outbox}");
    assert!(node.list()?.contains("default: rows are waiting: queue short is full"));
    let problems = node.get("/overview")?["problems"].to_string();
    assert!(problems.contains("the oldest row of outbox default") && problems.contains("short is full"));
    assert!(!node.log().contains("dropped"), "a message that waits is not lost");

    assert_eq!(node.take_at_least("short", 1_501), (1..=1_501).collect::<Vec<_>>());
    until_blocking("the problem ends", TIMEOUT, || {
        (node.get("/overview").ok()?["problems"] == json!([])).then_some(())
    });
    node.wait_for_outbox("no row waits", |outbox| outbox["waiting_reason"].is_null());
    Ok(())
}

#[test]
fn message_that_can_never_fit_into_its_queue_is_refused() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url(), "--amqp", "127.0.0.1:0"])?;
    declare_limited(&node, "small", "x-max-length-bytes", 10)?;
    postgres.sql(&insert(&[message("small", "more than ten bytes"), message("small", 1)]))?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("small")?, [1]);
    let reason = postgres.sql("SELECT refused FROM windlass_outbox")?;
    assert_eq!(reason, "the message alone exceeds the length limit of queue small");
    Ok(())
}
