// The handle of a stream. `stream-reader.ts` reads its messages.

import type { Backend } from "./backend.js";
import { checkKeys, flag, noOptions, text, texts, trimmedName, wholeNumber } from "./check.js";
import type { Request } from "./connection.js";
import { type Duration, milliseconds } from "./duration.js";
import { segment } from "./names.js";
import type { Producer } from "./producer.js";
import { bytes, type Size } from "./size.js";
import { Reader, type StreamMessage } from "./stream-reader.js";
import { explainOldServer } from "./versions.js";

/** A number is an offset. Other text is an age such as `"2h"`, or a time such as `"2030-01-31T09:30:00Z"`. */
export type StreamStart = "first" | "last" | "next" | number | Date | (string & {});

/** An absent setting stays as it is, and `null` removes a limit. */
export interface StreamSettings {
  /** The topic patterns whose messages the stream receives. */
  topics?: string | readonly string[] | undefined;
  /** A new stream has 7 days. */
  maxAge?: Duration | null | undefined;
  /** A new stream has 1 GiB. */
  maxBytes?: Size | null | undefined;
  /** Deletes a consumer that has left messages unread for this long. The default is never. Needs a server of version 0.1.2. */
  consumerExpiry?: Duration | null | undefined;
}

export interface StreamSubscribeOptions {
  /** Topic patterns, one of which a message must match. By default all messages match. */
  topics?: string | readonly string[] | undefined;
  /** A filter such as `"args.total>100"`. */
  filter?: string | undefined;
  /** Defaults to `"next"`. It counts only the first time. */
  from?: StreamStart | undefined;
}

export interface StreamReadOptions {
  /** The name under which the position is stored. */
  consumer?: string | undefined;
  /** Defaults to `"next"`. A consumer uses it only the first time. */
  from?: StreamStart | undefined;
  /** Topic patterns, one of which a message must match. By default all messages match. */
  topics?: string | readonly string[] | undefined;
  /** A filter such as `"args.total>100"`. */
  where?: string | undefined;
  /** Whether to wait for new messages, which is the default. Otherwise the reader ends with those it found at first. */
  follow?: boolean | undefined;
  /** Makes the loop throw the signal's reason when it waits or asks for the next message. */
  signal?: AbortSignal | undefined;
}

/** A consumer of a stream, or a queue that subscribes to it. */
export interface StreamConsumer {
  name: string;
  isQueue: boolean;
  /** The next message to read. */
  offset: number;
  /** The number of retained messages from `offset` on, whether or not they match. */
  lag: number;
  /** The number of messages that retention has deleted before they were read. */
  missed: number;
  /** Why a subscribed queue gets no messages now. Absent if it is not held back, and with a server before 0.1.2. */
  waitsBecause?: string;
  /** Why the reader needs an operator. Absent if it does not, and with a server before 0.1.2. */
  problem?: string;
}

/** The settings, offsets and readers of a stream at one moment. */
export interface StreamStatus {
  name: string;
  topics: string[];
  /** In milliseconds. */
  maxAge: number | null;
  maxBytes: number | null;
  /** The offset of the oldest retained message. */
  first: number;
  /** The offset that the next message will have. */
  end: number;
  /** The stored size of the retained messages. */
  bytes: number;
  oldestAt: Date | null;
  newestAt: Date | null;
  /** The readers, with the highest lag first. `streams()` returns only the first 20. */
  consumers: StreamConsumer[];
  consumerCount: number;
  /** The milliseconds after which a consumer that leaves messages unread is deleted, or `null` for never. Absent with a server before 0.1.2. */
  consumerExpiry?: number | null;
}

type ConsumerJson = Omit<StreamConsumer, "isQueue" | "waitsBecause"> & { is_queue: boolean; waits_because?: string };
type StreamJson = Pick<StreamStatus, "name" | "topics" | "first" | "end" | "bytes"> &
  Record<"max_age_ms" | "max_bytes" | "oldest_at" | "newest_at", number | null> &
  { consumers: ConsumerJson[]; consumer_count: number; consumer_expiry_ms?: number | null };

/** A stream, which need not exist yet. */
export class Stream<Payload = unknown> {
  readonly name: string;
  readonly #producer: Producer;
  readonly #path: string;

  /** @internal */
  constructor(producer: Producer, name: string) {
    this.name = trimmedName("the name of a stream", name);
    this.#producer = producer;
    this.#path = `/streams/${segment(this.name)}`;
  }

  /** Creates the stream, or changes the settings that are given. */
  async set(settings: StreamSettings = {}): Promise<StreamStatus> {
    checkKeys("set()", settings, ["topics", "maxAge", "maxBytes", "consumerExpiry"]);
    const { topics, maxAge, maxBytes, consumerExpiry } = settings;
    const body = JSON.stringify({
      topics: topics === undefined ? undefined : topicList(topics),
      max_age_ms: maxAge === undefined || maxAge === null ? maxAge : milliseconds("maxAge", maxAge),
      max_bytes: maxBytes === undefined || maxBytes === null ? maxBytes : bytes("maxBytes", maxBytes),
      consumer_expiry_ms: consumerExpiry === undefined || consumerExpiry === null ? consumerExpiry : milliseconds("consumerExpiry", consumerExpiry),
    });
    const stored = this.#call<StreamJson>({ method: "PUT", path: this.#path, body });
    return statusOf(await (consumerExpiry === undefined ? stored : stored.catch(explainOldServer("consumerExpiry"))));
  }

  /** Returns the stream's status, or throws an error with the code `not_found`. */
  get(): Promise<StreamStatus>;
  async get(extra?: unknown): Promise<StreamStatus> {
    noOptions("get()", extra);
    return statusOf(await this.#call({ method: "GET", path: this.#path }));
  }

  /** Deletes the stream with its consumers and subscriptions, and returns the number of its messages. */
  delete(): Promise<number>;
  async delete(extra?: unknown): Promise<number> {
    noOptions("delete()", extra);
    return (await this.#call<{ count: number }>({ method: "DELETE", path: this.#path, expects: "count", isOnceOnly: true })).count;
  }

  /** Moves or creates a consumer. Stop its readers first, because they would overwrite the position. */
  seek(consumer: string, from: StreamStart): Promise<StreamConsumer>;
  async seek(consumer: string, from: StreamStart, extra?: unknown): Promise<StreamConsumer> {
    noOptions("seek()", extra);
    const body = JSON.stringify({ offset: positionOf(from) });
    return consumerOf(await this.#call({ method: "PUT", path: this.#consumerPath(consumer), body }));
  }

  /** Deletes the position of a consumer. */
  deleteConsumer(consumer: string): Promise<void>;
  async deleteConsumer(consumer: string, extra?: unknown): Promise<void> {
    noOptions("deleteConsumer()", extra);
    await this.#call({ method: "DELETE", path: this.#consumerPath(consumer), isOnceOnly: true });
  }

  /** Makes each matching message a job in `queue`, in place of the queue's topics. */
  async subscribe(queue: string, options: StreamSubscribeOptions = {}): Promise<void> {
    checkKeys("subscribe()", options, ["topics", "filter", "from"]);
    const { topics = [], filter = "", from = "next" } = options;
    const body = JSON.stringify({ stream: this.name, topics: topicList(topics), filter: text("filter", filter), from: positionOf(from) });
    await this.#call({ method: "PUT", path: `/subscriptions/${segment(trimmedName("the queue", queue))}`, body });
  }

  /**
   * Yields the messages in order. The first request is sent when the loop begins. A message counts as done when the loop
   * asks for the next one. So a consumer gets a message again if the loop was left while handling it, by an error or by `break`.
   * If the stream is deleted and created again, the loop throws the code `conflict`, or `not_found` if it notices the deletion first.
   */
  read(options: StreamReadOptions = {}): AsyncGenerator<StreamMessage<Payload>, void, undefined> {
    checkKeys("read()", options, ["consumer", "from", "topics", "where", "follow", "signal"]);
    const { consumer, from = "next", topics = [], where = "", follow = true, signal } = options;
    return new Reader<Payload>(backendOf(this.#producer), this.#producer.log, {
      stream: this.name,
      consumer: consumer === undefined ? undefined : { name: consumer, path: this.#consumerPath(consumer) },
      from: positionOf(from),
      topics: topicList(topics),
      filter: text("where", where),
      follows: flag("follow", follow),
      signal,
      rules: this.#producer.options,
    }).read();
  }

  #consumerPath(consumer: string): string {
    if (["", ".", ".."].includes(text("consumer", consumer))) throw new TypeError(`"${consumer}" cannot be the name of a consumer`);
    return `${this.#path}/consumers/${segment(consumer)}`;
  }

  #call<Response>(request: Request): Promise<Response> {
    return backendOf(this.#producer).callStreams(request);
  }
}

/** @internal */
export async function listStreams(producer: Producer): Promise<StreamStatus[]> {
  return (await backendOf(producer).callStreams<StreamJson[]>({ method: "GET", path: "/streams", isList: true })).map(statusOf);
}

const backendOf = (producer: Producer): Backend => producer.onlyMember("a stream");

const topicList = (topics: string | readonly string[]): string[] => texts("topics", typeof topics === "string" ? [topics] : topics);

/** Converts a start to its form in the HTTP API. The server checks a text. */
function positionOf(from: StreamStart): string {
  if (typeof from === "string") return from;
  if (typeof from === "number") return String(wholeNumber("the offset", from, 0, Number.MAX_SAFE_INTEGER));
  // Unlike `instanceof`, this accepts a `Date` of another realm. An invalid `Date` returns null.
  const time: unknown = from?.toJSON?.();
  if (typeof time !== "string") throw new TypeError('from must be an offset, a valid Date, or text such as "first" or "2h"');
  return time;
}

function consumerOf({ name, is_queue: isQueue, offset, lag, missed, waits_because: waitsBecause, problem }: ConsumerJson): StreamConsumer {
  return { name, isQueue, offset, lag, missed, ...(waitsBecause && { waitsBecause }), ...(problem && { problem }) };
}

function statusOf(json: StreamJson): StreamStatus {
  const { name, topics, max_age_ms: maxAge, max_bytes: maxBytes, first, end, consumer_count: consumerCount } = json;
  const [oldestAt, newestAt] = [json.oldest_at, json.newest_at].map((time) => (time === null ? null : new Date(time)));
  const expiry = json.consumer_expiry_ms === undefined ? {} : { consumerExpiry: json.consumer_expiry_ms };
  return { name, topics, maxAge, maxBytes, first, end, bytes: json.bytes, oldestAt, newestAt, consumers: json.consumers.map(consumerOf), consumerCount, ...expiry };
}
