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
 * What a worker promises:
 *
 * - How a run ended arrives, also when the server is away for a while. A result that cannot be kept (over 1 MiB, or no JSON) leaves
 *   the job succeeded, with a note that says why there is none.
 * - A handler may compute for as long as it likes: while it holds the event loop, a thread of the worker's own sends the heartbeats.
 *   Where there are no `node:worker_threads`, `leaseMs: 600_000` says for how long a run may be silent.
 * - At a signal or `stop()` running jobs have `stopTimeoutMs` to end; choose it shorter than your supervisor's patience. Then they are
 *   given back, run elsewhere at once, and have used no attempt. A second signal does what it does without a worker, and so does the
 *   first one, to a process that lives on for 5 s after its worker has ended. `signals: false` leaves signals alone.
 * - A job of a kind without a handler is given back, and comes again after a while, perhaps to a newer worker.
 *
 * Copy this file into your project and change it as you like. It uses no syntax that needs more than its types taken off.
 */

const VERSION = "windlass-typescript/2";
/** Leases that the server takes in one heartbeat. */
const HEARTBEAT_LEASES_MAX = 1_000;
/** Longest pause between two tries to tell how a run ended: a server that comes back waits three seconds for its workers. */
const REPORT_PAUSE_MS_MAX = 1_000;
/** How long reports on their way are waited for when the worker has stopped. */
const REPORT_GRACE_MS = 5_000;
/** Wait before a job without a handler comes again. Servers that know better do not hand it out to this worker. */
const NO_HANDLER_WAIT_MS = 5_000;
/** Tools that pass a signal on send it twice: within so long it counts once. */
const ECHO_MS = 500;
/** How long a process may live on that a signal has stopped, when nothing but a handler that does not end holds it. */
const AFTERLIFE_MS = 5_000;

/** Longest idempotency key that the server takes in a header. */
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
  /** Makes it an error if no queue wants the message. */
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
  /** Whose job it is, such as a customer: groups take turns. */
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

/** An answer that is an error. `code` is stable; `status` is 0 when nobody answered. */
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

  /** Whether the same request may succeed later. */
  get isPassing(): boolean {
    return [0, 429, 502, 503, 504].includes(this.status);
  }

  /** Whether the lease has ended: the job belongs to somebody else, and nothing that is done now counts. */
  get isStale(): boolean {
    return this.code === "stale_lease";
  }
}

/** The job has succeeded, but the server no longer has its result. */
export class ResultLost extends WindlassError {}

/** Thrown by a handler: trying again is of no use. */
export class Dead extends Error {}

/** Thrown by a handler: run it again later; no attempt is used. */
export class Snooze extends Error {
  delayMs: number;

  constructor(delayMs: number) {
    super(`for ${delayMs} ms`);
    this.delayMs = delayMs;
  }
}

/** The same, and the whole group of the job starts nothing until then: for a service that limits a customer. */
export class Throttle extends Snooze {}

interface RequestOptions {
  headers?: Record<string, string>;
  timeoutMs?: number;
  patienceMs?: number;
  signal?: AbortSignal;
}

const sleep = (ms: number): Promise<void> => new Promise((done) => setTimeout(done, ms));

/** Waits for a promise, but not for ever; a timer that is left would keep the process alive. */
async function within(promise: Promise<unknown>, ms: number): Promise<void> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  await Promise.race([promise, new Promise((over) => (timer = setTimeout(over, ms)))]);
  clearTimeout(timer);
}

/** Whatever was thrown, as text that any server takes: a character that was cut in half is replaced. */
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

function checkPayload(payload: unknown): void {
  if (JSON.stringify(payload) === undefined) throw new TypeError(`a payload is JSON, not a ${typeof payload}`);
}

/** Sends a key that does not fit into a header as its hash, in the same way as the Python client. */
async function keyHeader(key: string | undefined): Promise<Record<string, string>> {
  let text = String(key ?? crypto.randomUUID());
  if (/[^\t -~]|^\s+$/.test(text) || text.trim().length > KEY_BYTES_MAX) {
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(text)));
    text = "sha256:" + Array.from(hash, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }
  return { "Idempotency-Key": text };
}

/** Makes `result` throw if the server no longer has it. The rest stays readable, since many callers need just the state. */
function guardResult(job: any): any {
  // A job has no kind once the server remembers only how it ended.
  if (job.state !== "succeeded" || job.kind) return job;
  const get = (): never => {
    const detail = `job ${job.id} succeeded, but its result is gone; enqueue with retention_ms to keep it longer`;
    throw new ResultLost(410, "result_lost", detail);
  };
  return Object.defineProperty(job, "result", { get, enumerable: false });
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

  /** Where heartbeats go, and with what, for a thread that sends them. */
  get heartbeats(): { url: string; headers: Record<string, string> } {
    return { url: this.#base + "/heartbeat", headers: this.#headers };
  }

  constructor(url = "http://127.0.0.1:7420", options: { patienceMs?: number; headers?: Record<string, string> } = {}) {
    this.#base = new URL(url).href.replace(/\/$/, "") + "/api/v1";
    this.#headers = { "Content-Type": "application/json", ...options.headers };
    for (const [name, value] of Object.entries(this.#headers)) {
      // `fetch` removes white space at the ends, such as the line end of a token file.
      const bad = /[^\t\x20-\xff]/u.exec(String(value).replace(/^[\r\n]+|[\r\n]+$/g, ""));
      if (bad) throw new TypeError(`the header ${name} contains ${JSON.stringify(bad[0])}, which HTTP does not allow`);
    }
    this.#patienceMs = options.patienceMs ?? 30_000;
  }

  /**
   * Enqueues a job and returns its id once it is on the disk. The same `key` (any text) in the same queue creates no second job.
   * Without one, a random key makes the retries of this call safe. A payload that is no JSON, such as a BigInt, is a
   * TypeError at once.
   */
  async enqueue(kind: string, payload: unknown = null, options: JobOptions & { key?: string } = {}): Promise<string> {
    checkPayload(payload);
    const { key, ...rest } = options;
    const headers = rest.id ? {} : await keyHeader(key);
    return (await this.request("POST", "/jobs", { kind, payload, ...rest }, { headers })).id;
  }

  /** Publishes a message to all queues that have subscribed to its topic. Returns its id and the number of queues. */
  async publish(topic: string, payload: unknown = null, options: PublishOptions = {}): Promise<{ id: string; queues: number }> {
    checkPayload(payload);
    const { key, tags, headers = {}, ...rest } = options;
    const query = queryOf({ ...rest, tag: tags, header: Object.entries(headers).map((pair) => pair.join("=")) });
    return this.request("POST", `/publish/${encodeURIComponent(topic)}${query}`, payload, { headers: await keyHeader(key) });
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
   * `ResultLost` if the server no longer has it.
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
      yield* page.jobs;
      cursor = page.next;
    } while (cursor);
  }

  /** Waits for the end of a job and returns it like `job`. After `timeoutMs` the error has the code `timeout`. */
  async wait(id: string, timeoutMs = 60_000, options: { queue?: string } = {}): Promise<any> {
    const end = Date.now() + timeoutMs;
    for (;;) {
      const left = Math.max(0, Math.min(30_000, end - Date.now()));
      const path = `/jobs/${encodeURIComponent(id)}/wait${queryOf({ timeout_ms: Math.ceil(left), queue: options.queue })}`;
      try {
        return guardResult(await this.request("GET", path, undefined, { timeoutMs: Math.ceil(left) + 10_000 }));
      } catch (error) {
        if (!(error instanceof WindlassError) || error.status !== 504 || Date.now() >= end) throw error;
      }
    }
  }

  /** One request. What passes (busy, away) is tried again, with growing pauses, for as long as there is patience. */
  async request(method: string, path: string, body?: unknown, options: RequestOptions = {}): Promise<any> {
    const text = body === undefined ? undefined : JSON.stringify(body);
    const end = Date.now() + (options.patienceMs ?? this.#patienceMs);
    for (let pause = 100; ; pause = Math.min(pause * 2, 5_000)) {
      try {
        return await this.#once(method, path, text, options);
      } catch (error) {
        if (!(error instanceof WindlassError) || !error.isPassing) throw error;
        // An expired wait is an answer. Repeating it here would overrun the caller's timeout.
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
      said = text ? JSON.parse(text) : undefined;
    } catch {
      said = undefined;
    }
    if (answer.ok) return said;
    const after = Number(answer.headers.get("Retry-After"));
    const detail = said?.detail ?? `status ${answer.status}`;
    throw new WindlassError(answer.status, said?.code ?? "http", detail, after > 0 ? after * 1_000 : undefined);
  }
}

/** A job in the hands of a handler. */
export class Job {
  id: string;
  queue: string;
  kind: string;
  payload: any;
  attempt: number;
  maxAttempts: number;
  tags: string[];
  headers: Record<string, string>;
  /** Larger with every hand-out of this job; a system that keeps the largest one can refuse a late writer. */
  token: { epoch: number; delivery: number };
  lease: string;
  /** Whether the job belongs to somebody else by now. */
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

  /** Aborted when the run should stop: the job was cancelled, has timed out, has lost its lease or was given back. */
  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  /** Says how far the run is, if that can be told now; an error only when the job is no longer ours. */
  async progress(percent: number, message = ""): Promise<void> {
    const body = { percent: Math.min(100, Math.max(0, Math.trunc(percent) || 0)), message: textOf(message).slice(0, 500) };
    try {
      this.heard((await this.say("progress", body, { timeoutMs: 5_000, patienceMs: 0 })).state);
    } catch (error) {
      // A run does not fail for anything else.
      if (!(error instanceof WindlassError && error.isStale)) return;
      this.heard("lost");
      throw error;
    }
  }

  /** Takes in how the lease stands. */
  heard(state: string): void {
    if (state === "held") return;
    this.lost ||= state === "lost";
    this.#stop.abort();
  }

  /** A word about the job. */
  say(verb: string, body: object, options: RequestOptions = {}): Promise<any> {
    return this.#client.request("POST", `/jobs/${this.id}/${verb}`, { lease: this.lease, ...body }, options);
  }
}

export type Handler = (payload: any, job: Job) => unknown;

/** What is said of a run: a verb of the API, and the body. */
type Word = [string, Record<string, unknown>];

/**
 * Sends heartbeats while the worker's event loop is too busy to do so. In JavaScript and as text, since it runs in a thread of its own
 * whatever compiler this file went through.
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
    // No compiler need know the types of Node for this.
    const module: string = "node:worker_threads";
    const threads = await import(module);
    const deputy: Deputy = new threads.Worker(DEPUTY, { eval: true, workerData: client.heartbeats });
    // Without it the event loop sends heartbeats alone.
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
  /** Jobs that need others go to other workers. `undefined` is not sent, since older servers refuse the word. */
  #labels: string[] | undefined;
  #signals: boolean;
  #id = crypto.randomUUID();
  #handlers = new Map<string, Handler>();
  /** By lease, since a job may come back while an earlier run of it goes on. */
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
    this.#labels = options.labels?.length ? names(options.labels) : undefined;
    this.#signals = options.signals ?? true;
  }

  /** Registers a handler. `kind` may be a topic pattern such as `orders.*.created`: an exact name takes precedence, then the longest. */
  handle(kind: string, handler: Handler): this {
    this.#handlers.set(kind, handler);
    return this;
  }

  /** Fetches nothing more; `run` resolves when what runs has ended or was given back. */
  stop(): void {
    this.#stop.abort();
  }

  /** Works until `stop`, SIGTERM or SIGINT. */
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
          // The stop came during the fetch.
          await Promise.all(jobs.map((job) => this.#release(job)));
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
      // It has gone already, or will be missed soon.
      await this.client.request("DELETE", `/workers/${this.#id}`, undefined, { patienceMs: 0 }).catch(() => {});
      leaveSignals();
    }
  }

  /** Stops at a signal; what is returned leaves signals as they were. A process that does something else as well ends at the next one. */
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
      // From then on the next one does what it did before this worker ran.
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

  /** What still runs goes to other workers. It uses no attempt, whatever its handler says from now on. */
  async #giveBack(): Promise<void> {
    const jobs = [...this.#running.values()].filter((job) => !job.ended);
    this.#hasGivenBack = jobs.length > 0;
    for (const job of jobs) console.error(`windlass: job ${job.id} has not ended within ${this.#stopTimeoutMs} ms and is given back`);
    await Promise.all(jobs.map((job) => this.#release(job)));
  }

  async #release(job: Job): Promise<void> {
    job.lost = true;
    // If the request fails, the job comes back when its lease ends.
    await job.say("release", {}, { timeoutMs: 5_000, patienceMs: 0 }).catch(() => {});
    job.heard("lost");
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
      // Not broken off by a stop: an answer on its way may hold jobs.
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

  /** Runs the handler. What to say of it, and what to say instead, should that be refused. */
  async #attempt(job: Job): Promise<Word[]> {
    const handler = this.#handlerFor(job.kind);
    if (!handler) {
      console.error(`windlass: no handler for the kind ${job.kind}; job ${job.id} waits for a worker that has one`);
      return [["snooze", { delay_ms: NO_HANDLER_WAIT_MS }], ["release", {}]];
    }
    let result: unknown;
    try {
      result = (await handler(job.payload, job)) ?? null;
    } catch (error) {
      if (error instanceof Snooze) {
        const alone: Word[] = [["snooze", { delay_ms: error.delayMs }], ["release", {}]];
        const throttle: Word = ["snooze", { delay_ms: error.delayMs, throttle: true }];
        return error instanceof Throttle ? [throttle, ...alone] : alone;
      }
      if (error instanceof Dead) {
        console.error(`windlass: job ${job.id} (${job.kind}) failed and will not be retried: ${textOf(error.message)}`);
        return [["fail", { error: textOf(error.message), outcome: "dead" }], ["fail", { outcome: "dead" }]];
      }
      console.error(`windlass: job ${job.id} (${job.kind}) failed in attempt ${job.attempt} of ${job.maxAttempts}:\n${textOf(error)}`);
      return [["fail", { error: textOf(error) }], ["fail", {}]];
    }
    const note = "the result was not kept";
    try {
      JSON.stringify(result);
    } catch (error) {
      return [["ack", { note: `${note}: ${textOf(error).split("\n")[0]}` }], ["ack", {}]];
    }
    return [["ack", { result }], ["ack", { note }], ["ack", {}]];
  }

  /** Tells how a run ended: later, if the server is away, and in fewer words, if it refuses these. */
  async #report(job: Job, words: Word[]): Promise<void> {
    let refusal = "";
    for (const [verb, body] of words) {
      if (refusal && typeof body.note === "string") body.note += refusal;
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
          // Once may be a connection that had rested too long.
          if (pause === 200) console.error(`windlass: the end of job ${job.id} cannot be told yet${refusal}`);
          await sleep(Math.min(retryAfterMs ?? pause, REPORT_PAUSE_MS_MAX));
        }
      }
    }
    if (!job.lost) console.error(`windlass: the end of job ${job.id} could not be told${refusal}`);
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
        // The next one may come through; if none does, the server decides.
      }
    }
  }

  /** Names what runs to the thread that stands in for the event loop. */
  #briefDeputy(): void {
    const leases = [...this.#running.values()].slice(0, HEARTBEAT_LEASES_MAX).map(({ id, lease }) => ({ id, lease }));
    this.#deputy?.postMessage([this.#heartbeatMs, leases]);
  }
}
