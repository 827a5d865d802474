//! Serves the dashboard with sample data, for working on templates, styles and scripts:
//! `cargo run --example preview`.
//!
//! Style sheets and scripts are read from disk at each request in a debug build, so a reload shows a change.

use std::sync::Arc;

use windlass_core::job::JobState;
use windlass_dashboard::{Dashboard, Options};

#[path = "../tests/http/fake.rs"]
mod fake;
#[path = "../tests/http/insights.rs"]
#[expect(dead_code, reason = "the other items are only used by the tests")]
mod insights;
#[path = "../tests/http/made.rs"]
mod made;
#[path = "../tests/http/sample.rs"]
#[expect(dead_code, reason = "the other items are only used by the tests")]
mod sample;

#[actix_rt::main]
async fn main() -> std::io::Result<()> {
    let port = std::env::args().nth(1).and_then(|port| port.parse().ok()).unwrap_or(7420);
    let backend = match std::env::args().nth(2).as_deref() {
        None => fake::Fake::busy(),
        Some(many @ ("cluster" | "lost")) => {
            let fake = fake::Fake::busy();
            let view = if many == "lost" { made::lost() } else { made::three() };
            fake.data.lock().expect("the lock is not poisoned").cluster = Some(view);
            fake
        }
        Some(_) => fake::Fake::empty(),
    };
    odd(&backend);
    let options =
        Options { version: "preview".to_owned(), badge: Some("staging".to_owned()), ..Options::default() };
    let dashboard = Dashboard::new(Arc::new(backend), options);
    println!("http://127.0.0.1:{port}/");
    let app = move || actix_web::App::new().configure(|cfg| dashboard.configure(cfg));
    actix_web::HttpServer::new(app).workers(1).bind(("127.0.0.1", port))?.run().await
}

/// Adds data that tends to break layouts, such as long names and errors that are whole stack traces.
fn odd(fake: &fake::Fake) {
    let mut data = fake.data.lock().expect("the lock is not poisoned");
    let trace = "Traceback (most recent call last):\n  File \"/app/mail.py\", line 7, in send\n    connect(host, port)\n\
                 ConnectionRefusedError: [Errno 111] Connection refused: smtp-2.eu-central.mail.example.org:587";
    for (queue, kind) in [
        ("mail", "send_email"),
        (
            "mail.eu-central-1/transactional:high-priority-customers-only",
            r"App\Jobs\Billing\Invoices\SendInvoiceReminderByMail",
        ),
    ] {
        let id = data.add(queue, kind, r#"{"to":"ada@example.org"}"#, JobState::Dead, 12_000);
        let view = data.jobs.get_mut(&id).expect("just added");
        for attempt in &mut view.attempts {
            trace.clone_into(&mut attempt.error);
        }
        view.reason = format!("failed 3 of 3 attempts: {trace}");
    }
    let id = data.add("images", "resize_image", r#"{"image":"s3://photos/1.jpg"}"#, JobState::Ready, 90_000);
    let waits = data.jobs.get_mut(&id).expect("just added");
    "queue images runs at most 5 jobs at once, and has 5 running".clone_into(&mut waits.reason);
    waits.meta.group = Some("gold/globex".to_owned());
    let problems =
        ["queue mail is paused; waiting jobs: 12", "no worker takes jobs from queue search; waiting jobs: 5"];
    data.problems.extend(problems.map(str::to_owned));
}
