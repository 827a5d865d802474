//! Runs a web server and a worker in one process. Both stop at the same moment, so that the worker takes no
//! jobs while a long request finishes.
//!
//! `cargo run -p windlass-examples --example web_server`

use std::net::SocketAddr;

use actix_web::{App, HttpResponse, HttpServer, Responder, web};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use windlass_examples::{Server, TIMEOUT, fresh_queue};
use windlass_worker::{Client, Job, JobId, Worker};

/// The state that the web server's handlers share.
#[derive(Clone)]
struct Shop {
    jobs: Client,
    queue: String,
}

async fn order(shop: web::Data<Shop>, number: web::Path<u64>) -> impl Responder {
    // A customer who retries after an error is charged only once, because a repeated idempotency key does not
    // create a second job.
    let key = format!("order-{number}");
    let job = Job::new("charge", &*number).map(|job| job.queue(&shop.queue).idempotency_key(&key));
    match shop.jobs.enqueue(job).await {
        Ok(enqueued) => HttpResponse::Accepted().body(enqueued.id.to_string()),
        Err(error) => HttpResponse::ServiceUnavailable().body(error.to_string()),
    }
}

/// Sends an order as a browser would, and returns the id of its job.
async fn buy(shop: SocketAddr) -> anyhow::Result<JobId> {
    let mut stream = TcpStream::connect(shop).await?;
    stream.write_all(b"POST /orders/42 HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer.lines().last().unwrap_or_default().parse()?)
}

async fn charge(order: u64) -> Result<String, std::io::Error> {
    Ok(format!("order {order} was charged"))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (server, queue) = (Server::start()?, fresh_queue("web"));
    let jobs = Client::connect(server.address()).await?;
    let worker =
        Worker::builder(server.address()).queues([&queue]).handle("charge", charge).build().start()?;

    let shop = web::Data::new(Shop { jobs: jobs.clone(), queue });
    let app = move || App::new().app_data(shop.clone()).route("/orders/{number}", web::post().to(order));
    let http = HttpServer::new(app).workers(1).bind(("127.0.0.1", 0))?;
    let address = http.addrs()[0];
    let http = http.run();
    // This example stops after one customer. A real program would wait for `stop_signal()`, and leave it to
    // the web server to stop itself at that signal.
    let stop = http.handle();
    let customer = async {
        let receipt = async { anyhow::Ok(jobs.wait::<String>(buy(address).await?, TIMEOUT).await?) }.await;
        tokio::join!(stop.stop(true), worker.stop()).1?;
        receipt
    };
    let (served, receipt) = tokio::join!(http, customer);
    served?;
    let receipt = receipt?;
    jobs.close().await;
    println!("{receipt}");
    assert_eq!(receipt, "order 42 was charged");
    Ok(())
}
