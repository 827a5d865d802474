//! Tests positions, filters, waiting, retention, consumers and server-sent events.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::{Value, json};
use windlass_core::time::Timestamp;
use windlass_tests::api::TIMEOUT;

use super::{ApiServer, HOUR_MS, assert_mentions, publish, read, start_server};

#[test]
fn reader_starts_at_a_word_an_offset_an_age_or_a_time() {
    let api = start_server();
    for numbers in [0..3, 3..5, 5..6] {
        api.advance(HOUR_MS);
        publish(&api, "a", numbers);
    }
    let time = api.get("/streams/log/messages?from=3")["messages"][0]["time"].as_u64().unwrap();
    let [exact, later] = [time, time + 1_000].map(|ms| Timestamp(ms - ms % 1_000).to_rfc3339());
    let unescaped = exact.replace('Z', "+00:00");
    for (from, first) in
        [("first", 0), ("latest", 6), ("last", 5), ("next", 6), ("1", 1), ("6", 6), ("90m", 3), ("9d", 0)]
            .into_iter()
            .chain([(&*exact, 3), (&*later, 5), (&*unescaped, 3)])
    {
        assert_eq!(read(&api, &format!("from={from}")), (first..6).collect::<Vec<_>>(), "{from}");
    }
    assert_eq!(read(&api, ""), [0; 0]);
    assert_mentions(
        &api.refused("GET /streams/log/messages?from=7", &Value::Null, "conflict"),
        &["next offset is 6"],
    );
    for from in ["-1", "oldest", "1.5", "2030-01-01", ""] {
        assert_eq!(
            api.answer(&format!("GET /streams/log/messages?from={from}"), &Value::Null).status,
            400,
            "{from}"
        );
    }
}

#[test]
fn page_is_limited_by_count_size_and_scanned_messages() {
    let api = start_server();
    (0..3).for_each(|part| drop(publish(&api, "a.x", part * 8_000..(part + 1) * 8_000)));
    publish(&api, "b", [24_000]);
    assert_eq!(read(&api, "from=first").len(), 100);
    assert_eq!(read(&api, "from=7998&limit=3&topic=a.*&topic=c"), [7_998, 7_999, 8_000]);
    assert_eq!(read(&api, "from=20000&filter=args.n%3E23998"), [23_999, 24_000]);
    let page = api.get("/streams/log/messages?from=first&topic=b&wait_ms=50000");
    assert_eq!(
        page,
        json!({"messages": [], "next": 20_000, "end": 24_001, "missed": 0, "incarnation": page["incarnation"]})
    );
    for size in [2_000_000, 600_000, 600_000] {
        api.ok("POST /publish/large", &json!({"n": size, "text": "x".repeat(size)}));
    }
    assert_eq!([read(&api, "from=24001"), read(&api, "from=24002")], [[2_000_000], [600_000]]);
}

#[test]
fn waiting_reader_gets_the_next_match_and_notices_a_deletion() {
    let api = start_server();
    let path = "/streams/log/messages?from=0&topic=b&wait_ms=30000";
    std::thread::scope(|scope| {
        let client = &api.api;
        let readers: Vec<_> = (0..20).map(|_| scope.spawn(move || client.get(path))).collect();
        publish(&api, "a", [1]);
        publish(&api, "b", [2]);
        readers.into_iter().for_each(|reader| assert_eq!(reader.join().unwrap()["messages"][0]["offset"], 1));
        let late = scope
            .spawn(|| client.refused("GET /streams/log/messages?wait_ms=50000", &Value::Null, "not_found"));
        assert_eq!(api.ok("DELETE /streams/log", &Value::Null)["count"], 2);
        late.join().unwrap();
    });
}

#[test]
fn retention_deletes_by_age_and_size_and_offsets_go_on() {
    let api = start_server();
    api.ok("PUT /streams/log", &json!({"max_age_ms": 2 * HOUR_MS}));
    publish(&api, "a", 0..2);
    api.advance(HOUR_MS);
    publish(&api, "a", 2..4);
    api.advance(HOUR_MS + 1_000);
    api.until("/streams/log", |view| view["first"] == 2);
    let refusal = api.refused("GET /streams/log/messages?from=1", &Value::Null, "conflict");
    assert_mentions(&refusal, &["first offset is 2"]);
    assert_eq!(api.get("/streams/log/messages?from=1&skip_deleted=true")["missed"], 1);
    api.advance(HOUR_MS);
    let empty = api.until("/streams/log", |view| view["first"] == 4);
    assert_eq!(json!([empty["bytes"], empty["oldest_at"], empty["end"]]), json!([0, null, 4]));
    (4..14).for_each(|n| drop(api.ok("POST /publish/a", &json!({"n": n, "text": "x".repeat(1_000)}))));
    api.ok("PUT /streams/log", &json!({"max_bytes": 3_500}));
    api.until("/streams/log", |view| view["bytes"].as_u64() <= Some(3_500));
    assert_eq!(read(&api, "from=first"), [11, 12, 13]);
}

#[test]
fn consumer_keeps_its_position_and_is_told_what_it_has_missed() {
    let api = start_server();
    let put = |body: Value| api.ok("PUT /streams/log/consumers/a%2Fb", &body)["offset"].clone();
    publish(&api, "a", 0..3);
    assert_eq!(read(&api, "consumer=a%2Fb&from=1"), [1, 2]);
    assert_eq!(api.get("/streams/log")["consumers"], json!([]), "reading stores no position");
    assert_eq!([put(json!({"offset": 1})), put(json!({"offset": "next", "if_new": true}))], [1, 1]);
    assert_eq!(read(&api, "consumer=a%2Fb&from=first"), [1, 2]);
    api.refused("PUT /streams/log/consumers/a%2Fb", &json!({"offset": 4}), "conflict");
    api.advance(8 * 24 * HOUR_MS);
    publish(&api, "a", [3]);
    let view = api.until("/streams/log", |view| view["first"] == 3);
    assert_eq!([&view["consumers"][0]["missed"], &view["consumers"][0]["lag"]], [2, 1]);
    assert_eq!(api.get("/streams/log/messages?consumer=a%2Fb")["missed"], 2);
    put(json!({"offset": 4}));
    assert_mentions(&api.get("/overview")["problems"].to_string(), &["stream log", "'a/b'", "missed: 2"]);
    let metrics = windlass_tests::http::get(api.server.http, "/metrics").unwrap().1;
    assert_mentions(&metrics, &[r#"windlass_stream_missed_total{stream="log",consumer="a/b"} 2"#]);
    api.advance(HOUR_MS);
    assert_eq!(api.get("/overview")["problems"], json!([]));
    api.ok("DELETE /streams/log/consumers/a%2Fb", &Value::Null);
    api.refused("DELETE /streams/log/consumers/a%2Fb", &Value::Null, "not_found");
}

#[test]
#[ignore = "long"]
fn numbers_of_streams_and_consumers_are_limited() {
    let api = start_server();
    for number in 0..1_000 {
        api.ok(&format!("PUT /streams/log/consumers/c{number}"), &json!({"offset": 0}));
        api.ok(&format!("PUT /streams/s{}", number.max(1)), &json!({}));
    }
    api.refused("PUT /streams/log/consumers/more", &json!({"offset": 0}), "conflict");
    api.refused("PUT /streams/more", &json!({}), "conflict");
    api.ok("PUT /streams/log/consumers/c0", &json!({"offset": 0}));
    let listed = api.get("/streams")[0].take();
    assert_eq!(
        (listed["consumers"].as_array().map(Vec::len), &listed["consumer_count"]),
        (Some(20), &json!(1_000))
    );
}

/// Opens an event stream, and returns the lines with the fields of its events.
fn events(api: &ApiServer, query: &str, header: &str) -> impl Iterator<Item = String> + use<> {
    let mut socket = TcpStream::connect(api.server.http).expect("the server listens");
    socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is valid");
    let head = "Host: localhost\r\nAccept: text/event-stream\r\n";
    write!(socket, "GET /api/v1/streams/log/messages?{query} HTTP/1.0\r\n{head}{header}\r\n")
        .expect("the server reads");
    let is_field = |line: &String| ["id: ", "data: ", "event: "].iter().any(|field| line.starts_with(field));
    BufReader::new(socket).lines().map_while(Result::ok).filter(is_field)
}

#[test]
fn server_sent_events_follow_the_stream_and_resume_after_the_last_id() {
    let api = start_server();
    publish(&api, "a", 0..2);
    let mut lines = events(&api, "from=first&topic=a", "Last-Event-ID: 0\r\n");
    assert_eq!(lines.next().as_deref(), Some("id: 1"));
    assert_mentions(&lines.next().unwrap(), &[r#""payload":{"n":1}"#]);
    publish(&api, "b", [2]);
    windlass_tests::http::post(api.server.http, "/api/v1/publish/a", "{\r\n\n\"n\": 3}").unwrap();
    let data = lines.find(|line| line.starts_with("data: ")).unwrap();
    let message: Value = serde_json::from_str(&data["data: ".len()..]).unwrap();
    assert_eq!([&message["offset"], &message["payload"]["n"]], [3, 3]);
    api.ok("DELETE /streams/log", &Value::Null);
    assert_eq!(lines.find(|line| line.starts_with("event")).as_deref(), Some("event: error"));
    assert_mentions(&lines.next().unwrap(), &["not_found"]);
    assert_eq!(lines.next(), None);
}

#[test]
fn consumer_does_not_expire_while_it_has_an_event_stream() {
    let api = start_server();
    publish(&api, "a", [0]);
    api.ok("PUT /streams/log", &json!({"consumer_expiry_ms": 3_000}));
    for name in ["connected", "gone"] {
        api.ok(&format!("PUT /streams/log/consumers/{name}"), &json!({"offset": 0}));
    }
    let mut lines = events(&api, "consumer=connected", "");
    assert_eq!(lines.next().as_deref(), Some("id: 0"));
    let view = api.until("/streams/log", |view| {
        api.advance(3_000);
        !view.to_string().contains("gone")
    });
    assert_eq!(view["consumers"][0]["name"], "connected");
}

#[test]
fn stopping_server_ends_an_event_stream_with_an_error() {
    let mut api = start_server();
    publish(&api, "a", [0]);
    let mut lines = events(&api, "from=first", "");
    assert_eq!(lines.next().as_deref(), Some("id: 0"));
    api.server.stop().unwrap();
    assert_mentions(&lines.collect::<String>(), &["event: error", "unavailable"]);
}

#[test]
fn reader_of_events_is_listed_with_its_offset() {
    let api = start_server();
    let mut lines = events(&api, "from=first", "");
    assert_eq!(lines.next().as_deref(), Some("id: -1"));
    publish(&api, "a", 0..2);
    let view = api.until("/streams/log", |view| view["consumers"][0]["offset"] == 2);
    assert_mentions(&view.to_string(), &["events: "]);
    drop(lines);
    api.until("/streams/log", |view| {
        publish(&api, "a", [2]);
        view["consumer_count"] == 0
    });
}

#[test]
fn consumer_does_not_expire_while_it_receives_events() {
    let api = start_server();
    for name in ["gone", "reading"] {
        api.ok(&format!("PUT /streams/log/consumers/{name}"), &json!({"offset": 0}));
    }
    let lines = std::cell::RefCell::new(events(&api, "consumer=reading", ""));
    lines.borrow_mut().next().unwrap();
    api.ok("PUT /streams/log", &json!({"consumer_expiry_ms": super::HOUR_MS}));
    let has =
        |view: &Value, name: &str| view["consumers"].as_array().unwrap().iter().any(|it| it["name"] == name);
    let view = api.until("/streams/log", |view| {
        api.advance(super::HOUR_MS / 20);
        publish(&api, "a", [0]);
        lines.borrow_mut().find(|line| line.starts_with("data: ")).unwrap();
        !has(view, "gone")
    });
    assert!(has(&view, "reading"), "{view}");
}
