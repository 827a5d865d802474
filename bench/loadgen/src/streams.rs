//! Implements the phases of `bench/streams`, in which reading deletes nothing.
//!
//! ```text
//! loadgen PROTOCOL PHASE [--key value]...
//!   PROTOCOL  log-windlass log-redis log-nats log-amqp
//!   PHASE     reset     the stream exists and is empty
//!             publish   --conns C --window W   until --ms T have passed or --n N messages are sent
//!             replay    --n N   one reader must get exactly N messages
//!             follow    --readers R --window W --ms T --rate N   without a rate, as fast as the readers go
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{sleep, sleep_until, timeout};

use crate::phases::percentile;
use crate::{Job, Opts, Producer, Res, job, now_ns, unhex16};

/// The number of messages that a reader asks for at a time. The Rust client of Windlass uses the same.
pub const PAGE: usize = 1_000;
/// A message's number has its producer above this bit, and its position among that producer's messages below.
const PRODUCER_SHIFT: u32 = 40;
/// Without a rate, the producer of `follow` pauses while the average reader is this many messages behind.
const LAG_MAX: u64 = 1_000;
/// How long the readers of `follow` get to send their first request.
const SETTLE: Duration = Duration::from_millis(300);
/// How long a reader waits after the last message, to detect surplus messages.
const SURPLUS_WAIT: Duration = Duration::from_millis(50);

/// A connection to a server with one stream.
pub trait Log: Producer + Sized {
    type R: Reader;
    fn reset(opts: &Opts) -> impl Future<Output = Res<()>>;
    fn connect(opts: &Opts) -> impl Future<Output = Res<Self>>;
    /// Turns the connection into a reader that starts at the first message.
    fn reader(self) -> impl Future<Output = Res<Self::R>>;
}

/// A connection that reads the stream in order.
pub trait Reader: Send + 'static {
    /// Waits for at least one message, and passes each payload to `each`.
    fn read(&mut self, each: impl FnMut(&[u8]) + Send) -> impl Future<Output = Res<()>> + Send;
}

/// Checks that the messages of each producer arrive once and in order.
#[derive(Default)]
struct Check {
    next: Vec<u64>,
    count: u64,
    error: Option<String>,
}

impl Check {
    fn see(&mut self, payload: &[u8]) {
        let number = unhex16(payload);
        let (producer, position) = ((number >> PRODUCER_SHIFT) as usize, number % (1 << PRODUCER_SHIFT));
        if self.next.len() <= producer {
            self.next.resize(producer + 1, 0);
        }
        let expected = self.next[producer];
        if position != expected {
            self.error = Some(format!("got message {position} of producer {producer}, expected {expected}"));
        }
        self.next[producer] = position + 1;
        self.count += 1;
    }

    fn result(&mut self) -> Res<()> {
        self.error.take().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Fails unless the reader has got `total` messages and gets no more.
    async fn finish(mut self, mut reader: impl Reader, total: u64) -> Res<()> {
        timeout(SURPLUS_WAIT, reader.read(|payload| self.see(payload))).await.unwrap_or(Ok(()))?;
        if self.count != total {
            return Err(format!("a reader got {} messages, expected {total}", self.count).into());
        }
        Ok(())
    }
}

/// Runs one phase and prints its results.
pub async fn run<L: Log>(phase: &str, opts: &Opts) -> Res<()> {
    let out = match phase {
        "reset" => L::reset(opts).await.map(|()| json!({}))?,
        "publish" => publish::<L>(opts).await?,
        "replay" => replay::<L>(opts).await?,
        "follow" => follow::<L>(opts).await?,
        other => return Err(format!("unknown phase {other}").into()),
    };
    println!("{out}");
    Ok(())
}

fn batch(first: u64, count: u64) -> Vec<Job> {
    (first..first + count).map(job).collect()
}

async fn publish<L: Log>(opts: &Opts) -> Res<Value> {
    let (conns, window) = (opts.number("conns", 1), opts.number("window", 1));
    let share = opts.number("n", u64::MAX).div_ceil(conns);
    let duration = Duration::from_millis(opts.number("ms", u64::MAX));
    let producers = try_join_all((0..conns).map(|_| L::connect(opts))).await?;
    let begun = Instant::now();
    let tasks = producers.into_iter().zip(0u64..).map(|(mut producer, number)| {
        tokio::spawn(async move {
            let mut sent = 0;
            while sent < share && begun.elapsed() < duration {
                let count = window.min(share - sent);
                producer.put(&batch((number << PRODUCER_SHIFT) + sent, count)).await?;
                sent += count;
            }
            Res::Ok(sent)
        })
    });
    let sent = try_join_all(tasks).await?.into_iter().sum::<Res<u64>>()?;
    Ok(json!({"n": sent, "rate": sent as f64 / begun.elapsed().as_secs_f64()}))
}

async fn replay<L: Log>(opts: &Opts) -> Res<Value> {
    let total = opts.number("n", 0);
    let connection = L::connect(opts).await?;
    let begun = Instant::now();
    let (mut reader, mut check) = (connection.reader().await?, Check::default());
    while check.count < total {
        reader.read(|payload| check.see(payload)).await?;
        check.result()?;
    }
    let rate = total as f64 / begun.elapsed().as_secs_f64();
    check.finish(reader, total).await?;
    Ok(json!({"n": total, "rate": rate}))
}

/// The counters that the producer of `follow` shares with the readers.
struct Progress {
    /// The number of messages. It is `u64::MAX` until just before the last batch is published.
    total: AtomicU64,
    delivered: AtomicU64,
}

/// Reads to the end. Returns the time of the last message and, if `timed`, the latency of each in
/// nanoseconds.
async fn follow_one(
    mut reader: impl Reader,
    progress: Arc<Progress>,
    timed: bool,
) -> Res<(Instant, Vec<u64>)> {
    let (mut check, mut latencies) = (Check::default(), Vec::new());
    while check.count < progress.total.load(Relaxed) {
        let before = check.count;
        let each = |payload: &[u8]| {
            check.see(payload);
            if timed {
                latencies.push(now_ns() - unhex16(&payload[16..]));
            }
        };
        reader.read(each).await?;
        check.result()?;
        progress.delivered.fetch_add(check.count - before, Relaxed);
    }
    let end = Instant::now();
    check.finish(reader, progress.total.load(Relaxed)).await?;
    Ok((end, latencies))
}

async fn follow<L: Log>(opts: &Opts) -> Res<Value> {
    let (readers, window, rate) =
        (opts.number("readers", 1), opts.number("window", 1), opts.number("rate", 0));
    let duration = Duration::from_millis(opts.number("ms", 1_000));
    let progress = Arc::new(Progress { total: u64::MAX.into(), delivered: 0.into() });
    let mut tasks = Vec::new();
    for _ in 0..readers {
        let reader = L::connect(opts).await?.reader().await?;
        tasks.push(tokio::spawn(follow_one(reader, progress.clone(), rate > 0)));
    }
    let mut producer = L::connect(opts).await?;
    sleep(SETTLE).await;
    let begun = Instant::now();
    let producing = async {
        let mut sent = 0;
        while sent < progress.total.load(Relaxed) {
            if let Some(due_us) = (sent * 1_000_000).checked_div(rate) {
                sleep_until((begun + Duration::from_micros(due_us)).into()).await;
            }
            while rate == 0 && sent > progress.delivered.load(Relaxed) / readers + LAG_MAX {
                sleep(Duration::from_millis(1)).await;
            }
            if begun.elapsed() >= duration {
                progress.total.store(sent + window, Relaxed);
            }
            producer.put(&batch(sent, window)).await?;
            sent += window;
        }
        Ok(sent)
    };
    let reading = try_join_all(tasks.into_iter().map(|task| async { task.await? }));
    let (sent, results) = tokio::try_join!(producing, reading)?;
    let end = results.iter().map(|(end, _)| *end).max().unwrap_or(begun);
    let mut latencies: Vec<u64> = results.into_iter().flat_map(|(_, latencies)| latencies).collect();
    Ok(json!({
        "n": sent, "rate": (sent * readers) as f64 / (end - begun).as_secs_f64(),
        "p50_us": percentile(&mut latencies, 0.50), "p99_us": percentile(&mut latencies, 0.99),
    }))
}
