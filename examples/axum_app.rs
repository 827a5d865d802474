//! An Axum application that enqueues jobs, shows their status, and runs a worker in the same process.
//!
//! `cargo run -p windlass-examples --example axum_app`

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use windlass_examples::{Server, TIMEOUT};
use windlass_worker::{Client, Job, JobId, JobKind, JobState, Worker, stop_signal};

#[derive(Serialize, Deserialize, Job)]
#[job(queue = "example-axum", max_attempts = 5, retention = "1h")]
struct SendWelcome {
    email: String,
}

async fn send_welcome(welcome: SendWelcome) -> anyhow::Result<String> {
    Ok(format!("welcome sent to {}", welcome.email))
}

#[derive(Clone)]
struct AppState {
    jobs: Client,
}

#[derive(Serialize, Deserialize)]
struct Signup {
    email: String,
}

#[derive(Serialize, Deserialize)]
struct Status {
    state: JobState,
    result: Option<String>,
}

enum AppError {
    NotFound,
    Queue(windlass_worker::Error),
}

impl From<windlass_worker::Error> for AppError {
    fn from(error: windlass_worker::Error) -> AppError {
        AppError::Queue(error)
    }
}

impl IntoResponse for AppError {
    fn into_response(self) -> Response {
        match self {
            AppError::NotFound => StatusCode::NOT_FOUND.into_response(),
            AppError::Queue(error) => {
                eprintln!("the job queue failed: {error}");
                StatusCode::SERVICE_UNAVAILABLE.into_response()
            }
        }
    }
}

fn app(state: AppState) -> Router {
    Router::new().route("/signups", post(sign_up)).route("/signups/{id}", get(status)).with_state(state)
}

async fn sign_up(State(state): State<AppState>, Json(signup): Json<Signup>) -> Result<Response, AppError> {
    let job = state.jobs.enqueue(SendWelcome { email: signup.email }).await?;
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, format!("/signups/{}", job.id))]).into_response())
}

async fn status(State(state): State<AppState>, Path(id): Path<JobId>) -> Result<Json<Status>, AppError> {
    // Name the queue, so that this route cannot show other jobs.
    let job = state.jobs.job(id).in_queue(SendWelcome::QUEUE);
    let job = job.status().await?.ok_or(AppError::NotFound)?;
    let result = job.result.and_then(|result| serde_json::from_slice(&result.data).ok());
    Ok(Json(Status { state: job.state, result }))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let server = Server::start()?;
    // A request should fail soon if the queue is unreachable, instead of waiting for the default minute.
    let jobs = Client::builder(server.address()).give_up_after(Duration::from_secs(5)).connect().await?;
    let worker = Worker::builder(server.address()).register(send_welcome).build().start()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;

    // This example stops after one visitor. A real program would only wait for `stop_signal()`.
    let (address, (left, has_left)) = (listener.local_addr()?, oneshot::channel::<()>());
    let visitor = tokio::spawn(async move {
        let _left = left;
        tokio::time::timeout(TIMEOUT, visit(address)).await?
    });
    let (stop_web, web_stops) = oneshot::channel();
    let web = axum::serve(listener, app(AppState { jobs: jobs.clone() }))
        .with_graceful_shutdown(async { web_stops.await.unwrap_or_default() });

    // Stop both at once, so that the worker takes no jobs while a long request finishes.
    let stop = async {
        tokio::select! {
            () = stop_signal() => {}
            _ = has_left => {}
        }
        let _ = stop_web.send(());
        worker.stop().await
    };
    let (served, stopped) = tokio::join!(web.into_future(), stop);
    served?;
    stopped?;
    jobs.close().await;
    visitor.await?
}

/// Signs up, and polls the status until the job has ended.
async fn visit(address: SocketAddr) -> anyhow::Result<()> {
    let http = reqwest::Client::builder().no_proxy().build()?;
    let signup = Signup { email: "ada@example.org".to_owned() };
    let accepted = http.post(format!("http://{address}/signups")).json(&signup).send().await?;
    assert_eq!(accepted.status(), StatusCode::ACCEPTED);
    let url = format!("http://{address}{}", accepted.headers()[header::LOCATION].to_str()?);
    let status = loop {
        let status: Status = http.get(&url).send().await?.json().await?;
        if status.state.is_final() {
            break status;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    println!("{url}: {}", status.state);
    assert_eq!(status.result.as_deref(), Some("welcome sent to ada@example.org"));

    let unknown = http.get(format!("http://{address}/signups/{}", JobId([7; 16]))).send().await?;
    assert_eq!(unknown.status(), StatusCode::NOT_FOUND);
    Ok(())
}
