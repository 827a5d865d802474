//! An AMQP 0-9-1 client that sends individual methods and reads only on demand.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes};
use serde_json::{Value, json};

use super::socket::Socket;
use crate::random::ledger::{Mark, mark_of};
use crate::random::tester::{Outcome, Token};

/// The AMQP channel on which all consumers are registered.
pub(crate) const CONSUMER_CHANNEL: u16 = 1;
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const FRAME_BYTES: usize = 128 * 1024;
const INTERNAL_ERROR: u16 = 541;

/// The class id, method id and name of each method, read from the server's source.
pub(crate) static METHODS: LazyLock<Vec<((u16, u16), &str)>> = LazyLock::new(|| {
    let method = |line: &'static str| {
        let mut words = line.split_whitespace();
        Some(((words.next()?.parse().ok()?, words.next()?.parse().ok()?), words.next()?))
    };
    include_str!("../../../../scheduler/amqp/src/wire/method.rs").lines().filter_map(method).collect()
});

/// The encoded arguments of a method, with a readable form for the trace.
#[derive(Default, Clone)]
pub(crate) struct Args {
    pub(crate) bytes: Vec<u8>,
    pub(crate) shown: String,
}

impl Args {
    /// Starts an argument list with AMQP's reserved `ticket` field, which comes first in most methods.
    pub(crate) fn ticket() -> Args {
        Args::default().raw(&[0, 0])
    }

    pub(crate) fn raw(mut self, bytes: &[u8]) -> Args {
        self.bytes.put_slice(bytes);
        self
    }

    /// Appends a big-endian integer of `bytes` bytes.
    pub(crate) fn number(mut self, value: u64, bytes: usize) -> Args {
        self.shown += &format!(" {value}");
        self.raw(&value.to_be_bytes()[8 - bytes..])
    }

    /// Appends a short string. Longer text is truncated to 255 bytes, possibly within a character.
    pub(crate) fn text(mut self, text: &str) -> Args {
        self.shown += &format!(" {text:?}");
        let bytes = &text.as_bytes()[..text.len().min(255)];
        self.raw(&[bytes.len() as u8]).raw(bytes)
    }

    pub(crate) fn long(self, bytes: &[u8]) -> Args {
        self.raw(&(bytes.len() as u32).to_be_bytes()).raw(bytes)
    }

    pub(crate) fn bits(mut self, bits: &[bool]) -> Args {
        self.shown += &format!(" {bits:?}");
        self.raw(&[bits.iter().rev().fold(0, |octet, bit| octet << 1 | u8::from(*bit))])
    }

    /// Appends a field table with the non-null members of a JSON object.
    pub(crate) fn table(mut self, object: &Value) -> Args {
        let members = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        let mut fields = Args::default();
        for (name, value) in members {
            self.shown += &format!(" {name}={:.60}", value.to_string());
            fields = fields.text(name).field(value);
        }
        self.long(&fields.bytes)
    }

    fn field(self, value: &Value) -> Args {
        match value {
            Value::Null => self.raw(b"V"),
            Value::Bool(flag) => self.raw(&[b't', u8::from(*flag)]),
            Value::Number(number) => self.raw(b"l").raw(&number.as_i64().unwrap_or(0).to_be_bytes()),
            Value::String(text) => self.raw(b"S").long(text.as_bytes()),
            Value::Array(items) => {
                self.raw(b"A").long(&items.iter().fold(Args::default(), Args::field).bytes)
            }
            Value::Object(_) => self.raw(b"F").table(value),
        }
    }
}

/// An AMQP method frame received from the server.
pub(crate) struct Incoming {
    pub(crate) channel: u16,
    pub(crate) name: &'static str,
    pub(crate) args: Bytes,
}

/// A message that the client has received.
pub(crate) struct Received {
    pub(crate) channel: u16,
    pub(crate) tag: u64,
    pub(crate) queue: String,
    pub(crate) mark: Option<Mark>,
}

/// The queue and acknowledgement mode of a consumer.
#[derive(Clone, Default)]
pub(crate) struct Source {
    pub(crate) queue: String,
    pub(crate) no_ack: bool,
}

pub(crate) struct AmqpClient {
    pub(crate) token: Token,
    /// The active consumers by consumer tag. The entry with the empty tag describes the most recent
    /// `basic.get`.
    pub(crate) sources: BTreeMap<String, Source>,
    pub(crate) unacknowledged: Vec<Received>,
    /// Messages that were received in auto-ack mode.
    pub(crate) consumed: Vec<Received>,
    /// The methods that were sent or received, named as in [`crate::random::coverage`].
    pub(crate) covered: BTreeSet<String>,
    /// Whether a channel was closed while it may have had consumers.
    pub(crate) has_lost_consumers: bool,
    channels: BTreeSet<u16>,
    socket: Socket,
}

impl AmqpClient {
    pub(crate) fn connect(at: SocketAddr, token: Token) -> Result<AmqpClient> {
        let login = format!("\0any\0{}", token.secret);
        let mut client = AmqpClient {
            token,
            sources: BTreeMap::new(),
            unacknowledged: Vec::new(),
            consumed: Vec::new(),
            covered: BTreeSet::new(),
            has_lost_consumers: false,
            channels: BTreeSet::from([0]),
            socket: Socket::connect(at)?,
        };
        client.socket.send(b"AMQP\0\0\x09\x01")?;
        client.answer(0, "Start")?;
        let properties = json!({"capabilities": {"consumer_cancel_notify": true}});
        let start = Args::default().table(&properties).text("PLAIN").long(login.as_bytes()).text("en_US");
        client.send(0, "StartOk", &start)?;
        client.answer(0, "Tune")?;
        client.send(0, "TuneOk", &Args::default().number(0, 2).number(FRAME_BYTES as u64, 4).number(0, 2))?;
        client.call(0, "Open", &Args::default().text("/").text("").bits(&[false]))?;
        Ok(client)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.socket.is_closed
    }

    /// Sends a method, after opening its channel if necessary.
    pub(crate) fn send(&mut self, channel: u16, name: &str, args: &Args) -> Result<()> {
        if self.channels.insert(channel) {
            self.call(channel, "ChannelOpen", &Args::default().text(""))?;
        }
        let ((class, id), _) = METHODS.iter().find(|(_, known)| *known == name).context("no such method")?;
        self.covered.insert(format!("AMQP {name}"));
        self.send_frame(METHOD, channel, &[&class.to_be_bytes()[..], &id.to_be_bytes(), &args.bytes].concat())
    }

    /// Sends the header and the body of a message.
    pub(crate) fn send_content(&mut self, channel: u16, properties: &Args, body: &[u8]) -> Result<()> {
        let header = Args::default().raw(&[0, 60, 0, 0]).number(body.len() as u64, 8).raw(&properties.bytes);
        self.send_frame(HEADER, channel, &header.bytes)?;
        body.chunks(FRAME_BYTES - 8).try_for_each(|part| self.send_frame(BODY, channel, part))
    }

    fn send_frame(&mut self, kind: u8, channel: u16, payload: &[u8]) -> Result<()> {
        self.socket
            .send(&Args::default().raw(&[kind]).raw(&channel.to_be_bytes()).long(payload).raw(&[0xce]).bytes)
    }

    /// Sends a method and waits for its answer.
    pub(crate) fn call(&mut self, channel: u16, name: &str, args: &Args) -> Result<Outcome> {
        self.send(channel, name, args)?;
        self.answer(channel, &format!("{name}Ok"))
    }

    /// Waits until the server has handled the earlier methods of a channel.
    pub(crate) fn barrier(&mut self, channel: u16) -> Result<Outcome> {
        self.call(channel, "ChannelFlow", &Args::default().bits(&[true]))
    }

    /// Closes a channel, or the whole connection if `channel` is 0.
    pub(crate) fn close(&mut self, channel: u16) -> Result<()> {
        if self.channels.contains(&channel) {
            let args = Args::default().number(200, 2).text("").number(0, 4);
            self.call(channel, if channel == 0 { "Close" } else { "ChannelClose" }, &args)?;
            self.remove_channel(channel);
        }
        Ok(())
    }

    fn remove_channel(&mut self, channel: u16) {
        self.channels.remove(&channel);
        self.has_lost_consumers |= channel == CONSUMER_CHANNEL;
        self.unacknowledged.retain(|message| message.channel != channel);
        self.socket.is_closed |= channel == 0;
    }

    /// Waits for the method `name`. For `queue.declare-ok`, the outcome contains the name of the queue.
    fn answer(&mut self, channel: u16, name: &str) -> Result<Outcome> {
        while let Some(mut method) = self.next()? {
            if let Some(refusal) = method.refusal(channel) {
                return Ok(refusal);
            }
            if method.channel == channel && (method.name == name || method.name == "GetEmpty") {
                let queue = (name == "QueueDeclareOk").then(|| short_text(&mut method.args));
                return Ok(Outcome::Accepted(json!(queue)));
            }
        }
        Ok(Outcome::Unknown)
    }

    /// Reads until no more data arrives.
    pub(crate) fn read_available(&mut self) -> Result<()> {
        while !self.is_closed()
            && (!self.socket.input.is_empty() || self.socket.receive(Duration::from_millis(20))?)
        {
            self.next()?;
        }
        Ok(())
    }

    /// Returns the next method, or `None` if the connection has closed. Also stores delivered messages and
    /// replies to close methods.
    pub(crate) fn next(&mut self) -> Result<Option<Incoming>> {
        let Some((channel, mut args)) = self.frame()? else { return Ok(None) };
        let id = (args.get_u16(), args.get_u16());
        let (_, name) = *METHODS.iter().find(|(known, _)| *known == id).context("an unknown method")?;
        self.covered.insert(format!("AMQP {name}"));
        let mut fields = args.clone();
        match name {
            "Close" | "ChannelClose" => {
                let (code, text) = (fields.get_u16(), short_text(&mut fields));
                ensure!(code != INTERNAL_ERROR, "the server closed the connection with {text:?}");
                self.send(channel, &format!("{name}Ok"), &Args::default())?;
                self.remove_channel(channel);
            }
            "Deliver" | "GetOk" => {
                let consumer = if name == "Deliver" { short_text(&mut fields) } else { String::new() };
                let source = self
                    .sources
                    .get(&consumer)
                    .context("received a delivery for an unknown consumer")?
                    .clone();
                let message =
                    Received { channel, tag: fields.get_u64(), queue: source.queue, mark: self.content()? };
                if source.no_ack { &mut self.consumed } else { &mut self.unacknowledged }.push(message);
            }
            "Return" => _ = self.content()?,
            _ => {}
        }
        Ok(Some(Incoming { channel, name, args }))
    }

    /// Reads the header and the body of a message, and returns the identifying number (mark) in its payload.
    fn content(&mut self) -> Result<Option<Mark>> {
        let Some((_, header)) = self.frame()? else { return Ok(None) };
        let (mut left, mut mark) = (header.slice(4..).get_u64(), None);
        while left > 0 {
            let Some((_, part)) = self.frame()? else { break };
            mark = mark.or_else(|| mark_of(&part));
            left = left.checked_sub(part.len() as u64).context("a body is longer than its header says")?;
        }
        Ok(mark)
    }

    fn frame(&mut self) -> Result<Option<(u16, Bytes)>> {
        while self.channels.contains(&0) {
            if let Some(mut head) = self.socket.input.get(1..7) {
                let (channel, length) = (head.get_u16(), head.get_u32() as usize);
                ensure!(length + 8 <= FRAME_BYTES, "the server sent a frame of {length} bytes");
                if self.socket.input.len() >= length + 8 {
                    return Ok(Some((
                        channel,
                        self.socket.input.split_to(length + 8).freeze().slice(7..length + 7),
                    )));
                }
            }
            if !self.socket.expect_more()? {
                break;
            }
        }
        Ok(None)
    }
}

impl Incoming {
    /// If this frame closes `channel` or the whole connection, returns the resulting outcome of the request
    /// that is pending on `channel`.
    pub(crate) fn refusal(&self, channel: u16) -> Option<Outcome> {
        const CONNECTION_FORCED: u16 = 320;
        if self.name != "Close" && (self.name != "ChannelClose" || self.channel != channel) {
            return None;
        }
        let mut fields = self.args.clone();
        Some(match fields.get_u16() {
            CONNECTION_FORCED => Outcome::Unknown,
            code => Outcome::Refused(format!("{code} {}", short_text(&mut fields))),
        })
    }
}

fn short_text(bytes: &mut Bytes) -> String {
    let length = usize::from(bytes.get_u8());
    String::from_utf8_lossy(&bytes.split_to(length)).into_owned()
}
