//! Tests the command line and the Rust library on streams.

use std::process::Command;

use anyhow::Result;
use serde_json::json;
use windlass_tests::process::binary;
use windlass_worker::{Client, Message, StreamStart};

use super::{ApiServer, assert_mentions, publish, start_server};

/// Runs a command line, and returns its exit code with its output.
pub(super) fn windlass(api: &ApiServer, line: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    let output =
        command.args(line.split(' ')).env("WINDLASS_SERVER", api.server.address()).output().expect("it runs");
    (
        output.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[test]
fn command_line_creates_reads_moves_and_deletes() {
    let api = ApiServer::new();
    let run = |line: &str| {
        let (code, text) = windlass(&api, line);
        assert_eq!(code, 0, "{line}: {text}");
        text
    };
    let offsets = |line: &str| {
        run(line).lines().filter_map(|row| row.split(' ').next()?.parse().ok()).collect::<Vec<u64>>()
    };
    assert_eq!(
        run("stream set log --topics a b --max-age none"),
        "stream log: topics a b, max age none, max size 1GiB\n"
    );
    publish(&api, "a", 0..3);
    for _ in 0..2 {
        run("message publish b --payload {\"n\":3} --id 5d2f0f3c-6d0b-4c7e-9a53-0c6f1d0e7b11");
    }
    assert_eq!(offsets("stream read log --topic a --where args.n>0"), [1, 2]);
    assert_eq!(offsets("stream read log --consumer audit --count 3"), [0, 1, 2]);
    assert_eq!(offsets("stream read log --consumer audit"), [3]);
    assert_eq!(offsets("stream read log --consumer audit"), [0; 0]);
    assert_mentions(&run("stream seek log audit 1"), &["at offset 1", "lag: 3"]);
    run("message subscribe q b --stream log");
    assert_mentions(&windlass(&api, "stream seek log q first").1, &["--queue"]);
    run("stream seek log q first --queue");
    assert_eq!(api.take_from("q", "b").payload(), &json!({"n": 3}));
    assert_mentions(&run("stream get log"), &["4 messages", "audit", "queue"]);
    api.ok("PUT /queues/q/length", &json!({"max_length": 1}));
    publish(&api, "b", 4..6);
    api.until("/streams/log", |view| view["consumers"][1]["lag"] == 1);
    assert_mentions(&run("message subscribe q a"), &["lag of 1", "no longer match", "--from 5"]);
    assert_mentions(&run("message subscribe q"), &["lag of 1", "--stream log --from 5"]);
    assert_mentions(&run("stream list"), &["log", "a b"]);
    assert_mentions(&windlass(&api, "stream set log --max-age 7").1, &["unit"]);
    assert_mentions(&windlass(&api, "stream delete log").1, &["6 messages", "--yes"]);
    run("stream delete log --consumer audit");
    run("stream delete log --yes");
    assert_eq!(windlass(&api, "stream read log").0, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_stores_only_the_messages_that_its_loop_has_finished() -> Result<()> {
    let api = start_server();
    let client = Client::connect(api.server.address()).await?;
    let messages: Result<Vec<_>, _> = (0..3).map(|number| Message::new("a", &number)).collect();
    assert_eq!(client.publish_many(messages?).await?.routed, 3);
    let stream = client.stream("log").from(StreamStart::First).consumer("search");
    let stored = async || anyhow::Ok(stream.get().await?.consumers[0].offset);
    let mut reader = stream.clone().read();
    assert_eq!(reader.next().await?.map(|message| message.offset), Some(0));
    assert_eq!(stored().await?, 0);
    reader.commit().await?;
    let mut reader = stream.clone().read();
    for expected in 1..3 {
        assert_eq!(reader.next().await?.map(|message| message.json::<u64>().unwrap()), Some(expected));
    }
    // The reader stores its position while it waits.
    let waiting = tokio::spawn(async move { reader.next().await });
    api.until("/streams/log", |view| view["consumers"][0]["offset"] == 3);
    client.publish("a", &3).await?;
    assert_eq!(waiting.await??.map(|message| message.offset), Some(3));
    assert_eq!(stored().await?, 3);
    Ok(())
}

/// The reader guesses where later pages begin, which is wrong where large messages shorten a page.
#[tokio::test(flavor = "multi_thread")]
async fn reader_that_reads_ahead_returns_each_message_once_and_in_order() -> Result<()> {
    let api = start_server();
    let client = Client::connect(api.server.address()).await?;
    let message = |number: u64| {
        let padding = if (2_500..2_510).contains(&number) { 300_000 } else { 0 };
        Message::new(if number.is_multiple_of(3) { "third" } else { "other" }, &"x".repeat(padding))
    };
    client.publish_many((0..6_500).map(message).collect::<Result<Vec<_>, _>>()?).await?;
    for (topics, step) in [(&[][..], 1), (&["third"], 3)] {
        let stream = client.stream("log").from(StreamStart::Offset(0)).topics(topics.iter().copied());
        let (mut reader, mut offsets) = (stream.follow(false).read(), Vec::new());
        while let Some(message) = reader.next().await? {
            offsets.push(message.offset);
        }
        assert!(offsets.iter().copied().eq((0..6_500).step_by(step)), "{topics:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_that_reads_ahead_notices_a_stream_that_was_created_again() -> Result<()> {
    let api = start_server();
    let client = Client::connect(api.server.address()).await?;
    publish(&api, "old", 0..5_000);
    let mut reader = client.stream("log").from(StreamStart::Offset(0)).follow(false).read();
    reader.next().await?;
    client.stream("log").delete().await?;
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    publish(&api, "new", 0..5_000);
    let error = loop {
        match reader.next().await {
            Ok(message) => assert_eq!(message.map(|message| message.topic).as_deref(), Some("old")),
            Err(error) => break error,
        }
    };
    assert_mentions(&error.to_string(), &["created again"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_means_the_same_message_over_http_and_in_a_library() -> Result<()> {
    let api = start_server();
    let client = Client::connect(api.server.address()).await?;
    let over_http = |key| api.send("POST /publish/a", &[("Idempotency-Key", key)], &1.into()).unwrap().status;
    assert_eq!(over_http("first"), 201);
    for key in ["first", "second"] {
        client.publish_message(Message::new("a", &1)?.idempotency_key(key)).await?;
    }
    assert_eq!(over_http("second"), 201);
    assert_eq!(api.get("/streams/log")["end"], 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn chosen_uuid7_is_recognised_in_another_batch() -> Result<()> {
    use windlass_worker::{Job, JobId, Timestamp};
    let api = start_server();
    let client = Client::connect(api.server.address()).await?;
    for batch in [[1, 2], [2, 3]] {
        let message = |ms| Message::of("a", Job::of_kind("a").id(JobId::v7(Timestamp(ms), 0)));
        client.publish_many(batch.map(message)).await?;
    }
    assert_eq!(api.get("/streams/log")["end"], 3);
    Ok(())
}
