//! Long and unusual names on the pages.

use anyhow::Result;
use serde_json::json;
use windlass_core::limits::QUEUE_NAME_BYTES_MAX;
use windlass_core::requests::{GroupLimits, QueueLimits, Request, Subscribe};
use windlass_tests::http;
use windlass_worker::{Job, QueueName};

use crate::browser::{Look, open};
use crate::site::Site;

/// The visible elements that extend beyond their card or beyond the screen, outside of scrolling boxes.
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

#[tokio::test(flavor = "multi_thread")]
async fn long_names_stay_inside_their_cards() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let site = Site::start().await?;
    let (long, name) = ("m".repeat(120), "q".repeat(QUEUE_NAME_BYTES_MAX));
    let queue = QueueName::new(&name)?;
    let limits = QueueLimits { at_once: Some(2), rate: None };
    let of_groups = GroupLimits { in_order: true, ..GroupLimits::default() };
    let topics = vec!["t".repeat(200)];
    for request in [
        Request::SetKindLimits { queue: queue.clone(), kind: long.clone(), limits },
        Request::SetGroupLimits { queue: queue.clone(), groups: long.clone(), limits: of_groups },
        Request::Subscribe(Subscribe { queue, topics, filter: format!("tag:{long}"), expires_ms: None }),
    ] {
        site.client.call(request).await?;
    }
    let id =
        site.client.enqueue(Job::new(long.as_str(), &1)?.queue(name.as_str()).group(long.as_str())).await?.id;
    let fetch = json!({"queues": [name], "name": long, "lease_ms": 600_000}).to_string();
    assert_eq!(http::post(site.url.trim_start_matches("http://").parse()?, "/api/v1/fetch", &fetch)?.0, 200);
    let mut found = Vec::new();
    for width in [1280, 390] {
        browser.look(Look { width, ..Look::default() }).await?;
        for page in
            ["/", "/jobs", "/workers", "/exchanges", &format!("/queues/{name}"), &format!("/jobs/{id}")]
        {
            browser.goto(&site.page(page)).await?;
            let overflowing = browser.eval(OVERFLOWING).await?;
            if overflowing != json!([]) {
                found.push(format!("{page:.12} at {width}: {overflowing}"));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
    browser.close().await?;
    site.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn links_and_buttons_reach_a_queue_with_any_name() -> Result<()> {
    let Some(browser) = open(Look::default()).await else { return Ok(()) };
    let site = Site::start().await?;
    // Similar names are there too, so that a name that loses a character reaches the wrong queue.
    let names =
        [".", "..", "+..", " mail ", "mail", "a/b#c?d=%41&e", "Ada's \"{n}\", *\\", "订单", "u\u{308}", "ü"];
    let id = site.enqueue("default", "k").await?;
    for name in names {
        let mut job = windlass_core::job::JobSpec::new("k", windlass_worker::Payload::json("1"));
        job.id = Some(id);
        site.client.call(Request::Enqueue { queue: QueueName::new(name)?, jobs: vec![job] }).await?;
    }
    for name in names {
        browser.goto(&site.page("/queues")).await?;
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
    assert_eq!(site.job(id).await?.queue.as_str(), "default");
    browser.close().await?;
    site.stop().await
}
