//! Generates load for a stream of Windlass through its Rust client. `--bytes` pads the payloads,
//! `--max-bytes` limits the stream, and `--from` is the offset at which readers start.

use windlass_worker::{Client, Message, Payload, StreamChange, StreamReader, StreamStart};

use crate::streams::{Log, Reader};
use crate::{JOB_BYTES, Job, Opts, Producer, Res};

/// The name of the stream, and its topic.
const STREAM: &str = "s";

pub struct Connection {
    client: Client,
    payload_bytes: usize,
    from: u64,
}

impl Connection {
    fn message(&self, job: &Job) -> Message {
        let mut data = vec![b'x'; self.payload_bytes];
        data[..JOB_BYTES].copy_from_slice(job);
        let payload = Payload { content_type: "text/plain".to_owned(), data: data.into() };
        Message::of(STREAM, windlass_worker::Job::raw(STREAM, payload)).must_route()
    }
}

impl Producer for Connection {
    async fn put(&mut self, jobs: &[Job]) -> Res<()> {
        if let [job] = jobs {
            self.client.publish_message(self.message(job)).await?;
        } else {
            let messages: Vec<Message> = jobs.iter().map(|job| self.message(job)).collect();
            self.client.publish_many(messages).await?;
        }
        Ok(())
    }
}

impl Log for Connection {
    type R = StreamReader;

    async fn reset(opts: &Opts) -> Res<()> {
        let client = Connection::connect(opts).await?.client;
        if !client.streams().await?.is_empty() {
            client.stream(STREAM).delete().await?;
        }
        let max_bytes = Some(opts.number("max-bytes", 0)).filter(|bytes| *bytes > 0);
        client.stream(STREAM).set(StreamChange::default().topics([STREAM]).max_bytes(max_bytes)).await?;
        Ok(())
    }

    async fn connect(opts: &Opts) -> Res<Connection> {
        let client = Client::connect(opts.address(7421)).await?;
        let payload_bytes = JOB_BYTES.max(opts.number("bytes", 0) as usize);
        Ok(Connection { client, payload_bytes, from: opts.number("from", 0) })
    }

    async fn reader(self) -> Res<StreamReader> {
        Ok(self.client.stream(STREAM).from(StreamStart::Offset(self.from)).read())
    }
}

impl Reader for StreamReader {
    async fn read(&mut self, mut each: impl FnMut(&[u8]) + Send) -> Res<()> {
        each(&self.next().await?.ok_or("the reader has ended")?.payload.data);
        Ok(())
    }
}
