//! Generates load for NATS JetStream through async-nats. Producers wait for confirmations, and consumers
//! share one pull consumer with explicit acknowledgements.
use std::time::Duration;

use crate::streams::{Log, PAGE, Reader};
use crate::{Consumer, Job, Opts, Producer, Protocol, Res};
use async_nats::HeaderMap;
use async_nats::jetstream::{self, consumer, stream};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};

#[derive(Clone)]
pub struct Nats(pub Opts);
impl Nats {
    async fn js(&self) -> Res<jetstream::Context> {
        let c = async_nats::connect(self.0.address(4222)).await?;
        // Raise the client's limit, so that only `--window` bounds the unconfirmed messages.
        Ok(jetstream::context::ContextBuilder::new().max_ack_inflight(65536).build(c))
    }
}
/// A producer that publishes and waits for the stream's confirmations.
pub struct Publisher {
    js: jetstream::Context,
    /// Whether several messages are sent as an atomic batch (`--atomic 1`), which the server syncs once.
    atomic: bool,
}
/// A consumer that acknowledges each batch at the start of the next `take`.
pub struct Puller {
    s: consumer::pull::Stream,
    pend: Vec<jetstream::Message>,
    double: bool,
    _js: jetstream::Context,
}
impl Protocol for Nats {
    type P = Publisher;
    type C = Puller;
    async fn reset(&self) -> Res<()> {
        let js = self.js().await?;
        let _ = js.delete_stream("BENCH").await;
        let st = js
            .create_stream(stream::Config {
                name: "BENCH".into(),
                subjects: vec!["bench.q".into()],
                retention: stream::RetentionPolicy::WorkQueue,
                allow_atomic_publish: true,
                storage: if self.0.text("storage", "file") == "memory" {
                    stream::StorageType::Memory
                } else {
                    stream::StorageType::File
                },
                ..Default::default()
            })
            .await?;
        st.create_consumer(consumer::pull::Config {
            durable_name: Some("w".into()),
            ack_policy: consumer::AckPolicy::Explicit,
            max_ack_pending: 100_000,
            ..Default::default()
        })
        .await?;
        Ok(())
    }
    async fn producer(&self, _: usize) -> Res<Publisher> {
        Ok(Publisher { js: self.js().await?, atomic: self.0.number("atomic", 0) == 1 })
    }
    async fn consumer(&self, _: usize) -> Res<Puller> {
        let js = self.js().await?;
        let c: consumer::PullConsumer = js.get_stream("BENCH").await?.get_consumer("w").await?;
        let s = c
            .stream()
            .max_messages_per_batch(self.0.number("cwindow", 1).max(1) as usize * 2)
            .messages()
            .await?;
        Ok(Puller { s, pend: vec![], double: self.0.number("double_ack", 0) == 1, _js: js })
    }
}
impl Publisher {
    /// Only the last message of a batch is confirmed.
    async fn put_atomically(&self, jobs: &[Job]) -> Res<()> {
        let client = self.js.client();
        let id = client.new_inbox();
        for (job, sequence) in jobs.iter().zip(1..) {
            let (mut headers, payload) = (HeaderMap::new(), Bytes::copy_from_slice(job));
            headers.insert("Nats-Batch-Id", id.as_str());
            headers.insert("Nats-Batch-Sequence", sequence.to_string());
            if sequence < jobs.len() {
                client.publish_with_headers("bench.q", headers, payload).await?;
            } else {
                headers.insert("Nats-Batch-Commit", "1");
                self.js.publish_with_headers("bench.q", headers, payload).await?.await?;
            }
        }
        Ok(())
    }
}
impl Producer for Publisher {
    async fn put(&mut self, jobs: &[Job]) -> Res<()> {
        if self.atomic && jobs.len() > 1 {
            return self.put_atomically(jobs).await;
        }
        let mut acks = Vec::with_capacity(jobs.len());
        for j in jobs {
            acks.push(self.js.publish("bench.q", Bytes::copy_from_slice(j)).await?);
        }
        for a in acks {
            a.await?;
        }
        Ok(())
    }
}
impl Puller {
    async fn acks(&mut self) -> Res<()> {
        if self.double {
            for r in futures::future::join_all(self.pend.iter().map(|m| m.double_ack())).await {
                r?;
            }
            self.pend.clear();
        } else {
            for m in self.pend.drain(..) {
                m.ack().await?;
            }
        }
        Ok(())
    }
}
impl Consumer for Puller {
    async fn take<F: FnMut(&[u8]) + Send>(&mut self, max: usize, wait: Duration, mut f: F) -> Res<usize> {
        self.acks().await?;
        let Ok(m) = tokio::time::timeout(wait, self.s.next()).await else { return Ok(0) };
        let mut m = m.ok_or("stream ended")??;
        loop {
            f(&m.payload);
            self.pend.push(m);
            if self.pend.len() >= max {
                break;
            }
            match self.s.next().now_or_never() {
                Some(Some(Ok(n))) => m = n,
                _ => break,
            }
        }
        Ok(self.pend.len())
    }
    async fn flush(&mut self) -> Res<()> {
        self.acks().await?;
        self._js.client().flush().await?;
        Ok(())
    }
}

impl Log for Publisher {
    type R = consumer::pull::Stream;
    async fn reset(opts: &Opts) -> Res<()> {
        let js = Self::connect(opts).await?.js;
        let _ = js.delete_stream("BENCH").await;
        // The defaults are file storage, one replica and no limits.
        let (name, subjects) = ("BENCH".into(), vec!["bench.q".into()]);
        let config = stream::Config { name, subjects, allow_atomic_publish: true, ..Default::default() };
        js.create_stream(config).await?;
        Ok(())
    }
    async fn connect(opts: &Opts) -> Res<Self> {
        Nats(opts.clone()).producer(0).await
    }
    async fn reader(self) -> Res<Self::R> {
        // Like the readers of the other servers, this consumer stores no position on disk.
        let config = consumer::pull::Config {
            ack_policy: consumer::AckPolicy::None,
            memory_storage: true,
            inactive_threshold: Duration::from_secs(60),
            ..Default::default()
        };
        let consumer = self.js.create_consumer_on_stream(config, "BENCH").await?;
        // The client asks for more when half of these have arrived.
        Ok(consumer.stream().max_messages_per_batch(2 * PAGE).messages().await?)
    }
}
impl Reader for consumer::pull::Stream {
    async fn read(&mut self, mut each: impl FnMut(&[u8]) + Send) -> Res<()> {
        each(&self.next().await.ok_or("the consumer has ended")??.payload);
        Ok(())
    }
}
