//! Publishing: messages that come together are taken together, and confirmed when that is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use windlass_core::access::Operation;
use windlass_core::job::JobSpec;
use windlass_core::limits;
use windlass_core::queue::Length;
use windlass_core::store::keys::QueueNo;

use super::channel::Arriving;
use super::dead_letter::{TOO_LONG, route};
use super::error::{AmqpError, ReplyCode};
use super::frame::put_content;
use super::message::Message;
use super::method::Method;
use super::session::AmqpSession;
use super::{PUBLISH_BYTES_MAX, PUBLISHES_IN_FLIGHT_MAX};
use crate::dispatch::CountedBytes;
use crate::queue::QueueHandle;
use crate::routing::{JobsFor, PublishOrder, QueueSettings, Router};

/// Bytes of messages that are taken together.
const TOGETHER_BYTES_MAX: usize = 1024 * 1024;
/// Wait before a publish is looked at again that had no room.
pub(super) const BUSY_RETRY: Duration = Duration::from_millis(20);

/// About what a message takes in memory beside its body and headers.
const JOB_BYTES: usize = 512;

/// About what the copy of a message for a queue takes beside the body, which all copies share.
fn copy_bytes(job: &JobSpec) -> usize {
    let headers = job.options.iter().flat_map(|options| &options.headers);
    headers.map(|(name, value)| name.len() + value.len()).sum::<usize>() + JOB_BYTES
}

/// Who is told what became of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Publisher {
    Nobody,
    /// A channel with confirms: the time it was opened, which tells it from later ones of its number, and the number of the publish.
    Channel {
        channel: u16,
        opened: u64,
        publish: u64,
    },
    /// The commit of a transaction.
    Transaction,
}

/// What became of publishes.
pub(super) struct Stored {
    publishes: Vec<u64>,
    is_taken: bool,
}

/// A message on its way to a queue.
pub(super) struct MessageCopy {
    queue: QueueHandle,
    job: JobSpec,
    /// The limit of ready messages there; the first ones make room for it.
    ready_max: Option<Length>,
}

/// A publish that is not stored yet.
struct OpenPublish {
    publisher: Publisher,
    /// Whether a queue has refused it already.
    is_refused: bool,
}

/// Messages for one queue that are not handed over yet.
struct Gathered {
    to: JobsFor,
    length: Length,
    /// The publishes that they belong to, if each is for one queue.
    publishes: Vec<u64>,
}

/// The publishes of a connection that are not stored yet.
pub(super) struct Publishes {
    router: Router,
    order: PublishOrder,
    gathered: BTreeMap<QueueNo, Gathered>,
    /// The publishes of what is gathered, if each is for several queues.
    shared: Vec<u64>,
    /// Bytes of what is gathered.
    bytes: usize,
    open: BTreeMap<u64, OpenPublish>,
    count: u64,
    in_flight: Arc<AtomicUsize>,
    tell: mpsc::Sender<Stored>,
}

impl Publishes {
    /// `in_flight` counts the bytes of all connections.
    pub(super) fn new(router: Router, in_flight: Arc<AtomicUsize>) -> (Publishes, mpsc::Receiver<Stored>) {
        // Each answer belongs to at least one open publish, and a transaction adds as many as may be open. So there is always room.
        let (tell, told) = mpsc::channel(PUBLISHES_IN_FLIGHT_MAX * 2);
        let publishes = Publishes {
            router,
            order: PublishOrder::default(),
            gathered: BTreeMap::new(),
            shared: Vec::new(),
            bytes: 0,
            open: BTreeMap::new(),
            count: 0,
            in_flight,
            tell,
        };
        (publishes, told)
    }

    /// Whether more may be published.
    pub(super) fn has_room(&self) -> bool {
        let is_light = self.in_flight.load(Ordering::Relaxed) < PUBLISH_BYTES_MAX;
        is_light && self.open.len() < PUBLISHES_IN_FLIGHT_MAX
    }

    /// Whether anything has been published.
    pub(super) fn were_any(&self) -> bool {
        self.count > 0
    }

    /// Takes a message for these queues, of which there is at least one.
    /// `is_refused` says that another one has refused it already.
    pub(super) fn add(&mut self, publisher: Publisher, copies: Vec<MessageCopy>, is_refused: bool) {
        let is_shared = copies.len() > 1;
        if is_shared == self.shared.is_empty() {
            // Messages for one queue are taken queue by queue, and those for several all at once.
            self.flush();
        }
        self.count += 1;
        self.open.insert(self.count, OpenPublish { publisher, is_refused });
        if is_shared {
            self.shared.push(self.count);
        }
        let mut most = 0;
        for MessageCopy { queue, job, ready_max } in copies {
            self.bytes += job.payload.data.len();
            let no = queue.no();
            let gathered = self.gathered.entry(no).or_insert_with(|| Gathered {
                to: JobsFor { queue, jobs: Vec::new(), ready_max },
                length: Length::default(),
                publishes: Vec::new(),
            });
            gathered.length = gathered.length + Length::of(&job);
            gathered.to.jobs.push(job);
            most = most.max(gathered.to.jobs.len());
            if !is_shared {
                gathered.publishes.push(self.count);
            }
        }
        if most >= limits::BATCH_JOBS_MAX || self.bytes >= TOGETHER_BYTES_MAX {
            self.flush();
        }
    }

    /// The messages that have been gathered for a queue.
    fn gathered_for(&self, queue: &QueueHandle) -> Length {
        self.gathered.get(&queue.no()).map(|gathered| gathered.length).unwrap_or_default()
    }

    /// Hands everything over that has been gathered.
    pub(super) fn flush(&mut self) {
        self.bytes = 0;
        let gathered = std::mem::take(&mut self.gathered).into_values();
        let shared = std::mem::take(&mut self.shared);
        if shared.is_empty() {
            gathered.for_each(|gathered| self.send(vec![gathered.to], gathered.publishes));
        } else {
            self.send(gathered.map(|gathered| gathered.to).collect(), shared);
        }
    }

    fn send(&self, jobs: Vec<JobsFor>, publishes: Vec<u64>) {
        let jobs_sent = jobs.iter().flat_map(|to| &to.jobs);
        let bytes = jobs_sent.map(|job| job.payload.data.len() + copy_bytes(job)).sum();
        let (tell, in_flight) = (self.tell.clone(), CountedBytes::new(&self.in_flight, bytes));
        let then = Box::new(move |result: Result<_, _>| {
            drop(in_flight);
            // Nobody listens when the connection is gone.
            let _ = tell.try_send(Stored { publishes, is_taken: result.is_ok() });
        });
        // Most clients never learn that a message was refused, so it waits while there is no room.
        self.router.publish(&self.order, jobs, Vec::new(), then);
    }

    /// Takes an answer; returns whose publishes are settled by it, and whether they are stored.
    pub(super) fn settle(&mut self, Stored { publishes, is_taken }: Stored) -> Vec<(Publisher, bool)> {
        let settled = publishes.iter().filter_map(|publish| self.open.remove(publish));
        settled.map(|open| (open.publisher, is_taken && !open.is_refused)).collect()
    }
}

/// The confirms of a channel.
#[derive(Debug, Default)]
pub(super) struct Confirms {
    /// Publishes so far.
    count: u64,
    open: BTreeSet<u64>,
}

impl Confirms {
    /// The number of the next publish.
    fn next(&mut self) -> u64 {
        self.count += 1;
        self.open.insert(self.count);
        self.count
    }

    /// Marks publishes as confirmed. Returns what to tell: a number, and whether it stands for all before it too.
    fn confirm(&mut self, numbers: &[u64]) -> Vec<(u64, bool)> {
        for number in numbers {
            self.open.remove(number);
        }
        let before = self.open.first().copied().unwrap_or(u64::MAX);
        let (together, alone): (Vec<u64>, Vec<u64>) = numbers.iter().partition(|number| **number < before);
        let together = together.iter().max().map(|last| (*last, together.len() > 1));
        together.into_iter().chain(alone.into_iter().map(|number| (number, false))).collect()
    }
}

/// A message and the queues that it goes to.
pub(super) struct Routed {
    pub(super) message: Message,
    mandatory: bool,
    copies: Vec<MessageCopy>,
    /// Whether a queue is too long for it.
    is_refused: bool,
}

impl Routed {
    #[cfg(test)]
    pub(super) fn nowhere(message: Message) -> Routed {
        Routed { message, mandatory: false, copies: Vec::new(), is_refused: false }
    }

    /// About what it takes in memory.
    pub(super) fn bytes(&self) -> usize {
        let copies: usize = self.copies.iter().map(|copy| copy_bytes(&copy.job)).sum();
        self.message.body.len() + self.message.properties.len() + JOB_BYTES + copies
    }
}

impl AmqpSession {
    /// Takes a complete message.
    pub(super) fn publish(&mut self, number: u16, arrived: Arriving) -> Result<(), AmqpError> {
        let Arriving { mut message, mandatory, .. } = arrived;
        self.say_if_blocked();
        let (router, now) = (self.state.router(), self.state.now().wall);
        let queues =
            message.facts(now, |facts| router.route(&message.exchange, &message.routing_key, facts))?;
        let mut copies = Vec::with_capacity(queues.len());
        let mut is_refused = false;
        self.channel(number)?.address_replies(&mut message)?;
        for (queue, settings) in queues {
            self.allow(Operation::Enqueue, Some(queue.name()))?;
            let job = message.to_job(&settings, now)?;
            let length =
                || queue.figures().waiting() + self.publishes.gathered_for(&queue) + Length::of(&job);
            if settings.refuses(length) {
                is_refused = true;
                copies.extend(self.dead_letters(&message, &queue, &settings));
            } else {
                copies.push(MessageCopy { queue, job, ready_max: settings.ready_max() });
            }
        }
        let routed = Routed { message, mandatory, copies, is_refused };
        let all_transactions = Arc::clone(&self.state.inner.transaction_bytes);
        let channel = self.channel(number)?;
        let opened = channel.opened;
        if let Some(transaction) = &mut channel.transaction {
            return transaction.add(routed, &all_transactions);
        }
        let publish = channel.confirms.as_mut().map(Confirms::next);
        let publisher = publish.map_or(Publisher::Nobody, |publish| Publisher::Channel {
            channel: number,
            opened,
            publish,
        });
        self.send(number, routed, publisher);
        Ok(())
    }

    /// The copies of a message that a queue refuses, where it has them forwarded.
    fn dead_letters(
        &self,
        message: &Message,
        queue: &QueueHandle,
        settings: &QueueSettings,
    ) -> Vec<MessageCopy> {
        let Some(target) = settings.dead_letter.as_ref().filter(|_| settings.dead_letters_refused) else {
            return Vec::new();
        };
        let copies = route(&self.state, message, (queue.name(), TOO_LONG), target).unwrap_or_else(|error| {
            tracing::warn!(queue = %queue.name(), error, "a refused message cannot be published as a dead letter");
            Vec::new()
        });
        copies.into_iter().map(|(queue, ready_max, job)| MessageCopy { queue, job, ready_max }).collect()
    }

    /// Hands a message over. The publisher is told once.
    pub(super) fn send(&mut self, number: u16, routed: Routed, publisher: Publisher) {
        let Routed { message, mandatory, copies, is_refused } = routed;
        if !copies.is_empty() {
            return self.publishes.add(publisher, copies, is_refused);
        }
        if is_refused {
            return self.tell_publishers(vec![(publisher, false)]);
        }
        let is_reply = message.exchange.is_empty() && self.state.inner.reply_addresses.send(&message);
        if mandatory && !is_reply {
            let Message { exchange, routing_key, properties, body } = message;
            let (code, text) = (ReplyCode::NO_ROUTE.0, "NO_ROUTE".to_owned());
            Method::Return { code, text, exchange, routing_key }.put(&mut self.out, number);
            put_content(&mut self.out, number, (&properties, &body), self.greeted.frame_bytes_max);
        }
        self.tell_publishers(vec![(publisher, true)]);
    }

    /// Takes the answer of a queue.
    pub(super) fn stored(&mut self, stored: Stored) {
        let settled = self.publishes.settle(stored);
        self.tell_publishers(settled);
    }

    /// Tells publishers whether their messages are stored.
    fn tell_publishers(&mut self, settled: Vec<(Publisher, bool)>) {
        let mut confirmed: BTreeMap<(u16, u64), Vec<u64>> = BTreeMap::new();
        for (publisher, is_taken) in settled {
            match publisher {
                Publisher::Nobody => {}
                Publisher::Transaction => self.committed(is_taken),
                Publisher::Channel { channel, opened, publish } if is_taken => {
                    confirmed.entry((channel, opened)).or_default().push(publish);
                }
                Publisher::Channel { channel, opened, publish } => {
                    if let Some(confirms) = self.confirms(channel, opened) {
                        confirms.open.remove(&publish);
                        let refuse = Method::Nack { delivery: publish, multiple: false, requeue: false };
                        refuse.put(&mut self.out, channel);
                    }
                }
            }
        }
        for ((channel, opened), publishes) in confirmed {
            let told = self.confirms(channel, opened).map(|confirms| confirms.confirm(&publishes));
            for (delivery, multiple) in told.into_iter().flatten() {
                Method::Ack { delivery, multiple }.put(&mut self.out, channel);
            }
        }
    }

    /// The confirms of a channel, if it is still the one that was opened then.
    fn confirms(&mut self, channel: u16, opened: u64) -> Option<&mut Confirms> {
        self.channels.get_mut(&channel).filter(|channel| channel.opened == opened)?.confirms.as_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_confirm_stands_for_all_before_it_only_when_these_are_stored() {
        let mut confirms = Confirms::default();
        assert_eq!((0..5).map(|_| confirms.next()).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
        assert_eq!(confirms.confirm(&[2, 3]), [(2, false), (3, false)]);
        assert_eq!(confirms.confirm(&[1, 4]), [(4, true)]);
        assert_eq!(confirms.confirm(&[5]), [(5, false)]);
    }
}
