/**
 * Windlass over HTTP: enqueue jobs, publish messages and run handlers. One file without dependencies; runs as it is under Node 22.6 or later
 * (`--experimental-strip-types` before 23.6), Deno and Bun, and under Node 18 or later through any TypeScript compiler.
 *
 *     const client = new Client("http://127.0.0.1:7420");
 *     await client.enqueue("send_email", { to: "ada@example.org" }, { queue: "mail" });
 *
 *     const worker = new Worker("http://127.0.0.1:7420", { queues: ["mail"], concurrency: 4 });
 *     worker.handle("send_email", async (payload, job) => {
 *       await job.progress(50, "connected");
 *       return { sentTo: payload.to };          // the result; an exception is a failed attempt and is retried
 *     });
 *     await worker.run();                       // until SIGTERM, SIGINT or worker.stop()
 *
 * How the worker behaves:
 *
 * - The outcome of a job is reported even if the server is unreachable for a while. If the result cannot be stored
 *   (over 1 MiB, or not JSON), the job still succeeds, with a note that explains why it has no result. A job of a
 *   workflow is dead instead, because the next job needs its result.
 * - A handler may compute for any length of time. While it blocks the event loop, a helper thread sends the heartbeats.
 *   If `node:worker_threads` is not available, set `leaseMs: 600_000` to allow ten minutes without a heartbeat.
 * - After a signal or `stop()`, running jobs have `stopTimeoutMs` to finish; keep it below your supervisor's kill
 *   timeout. Unfinished jobs then return to the queue without using an attempt. One that has only one attempt and no
 *   `redeliver` is dead instead. A second signal has the effect that it would have without a worker. So does the first,
 *   if the process is still alive 5 s after the worker has stopped. `signals: false` installs no signal handlers.
 * - The worker gets only the kinds for which it has a handler.
 *
 * Copy this file into your project and change it as you like. It only uses TypeScript syntax that type stripping
 * supports.
 */

const VERSION = "windlass-typescript/2";
/** Maximum number of leases that the server accepts in one heartbeat. */
const HEARTBEAT_LEASES_MAX = 1_000;
/**
 * Maximum delay between two tries to report an outcome. A restarted server waits only one lease for its workers.
 */
const REPORT_PAUSE_MS_MAX = 1_000;
/** How long a stopped worker waits for reports in flight. */
const REPORT_GRACE_MS = 5_000;
/** Delay before a job without a handler is delivered again. */
const NO_HANDLER_WAIT_MS = 5_000;
/** The note of a job that has succeeded with a result that cannot be stored begins with this text. */
const NOT_KEPT = "the result was not kept";
const RESULT_BYTES_MAX = 1024 * 1024;
const INEXACT = "an integer beyond 2^53, which JavaScript would round; send it as a string";
/** Signals within this interval count as one, because tools that forward a signal can cause it to arrive twice. */
const ECHO_MS = 500;
/**
 * How long the process may stay alive after a signal has stopped the worker, for example because a handler never
 * returns.
 */
const AFTERLIFE_MS = 5_000;

/** Maximum length of an idempotency key in a header. */
const KEY_BYTES_MAX = 255;

/** The wait between attempts: an object, or a text such as `"fixed:5s"`, `"exp:1s:2:1h~20"` or `"list:1s,5s,1m"`. */
export type Backoff =
  | string
  | { policy: "fixed"; delay_ms: number; jitter_percent?: number }
  | { policy: "exponential"; base_ms: number; factor_tenths?: number; max_ms?: number; jitter_percent?: number }
  | { policy: "list"; delays_ms: number[]; jitter_percent?: number };

/** Options of a message. */
export interface PublishOptions {
  /** Prevents duplicates, as for a job. */
  key?: string;
  exchange?: string;
  /** Makes it an error if the message is routed to no queue. */
  must_route?: boolean;
  /** Defaults to the topic. */
  kind?: string;
  priority?: number;
  tags?: string[];
  headers?: Record<string, string>;
}

/** Options of a job, as in the API. */
export interface JobOptions {
  queue?: string;
  id?: string;
  /** The job's group, such as a customer. The groups of a queue take turns. */
  group?: string;
  /** Only workers with all of these labels get it. */
  needs?: string[];
  priority?: number;
  delay_ms?: number;
  run_at?: number | string;
  expires_in_ms?: number;
  timeout_ms?: number;
  max_attempts?: number;
  /** `object` admits a variable whose `policy` was inferred as `string`. */
  backoff?: Backoff | object;
  retention_ms?: number;
  tags?: string[];
  headers?: Record<string, string>;
  /** At most one job with the same key: `{ by: ["customer.id"], until: "start" }`. */
  unique?: {
    key?: string;
    by?: string[];
    per?: "kind" | "queue";
    until?: "start" | "end" | "success" | "time";
    for_ms?: number;
    on_conflict?: "skip" | "refuse" | "replace" | "reschedule" | "debounce";
  };
}

/** An error response. `code` is stable across versions. `status` is 0 if the server did not respond. */
export class WindlassError extends Error {
  status: number;
  code: string;
  retryAfterMs: number | undefined;

  constructor(status: number, code: string, detail: string, retryAfterMs?: number) {
    super(`${code}: ${detail}`);
    this.status = status;
    this.code = code;
    this.retryAfterMs = retryAfterMs;
  }

  /** Whether the same request may succeed later. Cloudflare reports outages as 520 to 524. */
  get isPassing(): boolean {
    return [0, 408, 429, 502, 503, 504, 520, 521, 522, 523, 524].includes(this.status);
  }

  /** Whether the lease has ended, so that another worker may have the job and this attempt's outcome is ignored. */
  get isStale(): boolean {
    return this.code === "stale_lease";
  }
}

/** The job has succeeded, but its result could not be stored or is no longer kept. */
export class ResultLost extends WindlassError {}

/** Thrown by a handler to fail the job permanently, without further attempts. */
export class Dead extends Error {}

/** Thrown by a handler to run the job again later, without using an attempt. */
export class Snooze extends Error {
  delayMs: number;

  constructor(delayMs: number) {
    super(`for ${delayMs} ms`);
    this.delayMs = delayMs;
  }
}

/** Like `Snooze`, but also pauses the job's whole group. Use it when a service rate-limits a customer. */
export class Throttle extends Snooze {}

interface RequestOptions {
  headers?: Record<string, string>;
  timeoutMs?: number;
  patienceMs?: number;
  signal?: AbortSignal;
}

const sleep = (ms: number): Promise<void> => new Promise((done) => setTimeout(done, ms));

/** Waits for a promise with a timeout. The timer is cleared afterwards, because it would keep the process alive. */
async function within(promise: Promise<unknown>, ms: number): Promise<void> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  await Promise.race([promise, new Promise((over) => (timer = setTimeout(over, ms)))]);
  clearTimeout(timer);
}

/** Converts any thrown value to valid Unicode text, with lone surrogates replaced. */
function textOf(thrown: unknown): string {
  let text: string;
  try {
    text = String(thrown instanceof Error ? (thrown.stack ?? thrown.message) : thrown);
  } catch {
    text = `a thrown ${typeof thrown} that cannot be shown`;
  }
  return text.slice(0, 8_000).replace(/[\ud800-\udbff](?![\udc00-\udfff])|(?<![\ud800-\udbff])[\udc00-\udfff]/g, "\ufffd");
}

const names = (value: string | string[]): string[] => (typeof value === "string" ? [value] : value);

/** A query string with its `?`. A list repeats its name, and `undefined` is left out. */
function queryOf(values: Record<string, unknown>): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(values)) {
    if (value !== undefined) [value].flat().forEach((one) => query.append(name, String(one)));
  }
  return String(query) && `?${query}`;
}

/**
 * Returns the value as JSON, or throws if that would change it. A result comes from finished work, so it may have dates
 * and instances of classes.
 */
function checkJson(whole: unknown, subject: "payload" | "result"): string {
  return JSON.stringify(whole, function (this: any, key: string, value: unknown) {
    const original = subject === "payload" ? this[key] : value;
    let problem: string | undefined;
    if (typeof original === "number") {
      // From 1e21, a number is written with an exponent, so no reader takes it for an exact integer.
      if (Math.abs(original) > Number.MAX_SAFE_INTEGER && Math.abs(original) < 1e21) problem = INEXACT;
      if (!Number.isFinite(original)) problem = "NaN or an infinite number, which JSON lacks";
    } else if (typeof original === "function" || typeof original === "symbol") {
      problem = `a ${typeof original}, which JSON lacks`;
    } else if (original === undefined && Array.isArray(this)) {
      problem = "undefined in an array; use null";
    } else if (typeof original === "object" && original !== null && !Array.isArray(original)) {
      if (tagOf(original) !== "Object" || (subject === "payload" && (!isPlain(original) || original !== value))) {
        problem = `a ${original.constructor?.name}, which would not arrive as one; convert it to plain JSON`;
      }
    }
    if (problem) throw new TypeError(`the ${subject} has ${problem}`);
    return value;
  });
}

const tagOf = (value: unknown): string => Object.prototype.toString.call(value).slice(8, -1);
const isPlain = (value: unknown): value is object =>
  tagOf(value) === "Object" && Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype) === null;

/** Whether the value or anything in its containers passes the test. */
function some(value: unknown, test: (part: any) => boolean): boolean {
  const parts = new Set([value]);
  for (const part of parts) {
    if (test(part)) return true;
    if (Array.isArray(part) || part instanceof Map || part instanceof Set) part.forEach((inner: unknown) => parts.add(inner));
    else if (isPlain(part)) Object.values(part).forEach((inner) => parts.add(inner));
  }
  return false;
}

const isUnfinished = (part: any): boolean => typeof part?.then === "function" || /Generator$|Iterator Helper$/.test(tagOf(part));
const isInexact = (part: unknown): boolean => part === Infinity;

/** Parses a response. An integer that would be rounded becomes `Infinity`, so that `isInexact` can find it. */
function parse(text: string): any {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const mark = (token: string): string => (/^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? "1e999" : token);
  return JSON.parse(text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, mark));
}

/** Throws unless the response confirms this job or message. After a redirect, it may be that of a GET. */
function confirmed(taken: any): any {
  if (typeof taken?.id !== "string") throw new WindlassError(502, "http", "the response has no id; check whether the URL redirects");
  if (taken.other_kind || taken.other_payload) throw new WindlassError(422, "idempotency_key_reused", `the id ${taken.id} belongs to another job`);
  return taken;
}

/** Sends a key that does not fit into a header as its hash, in the same way as the Python client. */
async function keyHeader(key: string | undefined): Promise<Record<string, string>> {
  if (key === "") throw new TypeError("the key is empty; omit it for a job without one");
  let text = String(key ?? crypto.randomUUID());
  if (/[^\t -~]|^\s+$/.test(text) || text.trim().length > KEY_BYTES_MAX) {
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text)));
    text = "sha256:" + Array.from(hash, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }
  return { "Idempotency-Key": text };
}

/** Makes a lost or rounded `result` or `payload` throw. The rest stays readable, since many callers need just the state. */
function guardResult(job: any): any {
  const refuse = (member: string, error: Error): void => {
    const get = (): never => {
      throw error;
    };
    Object.defineProperty(job, member, { get, enumerable: false });
  };
  for (const member of ["payload", "result"]) {
    if (some(job[member], isInexact)) refuse(member, new TypeError(`the ${member} of job ${job.id} has ${INEXACT}`));
  }
  // A job has no kind once the server keeps only its final state. A reason says why no result was stored.
  const isUnstored = job.reason && !job.reason.startsWith("unread signals");
  if (job.state === "succeeded" && (!job.kind || isUnstored)) {
    const cause = job.kind ? job.reason : "its result is gone; enqueue with retention_ms to keep it longer";
    refuse("result", new ResultLost(410, "result_lost", `job ${job.id} succeeded, but ${cause}`));
  }
  return job;
}

function topicMatches(pattern: string, topic: string): boolean {
  const words = topic ? topic.split(".") : [];
  // At index n: whether the pattern so far matches the first n words.
  let matched = [true, ...words.map(() => false)];
  for (const part of pattern.split(".")) {
    const [before, first] = [matched, matched.indexOf(true)];
    if (first < 0) return false;
    matched = before.map((_, n) => (part === "#" ? n >= first : n > 0 && before[n - 1] && (part === "*" || part === words[n - 1])));
  }
  return matched[words.length];
}

/** Makes requests. `patienceMs` is how long a request is retried while the server is busy or unreachable. */
export class Client {
  #base: string;
  #headers: Record<string, string>;
  #patienceMs: number;

  /** The URL and headers for heartbeats, for use by the helper thread. */
  get heartbeats(): { url: string; headers: Record<string, string> } {
    return { url: this.#base + "/heartbeat", headers: this.#headers };
  }

  constructor(url = "http://127.0.0.1:7420", options: { patienceMs?: number; headers?: Record<string, string> } = {}) {
    this.#base = new URL(url).href.replace(/\/$/, "") + "/api/v1";
    this.#headers = { "Content-Type": "application/json", "User-Agent": VERSION, ...options.headers };
    for (const [name, value] of Object.entries(this.#headers)) {
      // `fetch` removes white space at the ends, such as the line end of a token file.
      const bad = /[^\t\x20-\xff]/u.exec(String(value).replace(/^[\r\n]+|[\r\n]+$/g, ""));
      if (bad) throw new TypeError(`the header ${name} contains ${JSON.stringify(bad[0])}, which HTTP does not allow`);
    }
    this.#patienceMs = options.patienceMs ?? 30_000;
  }

  /**
   * Enqueues a job and returns its id once it is stored durably. The same `key` (any text) in the same queue creates no second job.
   * Without one, a random key makes the retries of this call safe. A payload that would not arrive equal, such as a
   * Map, a Date, NaN or an integer beyond 2^53, throws a TypeError immediately.
   */
  async enqueue(kind: string, payload: unknown = null, options: JobOptions & { key?: string } = {}): Promise<string> {
    checkJson(payload, "payload");
    const { key, ...rest } = options;
    if (rest.id && key !== undefined) throw new TypeError("give id or key, not both");
    const headers = rest.id ? {} : await keyHeader(key);
    return confirmed(await this.request("POST", "/jobs", { kind, payload, ...rest }, { headers })).id;
  }

  /** Publishes a message to all queues that have subscribed to its topic. Returns its id and the number of queues. */
  async publish(topic: string, payload: unknown = null, options: PublishOptions = {}): Promise<{ id: string; queues: number }> {
    checkJson(payload, "payload");
    const { key, tags, headers = {}, ...rest } = options;
    const query = queryOf({ ...rest, tag: tags, header: Object.entries(headers).map((pair) => pair.join("=")) });
    const path = `/publish/${encodeURIComponent(topic)}${query}`;
    return confirmed(await this.request("POST", path, payload, { headers: await keyHeader(key) }));
  }

  /**
   * Replaces the topics and the filter of a queue. In a topic, `*` matches one word and `#` any number of words. With `expires_ms` the
   * queue is deleted unless this call is repeated within that time.
   */
  async subscribe(queue: string, topics: string | string[], options: { filter?: string; expires_ms?: number } = {}): Promise<void> {
    await this.request("PUT", `/subscriptions/${encodeURIComponent(queue)}`, { topics: names(topics), ...options });
  }

  /**
   * The job with its history. Name the `queue` if several have this id, as with a published message. Reading `result` throws
   * `ResultLost` if the server does not have it.
   */
  async job(id: string, options: { queue?: string } = {}): Promise<any> {
    return guardResult(await this.request("GET", `/jobs/${encodeURIComponent(id)}${queryOf({ queue: options.queue })}`));
  }

  /** All jobs that satisfy a filter such as `state:dead error:"timed out" args.user.id:123`, page by page. */
  async *jobs(filter = "", limit = 100): AsyncGenerator<any> {
    let cursor: string | null = null;
    do {
      const query = new URLSearchParams({ filter, limit: String(limit), ...(cursor ? { cursor } : {}) });
      const page: any = await this.request("GET", `/jobs?${query}`);
      yield* page.jobs.map(guardResult);
      cursor = page.next;
    } while (cursor);
  }

  /**
   * Waits until a job has ended, and returns it like `job`. After `timeoutMs`, throws an error with the code `timeout`.
   */
  async wait(id: string, timeoutMs = 60_000, options: { queue?: string } = {}): Promise<any> {
    const end = Date.now() + timeoutMs;
    for (;;) {
      const left = Math.max(0, Math.min(30_000, end - Date.now()));
      const path = `/jobs/${encodeURIComponent(id)}/wait${queryOf({ timeout_ms: Math.ceil(left), queue: options.queue })}`;
      try {
        return guardResult(await this.request("GET", path, undefined, { timeoutMs: Math.ceil(left) + 10_000 }));
      } catch (error) {
        if (error instanceof WindlassError && error.code === "result_gone") return this.job(id, options);
        if (!(error instanceof WindlassError) || error.status !== 504 || Date.now() >= end) throw error;
      }
    }
  }

  /** Sends a request. Transient errors are retried with backoff for up to `patienceMs`. */
  async request(method: string, path: string, body?: unknown, options: RequestOptions = {}): Promise<any> {
    const text = body === undefined ? undefined : JSON.stringify(body);
    const end = Date.now() + (options.patienceMs ?? this.#patienceMs);
    for (let pause = 100; ; pause = Math.min(pause * 2, 5_000)) {
      try {
        return await this.#once(method, path, text, options);
      } catch (error) {
        if (!(error instanceof WindlassError) || !error.isPassing) throw error;
        // A timed-out wait is a final response. Retrying it here would exceed the caller's timeout.
        if (error.code === "timeout" && path.includes("/wait?")) throw error;
        const wait = error.retryAfterMs ?? pause * (0.5 + Math.random());
        if (Date.now() + wait > end || options.signal?.aborted) throw error;
        await sleep(wait);
      }
    }
  }

  async #once(method: string, path: string, body: string | undefined, options: RequestOptions): Promise<any> {
    const timeout = AbortSignal.timeout(options.timeoutMs ?? 30_000);
    const stop = new AbortController();
    const abort = (): void => stop.abort();
    timeout.addEventListener("abort", abort);
    options.signal?.addEventListener("abort", abort);
    let answer: Response;
    let text: string;
    try {
      answer = await fetch(this.#base + path, {
        method,
        headers: { ...this.#headers, ...options.headers },
        body,
        signal: stop.signal,
      });
      text = await answer.text();
    } catch (error) {
      throw new WindlassError(0, "unreachable", String((error as Error).cause ?? error));
    } finally {
      options.signal?.removeEventListener("abort", abort);
    }
    let said: any;
    try {
      said = text ? parse(text) : undefined;
    } catch {
      if (answer.ok) throw new WindlassError(502, "http", "the response is not JSON, so it is not from the server");
    }
    if (answer.ok) return said;
    const after = Number(answer.headers.get("Retry-After"));
    const detail = said?.detail ?? `status ${answer.status}`;
    throw new WindlassError(answer.status, said?.code ?? "http", detail, after > 0 ? after * 1_000 : undefined);
  }
}

/** A running job, as passed to a handler. */
export class Job {
  id: string;
  queue: string;
  kind: string;
  payload: any;
  attempt: number;
  maxAttempts: number;
  tags: string[];
  headers: Record<string, string>;
  /**
   * The fencing token, which increases with every delivery. An external system that stores the largest token can reject
   * writes from an older attempt.
   */
  token: { epoch: number; delivery: number };
  lease: string;
  /** Whether this worker has lost the job's lease. */
  lost = false;
  /** Whether the handler has ended. */
  ended = false;
  #client: Client;
  #stop = new AbortController();

  constructor(client: Client, given: any) {
    this.#client = client;
    this.id = given.id;
    this.queue = given.queue;
    this.kind = given.kind;
    this.payload = given.payload;
    this.attempt = given.attempt;
    this.maxAttempts = given.max_attempts;
    this.tags = given.tags;
    this.headers = given.headers;
    this.token = given.token;
    this.lease = given.lease;
  }

  /** Aborted when the handler should stop: the job was cancelled, timed out, lost its lease or was released. */
  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  /** Reports progress, if the server is reachable. Throws only if the lease was lost. */
  async progress(percent: number, message = ""): Promise<void> {
    const body = { percent: Math.min(100, Math.max(0, Math.trunc(percent) || 0)), message: textOf(message).slice(0, 500) };
    try {
      this.heard((await this.say("progress", body, { timeoutMs: 5_000, patienceMs: 0 })).state);
    } catch (error) {
      // Other errors must not fail the attempt.
      if (!(error instanceof WindlassError && error.isStale)) return;
      this.heard("lost");
      throw error;
    }
  }

  /** Applies the lease state that the server returned. */
  heard(state: string): void {
    if (state === "held") return;
    this.lost ||= state === "lost";
    this.#stop.abort();
  }

  /** Sends a request about this job with its lease. */
  say(verb: string, body: object, options: RequestOptions = {}): Promise<any> {
    return this.#client.request("POST", `/jobs/${this.id}/${verb}`, { lease: this.lease, ...body }, options);
  }
}

export type Handler = (payload: any, job: Job) => unknown;

/** A report about an attempt: the action in the API path, and the request body. */
type Word = [string, Record<string, unknown>];

/**
 * Sends heartbeats while the worker's event loop is blocked. It is JavaScript source in a string, so that it can run in
 * a separate thread however this file was compiled.
 */
const DEPUTY = `import("node:worker_threads").then(({ parentPort, workerData: { url, headers } }) => {
  let [heardAt, interval, leases] = [Date.now(), 1000, []];
  parentPort.on("message", (told) => ([heardAt, interval, leases] = [Date.now(), ...told]));
  const beat = async () => {
    if (leases.length > 0 && Date.now() - heardAt >= 2 * interval) {
      const request = { method: "POST", headers, body: JSON.stringify({ leases }), signal: AbortSignal.timeout(5000) };
      await fetch(url, request).then((answer) => answer.text()).catch(() => {});
    }
    setTimeout(beat, interval);
  };
  beat();
});`;

interface Deputy {
  on(event: string, listener: () => void): void;
  unref(): void;
  postMessage(told: [number, object[]]): void;
  terminate(): Promise<unknown>;
}

async function startDeputy(client: Client): Promise<Deputy | undefined> {
  try {
    // This import is written so that the compiler does not need Node's type definitions.
    const module: string = "node:worker_threads";
    const threads = await import(module);
    const deputy: Deputy = new threads.Worker(DEPUTY, { eval: true, workerData: client.heartbeats });
    // If the helper thread fails, the event loop still sends heartbeats.
    deputy.on("error", () => {});
    deputy.unref();
    return deputy;
  } catch {
    return undefined;
  }
}

/** Fetches jobs, runs them, and keeps their leases alive while they run. */
export class Worker {
  client: Client;
  #queues: string[];
  #concurrency: number;
  #name: string;
  #stopTimeoutMs: number;
  #leaseMs: number | undefined;
  /** The worker only gets jobs whose required labels are all in this list. */
  #labels: string[];
  #signals: boolean;
  #id = crypto.randomUUID();
  #handlers = new Map<string, Handler>();
  /** Keyed by lease, because a job may be delivered again while an earlier attempt is still running. */
  #running = new Map<string, Job>();
  #stop = new AbortController();
  #stopped = new Promise<void>((stopped) => this.#stop.signal.addEventListener("abort", () => stopped()));
  /** Workers of this process that a signal would stop. */
  static #listening = 0;
  #hasGivenBack = false;
  #isServerAway = false;
  #heartbeatMs = 1_000;
  #deputy: Deputy | undefined;

  constructor(
    url = "http://127.0.0.1:7420",
    options: {
      queues?: string | string[];
      concurrency?: number;
      name?: string;
      headers?: Record<string, string>;
      stopTimeoutMs?: number;
      leaseMs?: number;
      labels?: string | string[];
      signals?: boolean;
    } = {},
  ) {
    this.client = new Client(url, { headers: options.headers });
    this.#queues = names(options.queues ?? "default");
    this.#concurrency = options.concurrency ?? 4;
    this.#name = options.name ?? "typescript";
    this.#stopTimeoutMs = options.stopTimeoutMs ?? 25_000;
    this.#leaseMs = options.leaseMs;
    this.#labels = names(options.labels ?? []);
    this.#signals = options.signals ?? true;
  }

  /** Registers a handler. `kind` may be a topic pattern such as `orders.*.created`: an exact name takes precedence, then the longest. */
  handle(kind: string, handler: Handler): this {
    this.#handlers.set(kind, handler);
    return this;
  }

  /** Stops fetching jobs. `run` resolves once all running jobs have finished or were released. */
  stop(): void {
    this.#stop.abort();
  }

  /** Runs jobs until `stop` is called or the process receives SIGTERM or SIGINT. */
  async run(): Promise<void> {
    const leaveSignals = this.#signals ? this.#heedSignals() : () => {};
    const kinds = [...this.#handlers.keys()].sort().join(", ") || "none";
    console.error(`windlass: worker ${this.#name} started; queues: ${this.#queues.join(", ")}; handlers: ${kinds}`);
    this.#deputy = await startDeputy(this.client);
    const runs = new Set<Promise<void>>();
    let beating = setTimeout(() => {}, 0);
    const beat = (): void => {
      void this.#beat();
      beating = setTimeout(beat, this.#heartbeatMs);
    };
    beat();
    try {
      while (!this.#stop.signal.aborted) {
        if (runs.size >= this.#concurrency) {
          await Promise.race([...runs, this.#stopped]);
          continue;
        }
        const jobs = (await this.#fetch(this.#concurrency - runs.size)).map((given) => new Job(this.client, given));
        if (this.#stop.signal.aborted) {
          // The worker was stopped during the fetch.
          await Promise.all(jobs.map((job) => this.#abandon(job, ["release", {}])));
          break;
        }
        for (const job of jobs) {
          this.#running.set(job.lease, job);
          const run = this.#run(job).finally(() => runs.delete(run));
          runs.add(run);
        }
      }
    } finally {
      await within(Promise.all(runs), this.#stopTimeoutMs);
      await this.#giveBack();
      const isReporting = (): boolean => [...this.#running.values()].some((job) => !job.lost);
      for (let waited = 0; isReporting() && waited < REPORT_GRACE_MS; waited += 50) await sleep(50);
      clearTimeout(beating);
      await this.#deputy?.terminate();
      // The server has already removed the worker, or will when its heartbeats stop.
      await this.client.request("DELETE", `/workers/${this.#id}`, undefined, { patienceMs: 0 }).catch(() => {});
      leaveSignals();
    }
  }

  /**
   * Installs signal handlers that stop the worker, and returns a function that removes them. A process that also does
   * other work exits at the next signal.
   */
  #heedSignals(): () => void {
    const process = (globalThis as any).process;
    if (typeof process?.on !== "function") return () => {};
    const signals = ["SIGTERM", "SIGINT"];
    let heard: string | undefined;
    const leave = (): void => signals.forEach((name) => process.off(name, stop));
    const stop = (name: string): void => {
      if (heard !== undefined) return;
      heard = name;
      this.stop();
      // From then on, a signal has the effect that it had before this worker started.
      (setTimeout(leave, ECHO_MS) as any).unref?.();
    };
    signals.forEach((name) => process.on(name, stop));
    Worker.#listening += 1;
    return () => {
      leave();
      Worker.#listening -= 1;
      const end = (): void => {
        if (Worker.#listening === 0 && process.listenerCount(heard) === 0) process.kill(process.pid, heard);
      };
      if (heard !== undefined && this.#hasGivenBack) (setTimeout(end, AFTERLIFE_MS) as any).unref?.();
    };
  }

  /** Returns running jobs to the queue, unless they must not run twice. Their handlers' outcomes are ignored. */
  async #giveBack(): Promise<void> {
    const jobs = [...this.#running.values()].filter((job) => !job.ended);
    this.#hasGivenBack = jobs.length > 0;
    const error = "the worker stopped before the job finished, and the job has only one attempt";
    const giveBack = (job: Job): Promise<void> => {
      const mayRepeat = job.maxAttempts > 1 || "windlass-redeliver" in job.headers;
      const fate = mayRepeat ? `has not ended within ${this.#stopTimeoutMs} ms and returns to the queue` : `is dead: ${error}`;
      console.error(`windlass: job ${job.id} ${fate}`);
      return this.#abandon(job, mayRepeat ? ["release", {}] : ["fail", { error, outcome: "dead" }]);
    };
    await Promise.all(jobs.map(giveBack));
  }

  async #abandon(job: Job, word: Word): Promise<void> {
    job.heard("lost");
    // If the request fails, the server ends the attempt when its lease expires.
    await job.say(...word, { timeoutMs: 5_000, patienceMs: 0 }).catch(() => {});
  }

  async #fetch(count: number): Promise<any[]> {
    const body = {
      queues: this.#queues,
      count: Math.min(count, 100),
      wait_ms: 2_000,
      lease_ms: this.#leaseMs,
      worker: this.#id,
      name: this.#name,
      client: VERSION,
      kinds: [...this.#handlers.keys()].sort(),
      labels: this.#labels,
    };
    try {
      // A stop does not abort this request, because a response in flight may contain jobs.
      const fetched = await this.client.request("POST", "/fetch", body, { patienceMs: 0 });
      this.#heartbeatMs = fetched.heartbeat_ms;
      if (this.#isServerAway) console.error("windlass: the server responds again");
      this.#isServerAway = false;
      return fetched.jobs;
    } catch (error) {
      if (!(error instanceof WindlassError) || !error.isPassing) throw error;
      const address = new URL(this.client.heartbeats.url).host;
      if (!this.#isServerAway) console.error(`windlass: cannot fetch jobs from ${address} (${error.message}); retrying`);
      this.#isServerAway = true;
      await sleep(error.retryAfterMs ?? 500);
      return [];
    }
  }

  async #run(job: Job): Promise<void> {
    this.#briefDeputy();
    const words = await this.#attempt(job);
    job.ended = true;
    await this.#report(job, words);
    this.#running.delete(job.lease);
  }

  #handlerFor(kind: string): Handler | undefined {
    if (this.#handlers.has(kind)) return this.#handlers.get(kind);
    const bytes = (text: string): number => new TextEncoder().encode(text).length;
    const matching = [...this.#handlers.keys()].filter((pattern) => topicMatches(pattern, kind));
    const longest = matching.sort().sort((a, b) => bytes(a) - bytes(b)).pop();
    return longest === undefined ? undefined : this.#handlers.get(longest);
  }

  /** Runs the handler. Returns the report to send, followed by fallbacks in case the server rejects it. */
  async #attempt(job: Job): Promise<Word[]> {
    const handler = this.#handlerFor(job.kind);
    if (!handler) {
      console.error(`windlass: no handler for the kind ${job.kind}; job ${job.id} waits for a worker that has one`);
      return [["snooze", { delay_ms: NO_HANDLER_WAIT_MS }], ["release", {}]];
    }
    let result: unknown;
    try {
      if (some(job.payload, isInexact)) throw new TypeError(`the payload has ${INEXACT}`);
      result = (await handler(job.payload, job)) ?? null;
      if (result instanceof Error || tagOf(result) === "Error") throw result;
      if (some(result, isUnfinished)) throw new TypeError("the handler has returned a promise or generator whose work may not have ended; await it");
    } catch (error) {
      if (error instanceof Snooze) {
        return [["snooze", { delay_ms: error.delayMs, throttle: error instanceof Throttle }], ["release", {}]];
      }
      if (error instanceof Dead) {
        console.error(`windlass: job ${job.id} (${job.kind}) failed and will not be retried: ${textOf(error.message)}`);
        return [["fail", { error: textOf(error.message), outcome: "dead" }], ["fail", { outcome: "dead" }]];
      }
      console.error(`windlass: job ${job.id} (${job.kind}) failed in attempt ${job.attempt} of ${job.maxAttempts}:\n${textOf(error)}`);
      return [["fail", { error: textOf(error) }], ["fail", {}]];
    }
    const without = (note: string): Word =>
      "windlass-workflow" in job.headers ? ["fail", { error: note, outcome: "dead" }] : ["ack", { note }];
    try {
      const size = new TextEncoder().encode(checkJson(result, "result")).length;
      if (size > RESULT_BYTES_MAX) throw new RangeError(`it has ${size} bytes, which is more than ${RESULT_BYTES_MAX}`);
    } catch (error) {
      return [without(`${NOT_KEPT}: ${textOf(error).split("\n")[0]}`), without(NOT_KEPT)];
    }
    return [["ack", { result }], without(NOT_KEPT)];
  }

  /** Reports the outcome. Retries while the server is unreachable, and tries the fallbacks if it refuses. */
  async #report(job: Job, words: Word[]): Promise<void> {
    let refusal = "";
    for (const [verb, body] of words) {
      for (const member of ["note", "error"]) if (member in body) body[member] += refusal.slice(0, 1_000);
      for (let pause = 100; !job.lost; pause = Math.min(pause * 2, REPORT_PAUSE_MS_MAX)) {
        try {
          await job.say(verb, body, { patienceMs: 0 });
          return;
        } catch (error) {
          if (error instanceof WindlassError && error.isStale) {
            console.error(`windlass: job ${job.id} timed out or lost its lease; the outcome of this attempt does not count`);
            return;
          }
          const { status, retryAfterMs } = error as WindlassError;
          refusal = `: ${textOf((error as Error).message)}`;
          if (!(error instanceof WindlassError) || (status >= 400 && status < 500 && status !== 429)) break;
          // Do not log the first failure, which may only be an idle connection that was closed.
          if (pause === 200) console.error(`windlass: the outcome of job ${job.id} cannot be reported yet${refusal}`);
          await sleep(Math.min(retryAfterMs ?? pause, REPORT_PAUSE_MS_MAX));
        }
      }
    }
    if (!job.lost) console.error(`windlass: the outcome of job ${job.id} could not be reported${refusal}`);
  }

  async #beat(): Promise<void> {
    const running = [...this.#running.values()];
    this.#briefDeputy();
    for (let at = 0; at < running.length; at += HEARTBEAT_LEASES_MAX) {
      const named = running.slice(at, at + HEARTBEAT_LEASES_MAX);
      const leases = named.map(({ id, lease }) => ({ id, lease }));
      try {
        const told = await this.client.request("POST", "/heartbeat", { leases }, { timeoutMs: 5_000, patienceMs: 0 });
        told.leases.forEach((lease: any, nth: number) => named[nth].heard(lease.state));
      } catch {
        // The next heartbeat may succeed. If none does, the server expires the leases.
      }
    }
  }

  /** Sends the current leases to the helper thread that sends heartbeats when the event loop is blocked. */
  #briefDeputy(): void {
    const leases = [...this.#running.values()].slice(0, HEARTBEAT_LEASES_MAX).map(({ id, lease }) => ({ id, lease }));
    this.#deputy?.postMessage([this.#heartbeatMs, leases]);
  }
}
