//! Tests the dashboard with long and unusual names.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use windlass_core::limits::QUEUE_NAME_BYTES_MAX;
use windlass_core::requests::{GroupLimits, QueueLimits, Request, Subscribe, ops};
use windlass_tests::http;
use windlass_worker::{Job, QueueName};

use crate::browser::chromium::{Look, open};
use crate::browser::dashboard_server::DashboardServer;

/// A JavaScript expression that lists the visible elements that overflow their card or the screen. Elements
/// in scrolling boxes are ignored.
const OVERFLOWING: &str =
    "[...document.querySelectorAll('main :is(h1, h2, th, td, dd, p, .name, .button, button)')]
    .filter((part) => part.checkVisibility() && !part.closest('.scroll, thead, .tabs'))
    .filter((part) => {
        const edge = Math.min(innerWidth, part.closest('.card')?.getBoundingClientRect().right ?? innerWidth);
        const { left, right } = part.getBoundingClientRect();
        const isClipped = getComputedStyle(part).overflowX !== 'visible';
        return (isClipped ? right : Math.max(right, left + part.scrollWidth)) > edge + 1;
    })
    .map((part) => part.outerHTML.slice(0, 80))";

/// Starts a server with these queues. They are declared over AMQP, because the other protocols do not allow
/// special characters in new queue names.
async fn app_with(queues: &[&str]) -> Result<DashboardServer> {
    let app = DashboardServer::with(|config| config.amqp = config.native).await?;
    let address = app.server.node().amqp_addr().context("the node has an AMQP port")?;
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    let method = |channel: u16, payload: &[u8]| {
        let length = u32::try_from(payload.len()).expect("a short frame");
        [&[1][..], &channel.to_be_bytes(), &length.to_be_bytes(), payload, &[0xce]].concat()
    };
    // The server sends one reply to each of these four requests: the protocol header, `start-ok`, `tune-ok`
    // together with `open`, and `channel.open`.
    let mut requests = vec![
        b"AMQP\0\0\x09\x01".to_vec(),
        method(0, b"\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"),
        [method(0, b"\0\x0a\0\x1f\0\x01\0\x02\0\0\0\0"), method(0, b"\0\x0a\0\x28\x01/\0\0")].concat(),
        method(1, b"\0\x14\0\x0a\0"),
    ];
    for name in queues {
        let durable =
            [&[0, 50, 0, 10, 0, 0, u8::try_from(name.len())?][..], name.as_bytes(), &[2, 0, 0, 0, 0]];
        requests.push(method(1, &durable.concat()));
    }
    for request in requests {
        stream.write_all(&request).await?;
        stream.read_exact(&mut [0; 3]).await?;
        let mut answer = vec![0; stream.read_u32().await? as usize + 1];
        stream.read_exact(&mut answer).await?;
        let is_close = answer.starts_with(&[0, 10, 0, 50]) || answer.starts_with(&[0, 20, 0, 40]);
        ensure!(!is_close, "{}", String::from_utf8_lossy(&answer));
    }
    Ok(app)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn long_names_do_not_overflow_their_dashboard_cards() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let (long, name) = ("m".repeat(120), "q".repeat(QUEUE_NAME_BYTES_MAX));
    let mut app = app_with(&[&name]).await?;
    let queue = QueueName::new(&name)?;
    let limits = QueueLimits { at_once: Some(2), rate: None };
    let of_groups = GroupLimits { in_order: true, ..GroupLimits::default() };
    let topics = vec!["t".repeat(200)];
    for request in [
        Request::from(ops::SetKindLimits { queue: queue.clone(), kind: long.clone(), limits }),
        Request::from(ops::ChangeGroupLimits::replacing(queue.clone(), long.clone(), of_groups)),
        Request::from(Subscribe {
            queue,
            topics,
            filter: format!("tag:{long}"),
            expires_ms: None,
            keep_others: false,
        }),
    ] {
        app.client.call(request).await?;
    }
    let id =
        app.client.enqueue(Job::new(long.as_str(), &1)?.queue(name.as_str()).group(long.as_str())).await?.id;
    let fetch = json!({"queues": [name], "name": long, "lease_ms": 600_000}).to_string();
    assert_eq!(http::post(app.url.trim_start_matches("http://").parse()?, "/api/v1/fetch", &fetch)?.0, 200);
    app.work(&[&name]);
    let broken = Job::new("broken", &json!({"failures": 1, "type": long}))?.queue(name.as_str());
    app.until(app.client.enqueue(broken).await?.id, windlass_core::job::JobState::Dead).await?;
    let mut found = Vec::new();
    for width in [1280, 390] {
        browser.look(Look { width, ..Look::default() }).await?;
        for page in [
            "/",
            "/queues",
            "/failures",
            "/jobs",
            "/workers",
            "/exchanges",
            &format!("/queues/{name}"),
            &format!("/jobs/{id}"),
        ] {
            browser.goto(&app.page(page)).await?;
            browser
                .eval("document.querySelectorAll('.folded details').forEach((row) => (row.open = true))")
                .await?;
            let overflowing = browser.eval(OVERFLOWING).await?;
            if overflowing != json!([]) {
                found.push(format!("{page:.12} at {width}: {overflowing}"));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn long_name_moves_no_column() -> Result<()> {
    const EDGES: &str = "[...document.querySelectorAll('main thead th')].map((cell) => cell.offsetLeft)";
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = DashboardServer::start().await?;
    let mut edges = Vec::new();
    for name in ["q".to_owned(), "W".repeat(128)] {
        app.enqueue(&name, &name).await?;
        // The alert appears a moment later. With the long name, it makes the overview taller than the window.
        browser.goto(&app.page("/")).await?;
        browser.until_text(&format!("No worker takes jobs from queue {name:.1}")).await?;
        for page in ["/", "/queues", "/jobs"] {
            browser.goto(&app.page(page)).await?;
            edges.push(browser.eval(EDGES).await?);
        }
    }
    assert_eq!(edges[..3], edges[3..]);
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dashboard_links_and_buttons_work_for_queue_names_with_special_characters() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    // Similar names are included, so that a link that drops a character would reach the wrong queue.
    let names =
        [".", "..", "+..", " mail ", "mail", "a/b#c?d=%41&e", "Ada's \"{n}\", *\\", "订单", "u\u{308}", "ü"];
    let app = app_with(&names).await?;
    let id = app.enqueue("default", "k").await?;
    for name in names {
        let mut job = windlass_core::job::JobSpec::new("k", windlass_worker::Payload::json("1"));
        job.id = Some(id);
        app.client.call(ops::Enqueue { queue: QueueName::new(name)?, jobs: vec![job] }).await?;
    }
    for name in names {
        browser.goto(&app.page("/queues")).await?;
        let link = format!(
            "[...document.querySelectorAll('tbody th a')].find((a) => a.textContent === {})",
            json!(name)
        );
        browser
            .driver
            .goto(browser.eval(&format!("{link}.href")).await?.as_str().unwrap_or_default())
            .await?;
        browser.until("document.documentElement.classList.contains('js')").await?;
        assert_eq!(browser.eval("document.querySelector('h1').textContent").await?, name);
        browser.click("#queue-head form.act button").await?;
        browser.until("document.querySelector('#queue-head').innerText.includes('Paused')").await?;

        browser.click("#queue-head a.button").await?;
        browser
            .until("location.pathname === '/jobs' && document.documentElement.classList.contains('js')")
            .await?;
        assert_eq!(browser.eval("document.querySelector('#jobs td.queue').textContent").await?, name);
        browser.click("#jobs tbody input[type=checkbox]").await?;
        browser.click("#bulk button[value='job:delete']").await?;
        browser.until("document.querySelector('#confirm').open").await?;
        browser.click("#confirm button[data-yes]").await?;
        browser.until_text("No job matches.").await?;
    }
    assert_eq!(app.job(id).await?.queue.as_str(), "default");
    browser.close().await?;
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn queue_with_a_nul_or_line_break_in_its_name_can_be_paused() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = app_with(&["a\0b", "a\nb"]).await?;
    for path in ["/queues/a%00b", "/queues/a%0Ab"] {
        browser.goto(&app.page(path)).await?;
        browser.click("#queue-head form.act button").await?;
        browser.until("document.querySelector('#queue-head').innerText.includes('Paused')").await?;
    }
    browser.close().await?;
    app.stop().await
}

/// Users' scripts paste a lease token into JSON, and a cursor into a URL or a command line, without escaping
/// either.
#[tokio::test(flavor = "multi_thread")]
async fn lease_tokens_and_cursors_need_no_escaping_for_any_queue_name() -> Result<()> {
    let queue = "Ada's \"订单\" #1 & more";
    let app = app_with(&[queue]).await?;
    let address = app.url.trim_start_matches("http://").parse()?;
    let read = |(status, body): (u16, String)| -> Result<serde_json::Value> {
        ensure!(status < 300, "{body}");
        Ok(serde_json::from_str(&body)?)
    };
    for _ in 0..3 {
        read(http::post(address, "/api/v1/jobs", &json!({"queue": queue, "kind": "k"}).to_string())?)?;
    }
    let fetched = read(http::post(address, "/api/v1/fetch", &json!({"queues": [queue]}).to_string())?)?;
    let page = read(http::get(address, "/api/v1/jobs?limit=1&state=ready")?)?;
    let job = &fetched["jobs"][0];
    let [id, lease, cursor] =
        [&job["id"], &job["lease"], &page["next"]].map(|text| text.as_str().unwrap_or("?"));
    for word in [lease, cursor] {
        assert!(word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".~-_".contains(&byte)), "{word}");
    }
    read(http::post(address, &format!("/api/v1/jobs/{id}/ack"), &json!({"lease": lease}).to_string())?)?;
    let rest = read(http::get(address, &format!("/api/v1/jobs?state=ready&cursor={cursor}"))?)?;
    assert_eq!(rest["jobs"].as_array().map(Vec::len), Some(1), "{rest}");
    app.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn names_with_a_common_beginning_and_end_are_shown_in_full() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let app = crate::workflows::ApiServer::new();
    for database in ["orders", "users"] {
        let name = format!("backup-database-{database}-to-the-second-site-5f0c3a9d");
        let command = format!("/usr/local/bin/backup-database --to /mnt/second-site --name {database}");
        let schedule = json!({"cron": "0 3 * * *", "kind": "shell", "queue": name, "payload": command});
        app.ok(&format!("PUT /schedules/{name}"), &schedule);
        app.post(&format!("/schedules/{name}/trigger"));
        app.ok("POST /workflows", &windlass_tests::api::workflow(&name, json!({&name: {"queue": name}})));
        app.ok(&format!("PUT /streams/{name}-log"), &json!({}));
        assert_eq!(app.fetch(json!({"queues": [name], "name": name})).len(), 1);
    }
    // Lists, for each name and command, whether none of its boxes cuts it off.
    let visible = "[...document.querySelectorAll('main :is(tbody th, td.queue) .name, main td.wraps bdi')]
        .filter((part) => part.checkVisibility({visibilityProperty: true}) && /orders|users/.test(part.textContent))
        .map((part) => [part, ...part.querySelectorAll('*'), part.parentElement, part.closest('th, td')]
            .every((box) => box.scrollWidth <= box.clientWidth + 1 && box.scrollHeight <= box.clientHeight + 2))";
    for (width, dark) in [(390, false), (390, true), (1280, false), (1280, true)] {
        browser.look(Look { width, dark, ..Look::default() }).await?;
        for page in ["/", "/schedules", "/queues", "/jobs", "/workflows", "/streams", "/workers"] {
            browser.goto(&format!("http://{}{page}", app.server.http)).await?;
            let names: Vec<bool> = serde_json::from_value(browser.eval(visible).await?)?;
            assert!(names.len() >= 2 && !names.contains(&false), "{page} at {width}: {names:?}");
        }
    }
    browser.close().await
}
