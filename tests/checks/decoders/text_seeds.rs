//! Lists the seeds of the targets whose input is text or a short binary structure.

use windlass_core::job::amqp::{self, FieldTable, FieldTableBuilder};
use windlass_core::time::Timestamp;

const KEY_FILE: &str =
    "# keys\r\nwlkey_c2e2c331_000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f\n";

/// The seeds that are text, by the name of their target.
const TEXTS: &[(&str, &[&str])] = &[
    (
        "filter",
        &[
            "state:ready,dead -tag:slow kind:send_* queue:default",
            "args.user.id:123 args.items.*.price>=1.5\n{\"user\":{\"id\":123},\"items\":[{\"price\":2}]}",
            "error:\"timed \\\"out\\\"\" age>10m attempt>=3 priority<0 header.k:v",
            "as_of:2030-01-31T09:30:00Z enqueued>2026-01-01",
            "Zoë\n[\"Zo\\u00eb\"]",
        ],
    ),
    (
        "quantities",
        &[
            "1h 30m",
            "90",
            "“1.5 GiB”",
            "2030-01-31 09:30 +0100",
            "exp:1s:1.5:1h~20",
            "list:1s,5s",
            "fixed:5s",
            "tokens=2.5/1m",
        ],
    ),
    (
        "pem",
        &[
            "note\n-----BEGIN X509 CERTIFICATE-----\r\nAAAA\r\nAA==\r\n-----END X509 CERTIFICATE-----\r\n",
            "\u{feff}-----BEGIN EC PRIVATE KEY-----\\nAAAA\\n-----END EC PRIVATE KEY-----",
        ],
    ),
    ("user_text", &["\u{feff} „a\u{200b}b“ \n", r#"a\n\u00e9\ud83d\ude00\ud800\\"#, "{\"a\":\n'b'}"]),
    (
        "failure_text",
        &[
            "Traceback (most recent call last):\n  File \"a.py\", line 3\nKeyError: 'user 12'",
            "thread 'main' panicked at src/a.rs:1:2:\nstatus 503 from http://host/a?b=1",
            "Error: outer\n    at f (a.js:1)\nCaused by: 错误码 42 「x」",
            "failed\n--- log ---\nline\0INFO started",
        ],
    ),
    (
        "identifiers",
        &[
            "wl_0000000000000007_0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef.shop",
            "3.300.0f1e2d3c4b5a69788796a5b4c3d2e1f0.~YSBi",
            "01890a5d-ac96-774b-bcce-b302099a8057/1/2",
            "queue mail is full: its max_length is 5; try again when the queue is shorter, or raise the limit",
            "0123456789abcdef",
            "mail.*",
            "viewer",
        ],
    ),
    ("topics", &["a.b.c\na.*.c\n#.d", "a..b\n#.#.b\n*", "\n#\n", "a/b\na/+\na.b*, c"]),
    (
        "job_body",
        &[
            r#"{"kind":"k","queue":"q","payload":{"a":1},"delay_ms":1.5,"backoff":"fixed:5s","unique":{"by":["a"]},"group":"g","needs":["gpu"]}"#,
            r#"{"jobs":[{"kind":"a","content_type":"text/plain","payload":"x"},{"kind":"b","run_at":"2030-01-31T09:30:00Z"}]}"#,
            r#"{"name":"n","cron":"0 3 * * *","zone":"UTC","kind":"k","catch_up":"skip"}"#,
            r#"{"priority":3,"max_attempts":2,"payload":null}"#,
        ],
    ),
    (
        "outbox_row",
        &[
            r#"{"kind":"k","queue":"q","payload":{"a":1},"delay_ms":5,"unique":{"key":"u","on_conflict":"refuse"}}"#,
            r#"{"publish":"order.paid","exchange":"x","payload":[1],"headers":{"k":"v"}}"#,
        ],
    ),
    (
        "job_headers",
        &[
            "{\"a\":[{\"b\":1}]}\nwindlass-unique={\"by\":[\"a.b\"],\"rerun\":true}\npath=$.a[0].b\npath=a.0.b",
            "1\nwindlass-group=g\nwindlass-needs=eu,gpu\nwindlass-dead-letter-path=0123456789ab,",
        ],
    ),
    (
        "database_url",
        &[
            "postgres://ada:p%40ss@db1:5433,[::1]/jobs?sslmode=verify-ca&sslrootcert=%2Fca.pem&sslsni=1",
            "postgresql:///jobs?host=/run/postgresql&keepalives_count=3&connect_timeout=5",
            "fsync, full_page_writes",
        ],
    ),
    (
        "crontab_file",
        &["# a\nSHELL = '/bin/bash'\r\n*/5 1 * * mon root date +\\%F\n@daily cat%a%b\n@reboot x\n"],
    ),
    ("database_list", &["# shops\nshop postgres://a@db/shop\n\neu/mail \"postgres://a@db/mail\"\n"]),
    (
        "rabbitmq_definitions",
        &[
            r#"{"queues":[{"name":"q","arguments":{"x-message-ttl":5,"x-queue-type":"quorum"}}],"exchanges":[{"name":"x","type":"topic"}],"bindings":[{"source":"x","destination":"q","destination_type":"queue","routing_key":"a.#"}]}"#,
            r#"{"queues":[{"name":"q"},{"name":"s","arguments":{"x-queue-type":"stream"}}],"policies":[{"name":"p","pattern":"^(?!amq).*","apply-to":"all","definition":{"max-length":5,"max-age":"7D"}}]}"#,
            r#"{"vhosts":[{"name":"shop"}],"users":[{"name":"u","tags":"monitoring"}],"permissions":[{"user":"u","vhost":"shop","configure":"^$","write":"^(a|b\\.).*","read":"^(a|b\\.).*"}]}"#,
        ],
    ),
    (
        "http_head",
        &[
            "GET /healthz?a HTTP/1.1\r\n\r\n",
            "GET /jobs HTTP/1.1\r\nAccept: text/html\r\nAccept-Language: zh\r\n\r\n",
        ],
    ),
    (
        "gossip_facts",
        &[
            "role=server\nseat=owner\nclock=1780000000000\nload=1.5\nepoch=3\nnative=a:1\0role=server\nclock=5",
        ],
    ),
    ("cursors", &["r00ff.mail", "1780000000000.01890a5d-ac96-774b-bcce-b302099a8057.~YSBi"]),
    (
        "fault_points",
        &["journal.after_sync=kill@3, queue.before_release=pause:500", "journal.after_write=error:full@*"],
    ),
    ("faktory_glob", &["*\\[x-z]?[^a-c\\]]*\n{\"args\":[x-z]12}", "Timeout: late\n\nbacktrace:\na\nb"]),
    ("addresses", &["127.0.0.1:7421, [::1]:7421/shop", "tls://node.example:7421", "localhost:1"]),
    ("trace_headers", &["00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\na=1,b=2"]),
    (
        "http_values",
        &[
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "de, zh-CN;q=0.8, en;q=0.5",
            "/n/sh%6fp/jobs",
            "/api/queues/%2Fshop/mail",
            r#"a "b \" c""#,
        ],
    ),
    (
        "page_text",
        &[
            r#"{"a":[1.5e3,true,{}],"<b>":"x\"y"}"#,
            "queue mail is paused; waiting jobs: 12",
            "Error: <b>\n--- log ---\n<i>",
            r#"<a href="/jobs">x</a><form action="/n/default/do">"#,
        ],
    ),
];

/// Returns the seeds of each target, by its name.
pub fn all() -> Vec<(&'static str, Vec<Vec<u8>>)> {
    let bytes = |texts: &[&str]| texts.iter().map(|text| text.as_bytes().to_vec()).collect();
    let mut all: Vec<_> = TEXTS.iter().map(|(name, texts)| (*name, bytes(texts))).collect();
    // The source and destination addresses and ports, for IPv4 and IPv6, and a header without a signature.
    let unsigned = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x01\x7f\0\0\x01\0\x01\0\x02";
    // A count of batches, and a batch with a put and a delete.
    let batches = b"\x01\0\0\0\x02\0\0\0\x01\x01\0\0\0k\x01\0\0\0v\x02\x01\0\0\0k";
    all.extend([
        ("amqp_properties", properties()),
        ("amqp_message", properties().into_iter().chain([celery_event()]).collect()),
        ("amqp_arguments", arguments()),
        ("proxy_header", vec![vec![1; 8], vec![2; 20], unsigned.to_vec()]),
        ("postgres_row", vec![batches.to_vec(), [&[1; 17][..], b"node:5672"].concat()]),
        ("key_file", vec![KEY_FILE.into()]),
        ("value_pointer", vec![[&b"\xff\xfeWINDLASS-VALUE"[..], &[1; 24]].concat()]),
    ]);
    all
}

fn table() -> FieldTableBuilder {
    FieldTableBuilder::default()
}

fn celery_event() -> Vec<u8> {
    br#"[{"type":"task-failed","uuid":"1","exception":"E","traceback":"T"}]"#.to_vec()
}

/// Returns the properties of a Celery task, of a message with options, and of a dead letter.
fn properties() -> Vec<Vec<u8>> {
    let death = table().text("queue", "q").text("reason", "expired").number("count", 2).build();
    let headers = [
        table().text("task", "add").text("id", "1").text("eta", "2030-01-31T09:30:00.5").void("group"),
        table()
            .number("x-delay", 500)
            .texts("CC", &["a"])
            .texts("BCC", &["b"])
            .texts("windlass-needs", &["gpu"]),
        table().tables("x-death", [&death].into_iter()).time("at", Timestamp(5_000)).flag("seen", true),
    ];
    // A content type, a priority and an expiration.
    let others = b"\x89\0\x0atext/plain\x05\x041000";
    headers.map(|headers| amqp::with_headers(others, &headers.build(), &[]).to_vec()).into()
}

/// Returns the arguments of a queue, a stream, an exchange with a binding, and a login.
fn arguments() -> Vec<Vec<u8>> {
    let tables = [
        table().number("x-message-ttl", 5).number("x-max-priority", 9).text("x-dead-letter-exchange", "x"),
        table().text("x-queue-type", "stream").text("x-max-age", "7D").text("x-stream-offset", "1h"),
        table().text("x-delayed-type", "topic").text("alternate-exchange", "y").text("x-match", "any"),
        table().text("LOGIN", "ada").text("PASSWORD", "secret"),
    ];
    tables.map(FieldTableBuilder::build).map(|FieldTable(bytes)| bytes.to_vec()).into()
}
