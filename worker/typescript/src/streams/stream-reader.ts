// Reads the messages of a stream in order, and stores the position of a consumer.

import type { Backend } from "../client/backend.js";
import { type JsonOptions, type Log, messageOf, received } from "../common.js";
import { isForeign, isTransient, retry, segment } from "../transport.js";

/** The interval at which a consumer stores its position. */
const STORE_INTERVAL_MS = 1_000;
/** How long one request waits for a message. */
const WAIT_MS = 20_000;
const PAGE_MESSAGES = 1_000;

/** A message of a stream. */
export interface StreamMessage<Payload = unknown> {
  /** The position in the stream. Offsets rise, but can have gaps. */
  readonly offset: number;
  /** The id with which the message was published. */
  readonly id: string;
  /** When the message was stored. */
  readonly time: Date;
  /** The exchange to which the message was published, usually `"amq.topic"`. */
  readonly exchange: string;
  /** The routing key with which the message was published. */
  readonly topic: string;
  /** The topic, unless the publisher chose another kind. */
  readonly kind: string;
  /** As in a job, content that is not JSON is `{ content_type, base64 }`. */
  readonly payload: Payload;
  /** The headers with which the message was published. */
  readonly headers: Record<string, string>;
}

interface Page<Payload> {
  messages: (Omit<StreamMessage<Payload>, "time"> & { time: number })[];
  next: number;
  end: number;
  missed: number;
  incarnation: number;
}

interface Settings {
  stream: string;
  consumer: { name: string; path: string } | undefined;
  from: string;
  topics: string[];
  filter: string;
  follows: boolean;
  signal: AbortSignal | undefined;
  rules: JsonOptions;
}

/** The state of one loop over a stream. */
export class Reader<Payload> {
  readonly #backend: Backend;
  readonly #log: Log;
  readonly #settings: Settings;
  /** The messages of the current page that are not done. */
  #messages: Page<Payload>["messages"] = [];
  /** The offset after the current page. It is undefined until the server has resolved the start. */
  #next: number | undefined;
  /** The offset at which a reader that does not follow ends. */
  #end: number | undefined;
  /** The position that the server has for the consumer, and when it was stored. */
  #stored: number | undefined;
  #storedAt = 0;
  /**
   * The incarnation of the first page, which makes the server refuse our offsets in a stream that was created again.
   */
  #incarnation: number | undefined;
  #hasPage = false;

  constructor(backend: Backend, log: Log, settings: Settings) {
    this.#backend = backend;
    this.#log = log;
    this.#settings = settings;
  }

  async *read(): AsyncGenerator<StreamMessage<Payload>, void, undefined> {
    const { stream, signal, rules } = this.#settings;
    let hasEnded = false;
    try {
      while (this.#end === undefined || this.#position !== this.#end) {
        signal?.throwIfAborted();
        const [message] = this.#messages;
        if (message === undefined || this.#msUntilStore <= 0) {
          await this.#step();
        } else {
          const payload = received(
            `the message at offset ${message.offset} of the stream ${stream}: payload`,
            message.payload,
            rules,
          ) as Payload;
          yield { ...message, payload, time: new Date(message.time) };
          this.#messages.shift();
        }
      }
      hasEnded = true;
    } finally {
      await this.#store(undefined).catch((error) => {
        // After an early end, throwing would hide its reason.
        if (hasEnded) throw error;
        this.#log(
          "warn",
          `the position in the stream ${stream} was not stored, so messages may repeat: ${messageOf(error)}`,
        );
      });
    }
  }

  /** The offset before which all messages are done. */
  get #position(): number | undefined {
    return this.#messages[0]?.offset ?? this.#next;
  }

  get #hasProgress(): boolean {
    return this.#stored !== undefined && this.#stored !== this.#position;
  }

  get #msUntilStore(): number {
    return this.#hasProgress ? this.#storedAt + STORE_INTERVAL_MS - performance.now() : WAIT_MS;
  }

  /** Sends the request that is due. A following reader retries it without a deadline. */
  #step(): Promise<void> {
    const { stream, consumer, from, follows, signal } = this.#settings;
    const send = async (): Promise<void> => {
      if (consumer !== undefined && this.#stored === undefined)
        this.#next = await this.#put({ offset: from, if_new: true }, signal);
      else if (this.#msUntilStore <= 0) await this.#store(signal);
      else await this.#readPage();
    };
    const when = (error: unknown, failures: number): boolean => {
      if (!follows || !(isTransient(error) || (this.#hasPage && isForeign(error)))) return false;
      if (failures === 1)
        this.#log("warn", `the stream ${stream} cannot be read, and the reader keeps trying: ${messageOf(error)}`);
      return true;
    };
    return retry(send, { when, signal });
  }

  async #readPage(): Promise<void> {
    const { stream, consumer, from, topics, filter, follows, signal } = this.#settings;
    // The first page turns the start into an offset. Repeating a long wait at `next` would skip messages.
    const waitMs = follows && this.#next !== undefined ? Math.max(0, Math.ceil(this.#msUntilStore)) : 0;
    const query = new URLSearchParams({
      from: this.#hasPage ? String(this.#next) : from,
      filter,
      limit: String(PAGE_MESSAGES),
      wait_ms: String(waitMs),
      skip_deleted: String(consumer !== undefined),
    });
    // The server looks up the position, because the stream may have been created again since it was returned.
    if (!this.#hasPage && consumer !== undefined) query.set("consumer", consumer.name);
    if (this.#incarnation !== undefined) query.set("incarnation", String(this.#incarnation));
    for (const topic of topics) query.append("topic", topic);
    const path = `/streams/${segment(stream)}/messages?${query}`;
    const page = await this.#backend.callStreams<Page<Payload>>({ method: "GET", path, waitMs, signal });
    if (!this.#hasPage) this.#incarnation = page.incarnation;
    this.#hasPage = true;
    if (page.missed > 0)
      this.#log("warn", `the stream ${stream} deleted ${page.missed} messages before they were read`);
    if (!follows) this.#end ??= page.end;
    const next = Math.min(page.next, this.#end ?? Infinity);
    this.#messages = page.messages.filter(({ offset }) => offset < next);
    this.#next = next;
  }

  async #store(signal: AbortSignal | undefined): Promise<void> {
    if (this.#hasProgress) await this.#put({ offset: this.#position, incarnation: this.#incarnation }, signal);
  }

  /** Sends a position of the consumer, and returns the one that the server has stored. */
  async #put(body: object, signal: AbortSignal | undefined): Promise<number> {
    const request = {
      method: "PUT",
      path: this.#settings.consumer?.path as string,
      body: JSON.stringify(body),
      expects: "offset",
      signal,
    };
    this.#stored = (await this.#backend.callStreams<{ offset: number }>(request)).offset;
    this.#storedAt = performance.now();
    return this.#stored;
  }
}
