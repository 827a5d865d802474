//! This module measures the benchmark's baseline: a minimal server that only writes requests durably to disk,
//! with producers that wait for each confirmation.
//!
//! The baseline server reads all pending requests, writes them, calls `fdatasync` once, and replies to each
//! producer. It has no jobs, queues or protocol. The gap between the baseline and a real server is the
//! overhead of Windlass. A rate above the baseline needs faster hardware.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use serde::Serialize;

/// Duration of each measurement.
const MEASURED: Duration = Duration::from_millis(500);
/// Interval between requests in the latency measurement, which gives 200 per second.
const PACE: Duration = Duration::from_millis(5);
/// Size of a request, similar to an enqueue with a payload of 100 bytes.
const REQUEST_BYTES: usize = 180;
/// Size of a response, similar to the confirmation of an enqueue.
const ANSWER_BYTES: usize = 32;
/// Block size of the disk, which is the smallest possible write.
const BLOCK_BYTES: usize = 4096;
/// Size of the baseline's file in blocks. The file is written once in full, and then overwritten repeatedly.
const BLOCKS: usize = 1024;

/// The throughput and latency of the baseline server, which only writes each request to disk and replies.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct DiskBound {
    /// Confirmations per second with a single producer that waits for each confirmation before it sends the
    /// next request.
    pub(super) one_per_second: u64,
    /// Total confirmations per second when all producers send concurrently.
    pub(super) many_per_second: u64,
    /// Median latency at 200 requests per second, in microseconds.
    pub(super) idle_us: u64,
}

impl DiskBound {
    /// Measures the baseline, using a file in the current directory and loopback connections.
    ///
    /// # Errors
    /// Fails on a disk or network error.
    pub(super) fn measure(producers: u32) -> io::Result<DiskBound> {
        let mut idle = with_server(1, |mut producers| paced(&mut producers[0]))?;
        idle.sort_unstable();
        Ok(DiskBound {
            one_per_second: with_server(1, max_rate)?,
            many_per_second: with_server(producers, max_rate)?,
            idle_us: idle
                .get(idle.len() / 2)
                .map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        })
    }
}

/// Starts a baseline server and calls `produce` with one connection per producer. The server exits when the
/// connections close.
fn with_server<T>(producers: u32, produce: impl FnOnce(Vec<TcpStream>) -> io::Result<T>) -> io::Result<T> {
    let mut file = tempfile::tempfile_in(".")?;
    for _ in 0..BLOCKS {
        file.write_all(&[0x5a; BLOCK_BYTES])?;
    }
    file.sync_data()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (mut asking, mut serving) = (Vec::new(), Vec::new());
    for _ in 0..producers {
        let ends = [TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0];
        ends.iter().try_for_each(|end| end.set_nodelay(true))?;
        let [ask, serve] = ends;
        asking.push(ask);
        serving.push(serve);
    }
    thread::scope(|scope| {
        let served = thread::Builder::new().spawn_scoped(scope, move || serve(serving, file))?;
        let produced = produce(asking);
        served.join().unwrap_or_else(|_| Err(io::Error::other("the baseline server's thread panicked")))?;
        produced
    })
}

/// Serves requests until the first producer disconnects.
fn serve(mut producers: Vec<TcpStream>, mut file: File) -> io::Result<()> {
    let blocks = vec![0x5a; (producers.len() * REQUEST_BYTES).next_multiple_of(BLOCK_BYTES)];
    let mut at = 0;
    loop {
        let ready = readable(&producers)?;
        for &one in &ready {
            if producers[one].read(&mut [0; REQUEST_BYTES]).or_else(ignore_disconnect)? == 0 {
                return Ok(());
            }
        }
        let bytes = (ready.len() * REQUEST_BYTES).next_multiple_of(BLOCK_BYTES);
        if at + bytes > BLOCKS * BLOCK_BYTES {
            at = 0;
        }
        file.seek(SeekFrom::Start(at as u64))?;
        file.write_all(&blocks[..bytes])?;
        at += bytes;
        file.sync_data()?;
        for one in ready {
            producers[one].write_all(&[0; ANSWER_BYTES]).or_else(ignore_disconnect)?;
        }
    }
}

/// Treats a reset or closed connection as success, because producers disconnect with responses in flight.
fn ignore_disconnect<T: Default>(error: io::Error) -> io::Result<T> {
    match error.kind() {
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Ok(T::default()),
        _ => Err(error),
    }
}

/// Measures the maximum number of responses per second. Each producer sends a new request as soon as it has
/// the previous response.
fn max_rate(mut producers: Vec<TcpStream>) -> io::Result<u64> {
    let begun = Instant::now();
    let mut answers = 0_u64;
    for producer in &mut producers {
        producer.write_all(&[0; REQUEST_BYTES])?;
    }
    while begun.elapsed() < MEASURED {
        for one in readable(&producers)? {
            read_response(&mut producers[one])?;
            producers[one].write_all(&[0; REQUEST_BYTES])?;
            answers += 1;
        }
    }
    // The cast is safe because a rate is positive and far below 2^53.
    Ok((answers as f64 / begun.elapsed().as_secs_f64()).round() as u64)
}

/// Sends requests from one producer at a low rate, and returns their latencies.
fn paced(producer: &mut TcpStream) -> io::Result<Vec<Duration>> {
    let begun = Instant::now();
    let mut times = Vec::new();
    while begun.elapsed() < MEASURED {
        thread::sleep(PACE);
        let asked = Instant::now();
        producer.write_all(&[0; REQUEST_BYTES])?;
        read_response(producer)?;
        times.push(asked.elapsed());
    }
    Ok(times)
}

fn read_response(producer: &mut TcpStream) -> io::Result<()> {
    match producer.read(&mut [0; ANSWER_BYTES])? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Waits until a stream is readable, and returns the indexes of all readable streams.
fn readable(streams: &[TcpStream]) -> io::Result<Vec<usize>> {
    let mut all = streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)).collect::<Vec<_>>();
    retry_on_intr(|| poll(&mut all, None))?;
    Ok(all.iter().enumerate().filter(|(_, one)| !one.revents().is_empty()).map(|(at, _)| at).collect())
}

#[cfg(test)]
mod tests {
    use super::DiskBound;

    #[test]
    fn baseline_server_benchmark_reports_nonzero_throughput_and_latency() {
        let bound = DiskBound::measure(40).expect("the disk and the loopback interface work");
        assert!(bound.one_per_second > 0 && bound.many_per_second > 0 && bound.idle_us > 0, "{bound:?}");
    }
}
