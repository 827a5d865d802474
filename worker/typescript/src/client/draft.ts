// A job or message that has not been sent yet.

import {
  andThen,
  brand,
  byteLength,
  type Eager,
  flag,
  LIVE_LOG_HEADER,
  PAYLOAD_DIGEST_HEADER,
  REDELIVER_HEADER,
  storedForm,
  toJson,
} from "../common.js";
import type { HandleType } from "./handle.js";
import { encodeOptions, type MergedOptions, withHeader } from "./options.js";
import type { Producer } from "./producer.js";
import type { WindlassOptions } from "./windlass.js";

/**
 * A request, workflow or node has this property. While it has not been sent, the value says what it is and what to
 * call.
 */
export const UNSENT: unique symbol = Symbol.for("windlass-queue.unsent");

/** The server's limit. It is checked here too, so that no larger payload reaches the outbox. */
const PAYLOAD_BYTES_MAX = 4 * 1024 * 1024;

/**
 * A job that has not been sent yet, for `enqueueMany`, `schedule`, `row`, chains and batches. {@link JobType.job}
 * returns it.
 */
export interface JobRequest<Result = unknown, Payload = unknown, Returned = unknown> {
  /** The kind of the job. */
  readonly kind: string;
  /** @hidden This and the next properties exist only as types. */
  readonly "~result"?: Result;
  /** @hidden */
  readonly "~payload"?: Payload;
  /** @hidden */
  readonly "~returned"?: Returned;
}

/**
 * A message that has not been sent yet, for `publishMany`, `schedule` and `row`. {@link Windlass.message} returns it.
 */
export interface MessageRequest {
  /** The topic of the message. */
  readonly routingKey: string;
}

/** The contents of a `JobRequest` or `MessageRequest`. A message has no queue. */
export class Draft {
  static {
    brand(this, "Draft");
  }
  readonly kind: string;
  readonly payload: unknown;
  /** The payload is encoded at once, so that later changes to the object do not affect the job. */
  readonly callerJson: string;
  /** The payload to store. In a draft from `checked`, the schema may have removed or added keys. */
  readonly json: string;
  readonly payloadBytes: number;
  readonly options: MergedOptions;
  readonly type: HandleType;
  readonly rules: WindlassOptions | undefined;
  /** The client on which the job was declared. */
  readonly origin: Producer | undefined;
  /** Whether the application has passed it to a method that takes requests. */
  isUsed = false;

  constructor(
    kind: string,
    payload: unknown,
    options: MergedOptions,
    type: HandleType = { kinds: [kind] },
    rules?: WindlassOptions,
    origin?: Producer,
  ) {
    this.origin = origin;
    this.type = type;
    this.rules = rules;
    this.kind = kind;
    this.payload = payload;
    this.json = this.callerJson = toJson(`${kind}: payload`, payload, rules);
    this.payloadBytes = byteLength(this.json);
    this.options = options;
    if (this.payloadBytes > PAYLOAD_BYTES_MAX) {
      throw new TypeError(
        `${kind}: the payload has ${this.payloadBytes} bytes, but the limit is 4 MiB; store the data elsewhere`,
      );
    }
  }

  /** Validates the payload, and returns the draft to send. Each call gets its own defaults from the schema. */
  checked({ fixesDefaults = true } = {}): Eager<Draft> {
    const { type, callerJson, kind, rules } = this;
    if (!type.payloadSchema) return this;
    const stored = storedForm(type.payloadSchema, callerJson, { kind, part: "payload", rules, fixesDefaults });
    return andThen(stored, (json: string) => this.withJson(json));
  }

  withJson(json: string): Draft {
    return json === this.json ? this : Object.assign(Object.create(Draft.prototype), this, { json });
  }

  /** Converts `group: null` to the server's form. Other jobs refuse it, because it may be a missing value there. */
  asChild(): Draft {
    if (this.options.group !== null) return this;
    return Object.assign(Object.create(Draft.prototype), this, { options: { ...this.options, group: "" } });
  }

  /** Checks the final options, after a hook or a schedule has changed them, and returns the keys of the HTTP API. */
  fieldsWith(options: MergedOptions): Record<string, unknown> {
    const fields = encodeOptions(options);
    fields.kind = this.kind;
    if (options.redeliver !== undefined && options.redeliver !== null) {
      fields.redeliver = flag("redeliver", options.redeliver);
    }
    // Only the option decides, so that a handler does not pass the header on with the others of its job.
    const keepsExpiry = flag("keepExpiry", options.keepExpiry ?? false);
    const hasLiveLog = flag("liveLog", options.liveLog ?? false);
    if (keepsExpiry || hasLiveLog || fields.headers) {
      let headers = withHeader((fields.headers ?? {}) as Record<string, string>, REDELIVER_HEADER);
      headers = withHeader(headers, LIVE_LOG_HEADER, hasLiveLog ? "1" : undefined);
      headers = withHeader(headers, PAYLOAD_DIGEST_HEADER);
      fields.headers = withHeader(headers, "windlass-keep-expiry", keepsExpiry ? "1" : undefined);
    }
    return fields;
  }

  get routingKey(): string {
    return this.kind;
  }

  /** @internal */
  get [UNSENT](): string | undefined {
    if (this.isUsed) return undefined;
    return this.options.queue === undefined
      ? "a message that was not sent; call publish(), or pass it to publishMany()"
      : "a job that was not sent; call enqueue() instead of job(), or pass it to enqueueMany()";
  }
}

/** Returns the contents of a request, and marks it as used. */
export function draftOf(request: JobRequest | MessageRequest): Draft {
  if (!(request instanceof Draft))
    throw new TypeError("expected a job as the method job(payload) of a job type returns it");
  // An assignment would throw if the application has frozen the request.
  Reflect.set(request, "isUsed", true);
  return request;
}

/** Like `draftOf`, but refuses a message. `taker` names what takes the job. */
export function jobDraftOf(request: JobRequest, taker: string): Draft {
  const draft = draftOf(request);
  if (draft.options.queue === undefined) throw new TypeError(`${taker} takes jobs; send a message with publish()`);
  return draft;
}
