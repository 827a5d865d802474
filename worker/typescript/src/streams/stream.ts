// The handle of a stream. `stream-reader.ts` reads its messages.

import type { Backend } from "../client/backend.js";
import type { Producer } from "../client/producer.js";
import {
  bytes,
  checkKeys,
  type Duration,
  flag,
  milliseconds,
  nullable,
  type Size,
  text,
  texts,
  trimmedName,
  wholeNumber,
  withoutOptions,
} from "../common.js";
import { type Request, segment } from "../transport.js";
import { Reader, type StreamMessage } from "./stream-reader.js";

/**
 * The place at which a reader starts. `"first"` is the oldest message, `"last"` the newest, and `"next"` the next that
 * will be published. A number is an offset. Other text is an age such as `"2h"`, or a time such as
 * `"2030-01-31T09:30:00Z"`.
 */
export type StreamStart = "first" | "last" | "next" | number | Date | (string & {});

/** The argument of {@link Stream.set}. An absent setting stays as it is, and `null` removes a limit. */
export interface StreamSettings {
  /** The topic patterns whose messages the stream receives. */
  topics?: string | readonly string[] | undefined;
  /** The age at which a message is deleted, even if unread. The default of 7 days waits for subscribed queues. */
  maxAge?: Duration | null | undefined;
  /** The size beyond which the oldest messages are deleted. The default of 1 GiB waits for subscribed queues. */
  maxBytes?: Size | null | undefined;
  /** Deletes a consumer that has left messages unread for this long. The default is never. */
  consumerExpiry?: Duration | null | undefined;
}

/** The options of {@link Stream.subscribe}. */
export interface StreamSubscribeOptions {
  /** Topic patterns, one of which a message must match. By default all messages match. */
  topics?: string | readonly string[] | undefined;
  /** A filter such as `"args.total>100"`. */
  filter?: string | undefined;
  /** The first message that becomes a job. Defaults to `"next"`. It counts only when the queue first subscribes. */
  from?: StreamStart | undefined;
}

/** The options of {@link Stream.read}. */
export interface StreamReadOptions {
  /** The name under which the position is stored. By default no position is stored. */
  consumer?: string | undefined;
  /**
   * The first message, which is resolved when the loop begins. Defaults to `"next"`. A consumer uses it only the first
   * time.
   */
  from?: StreamStart | undefined;
  /** Topic patterns, one of which a message must match. By default all messages match. */
  topics?: string | readonly string[] | undefined;
  /** A filter such as `"args.total>100"`. */
  where?: string | undefined;
  /**
   * Whether to wait for new messages, which is the default. Otherwise the loop ends with those that the stream had at
   * its first read.
   */
  follow?: boolean | undefined;
  /** Makes the loop throw the signal's reason when it waits or asks for the next message. */
  signal?: AbortSignal | undefined;
}

/** A consumer of a stream, or a queue that subscribes to it. */
export interface StreamConsumer {
  /** The name of the consumer or queue. */
  name: string;
  /** Whether it is a subscribed queue. */
  isQueue: boolean;
  /** The offset of the next message to read. */
  offset: number;
  /** The number of retained messages from `offset` on, whether or not they match. */
  lag: number;
  /** The number of messages that retention has deleted before they were read. */
  missed: number;
  /** Why a subscribed queue gets no messages now. Absent if it is not held back. */
  waitsBecause?: string;
  /** Why the reader needs an operator. Absent if it does not. */
  problem?: string;
}

/** The settings, offsets and readers of a stream at one moment. */
export interface StreamStatus {
  /** The stream's name. */
  name: string;
  /** The topic patterns whose messages the stream receives. */
  topics: string[];
  /** The age limit in milliseconds, or `null` for none. */
  maxAge: number | null;
  /** The size limit in bytes, or `null` for none. */
  maxBytes: number | null;
  /** The offset of the oldest retained message. */
  first: number;
  /** The offset that the next message will have. */
  end: number;
  /** The stored size of the retained messages, in bytes. */
  bytes: number;
  /** When the oldest retained message was stored, or `null` if there is none. */
  oldestAt: Date | null;
  /** When the newest retained message was stored, or `null` if there is none. */
  newestAt: Date | null;
  /** The readers, with the highest lag first. `streams()` returns only the first 20. */
  consumers: StreamConsumer[];
  /** The number of readers, including those that `consumers` leaves out. */
  consumerCount: number;
  /** The milliseconds after which a consumer that leaves messages unread is deleted, or `null` for never. */
  consumerExpiry?: number | null;
}

type ConsumerJson = Omit<StreamConsumer, "isQueue" | "waitsBecause"> & { is_queue: boolean; waits_because?: string };
type StreamJson = Pick<StreamStatus, "name" | "topics" | "first" | "end" | "bytes"> &
  Record<"max_age_ms" | "max_bytes" | "oldest_at" | "newest_at" | "consumer_expiry_ms", number | null> & {
    consumers: ConsumerJson[];
    consumer_count: number;
  };

/**
 * A stream keeps the messages of its topics, so that they can be read again. {@link Windlass.stream} returns this
 * handle, also for a stream that does not exist yet. With a client that has `spread`, its methods throw a `TypeError`.
 *
 * @example
 * ```ts
 * // audit.ts
 * import { jobs } from "./jobs.ts";
 *
 * const sales = jobs.stream<{ total: number }>("sales"); // sends no request
 * await sales.set({ topics: ["sales.#"], maxAge: "30d", maxBytes: null });
 * await jobs.publishMany([jobs.message("sales.eu", { total: 120 }), jobs.message("sales.us", { total: 80 })]);
 *
 * for await (const message of sales.read({ consumer: "audit", from: "first", follow: false })) {
 *   console.log(message.offset, message.topic, message.payload.total);
 * }
 * ```
 */
export class Stream<Payload = unknown> {
  /** The stream's name, which no queue can have. */
  readonly name: string;
  readonly #producer: Producer;
  readonly #path: string;

  /** @internal */
  constructor(producer: Producer, name: string) {
    this.name = trimmedName("the name of a stream", name);
    this.#producer = producer;
    this.#path = `/streams/${segment(this.name)}`;
  }

  /**
   * Creates the stream, or changes the settings that are given. Changing the limits of an existing stream needs an
   * operator's token.
   */
  async set(settings: StreamSettings = {}): Promise<StreamStatus> {
    checkKeys("set()", settings, ["topics", "maxAge", "maxBytes", "consumerExpiry"]);
    const { topics, maxAge, maxBytes, consumerExpiry } = settings;
    const body = JSON.stringify({
      topics: topics === undefined ? undefined : topicList(topics),
      max_age_ms: nullable(milliseconds, "maxAge", maxAge),
      max_bytes: nullable(bytes, "maxBytes", maxBytes),
      consumer_expiry_ms: nullable(milliseconds, "consumerExpiry", consumerExpiry),
    });
    return statusOf(await this.#call({ method: "PUT", path: this.#path, body, expects: "end" }));
  }

  /** Returns the stream's status, or throws an error with the code `not_found`. */
  @withoutOptions(0)
  async get(): Promise<StreamStatus> {
    return statusOf(await this.#call({ method: "GET", path: this.#path, expects: "end" }));
  }

  /**
   * Deletes the stream with its consumers and subscriptions, and returns the number of its messages. It needs an
   * operator's token. After {@link Unreachable}, the stream may or may not have been deleted.
   */
  @withoutOptions(0)
  async delete(): Promise<number> {
    return (
      await this.#call<{ count: number }>({ method: "DELETE", path: this.#path, expects: "count", isOnceOnly: true })
    ).count;
  }

  /** Moves or creates a consumer. Stop its readers first, because they would overwrite the position. */
  @withoutOptions(2)
  async seek(consumer: string, from: StreamStart): Promise<StreamConsumer> {
    const body = JSON.stringify({ offset: positionOf(from) });
    return consumerOf(await this.#call({ method: "PUT", path: this.#consumerPath(consumer), body, expects: "offset" }));
  }

  /** Deletes the position of a consumer. After {@link Unreachable}, it may or may not have been deleted. */
  @withoutOptions(1)
  async deleteConsumer(consumer: string): Promise<void> {
    await this.#call({ method: "DELETE", path: this.#consumerPath(consumer), expects: "count", isOnceOnly: true });
  }

  /**
   * Makes each matching message a job in `queue`, in place of the queue's topics. A handler from
   * {@link Windlass.subscribe} for this queue then sets its topics, and the queue keeps the stream. The worker fails at
   * its start if the stream cannot receive a new topic.
   */
  async subscribe(queue: string, options: StreamSubscribeOptions = {}): Promise<void> {
    checkKeys("subscribe()", options, ["topics", "filter", "from"]);
    const { topics = [], filter = "", from = "next" } = options;
    const body = JSON.stringify({
      stream: this.name,
      topics: topicList(topics),
      filter: text("filter", filter),
      from: positionOf(from),
    });
    await this.#call({
      method: "PUT",
      path: `/subscriptions/${segment(trimmedName("the queue", queue))}`,
      body,
      expects: "count",
    });
  }

  /**
   * Yields the messages in order. The first request is sent when the loop begins.
   *
   * - **A message is done** when the loop asks for the next one. After an error, `break` or `return` in the loop's
   *   body, a consumer gets that message again. To stop after a message, abort `signal` instead.
   * - **The position** of a consumer is stored once a second between messages, and when the loop ends for any reason.
   * - **While the server is unreachable,** a following reader logs a warning and keeps trying. With `follow: false` the
   *   loop throws {@link Unreachable} after `giveUpAfter`.
   * - **If the stream is deleted,** the loop throws an error with the code `not_found`, or `conflict` once the stream
   *   has been created again. The old position is not stored in the new stream.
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
    if (["", ".", ".."].includes(text("consumer", consumer)))
      throw new TypeError(`"${consumer}" cannot be the name of a consumer`);
    return `${this.#path}/consumers/${segment(consumer)}`;
  }

  #call<Response>(request: Request): Promise<Response> {
    return backendOf(this.#producer).callStreams(request);
  }
}

/** @internal */
export async function listStreams(producer: Producer): Promise<StreamStatus[]> {
  return (await backendOf(producer).callStreams<StreamJson[]>({ method: "GET", path: "/streams", isList: true })).map(
    statusOf,
  );
}

const backendOf = (producer: Producer): Backend => producer.onlyMember("a stream");

const topicList = (topics: string | readonly string[]): string[] =>
  texts("topics", typeof topics === "string" ? [topics] : topics);

/** Converts a start to its form in the HTTP API. The server checks a text. */
function positionOf(from: StreamStart): string {
  if (typeof from === "string") return from;
  if (typeof from === "number") return String(wholeNumber("the offset", from));
  // Unlike `instanceof`, this accepts a `Date` of another realm. An invalid `Date` returns null.
  const time: unknown = from?.toJSON?.();
  if (typeof time !== "string")
    throw new TypeError('from must be an offset, a valid Date, or text such as "first" or "2h"');
  return time;
}

function consumerOf({
  name,
  is_queue: isQueue,
  offset,
  lag,
  missed,
  waits_because: waitsBecause,
  problem,
}: ConsumerJson): StreamConsumer {
  return { name, isQueue, offset, lag, missed, ...(waitsBecause && { waitsBecause }), ...(problem && { problem }) };
}

function statusOf(json: StreamJson): StreamStatus {
  const { name, topics, first, end, bytes } = json;
  const [oldestAt, newestAt] = [json.oldest_at, json.newest_at].map((time) => (time === null ? null : new Date(time)));
  return {
    name,
    topics,
    maxAge: json.max_age_ms,
    maxBytes: json.max_bytes,
    first,
    end,
    bytes,
    oldestAt,
    newestAt,
    consumers: json.consumers.map(consumerOf),
    consumerCount: json.consumer_count,
    consumerExpiry: json.consumer_expiry_ms,
  };
}
