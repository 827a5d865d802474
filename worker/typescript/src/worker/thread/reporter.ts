// Sends the outcomes of jobs, many in one request, and retries until the server has responded to each.

import { chunksOf, type Log, messageOf, RenewedMap, sleep, WindlassError } from "../../common.js";
import { type Connection, isTransient, pauseMs } from "../../transport.js";
import { RELEASE, type Report, RESULT_NOT_KEPT } from "../protocol.js";

/**
 * The limits of one request. Fetching also pauses while this much is unsent. The length is in UTF-16 code
 * units, each of which needs at most 3 bytes.
 */
const REPORTS_MAX = 1_000;
const LENGTH_MAX = 4 * 1024 * 1024;
/** The number of concurrent requests when each report needs its own. */
const SINGLE_REQUESTS_MAX = 32;
const REPORT_TIMEOUT_MS = 10_000;
/**
 * If a proxy passes this many heartbeats of a job while it refuses another request of that job, it is taken
 * to refuse that request's content.
 */
export const RENEWALS_MAX = 15;

interface Entry extends Report {
  id: string;
  lease: string;
  /** How often the lease had been renewed when a proxy first refused this report. */
  renewalsAtRefusal?: number;
}

interface Leases {
  renewalsOf(lease: string): number;
  /** Called when the lease needs no further renewal. */
  onDone(lease: string): void;
}

/** The server's response to one report. */
interface Receipt {
  code: string;
  detail?: string;
  /** The HTTP status, if the whole request was refused. */
  status?: number;
}

/**
 * Returns whether a worker sends a request again. Unlike a client, it also retries after internal errors of
 * the server.
 */
export function shouldRetry(error: unknown): boolean {
  return isTransient(error) || (error instanceof WindlassError && (error.status >= 500 || error.code === "internal"));
}

export class Reporter {
  readonly #connection: Connection;
  readonly #log: Log;
  readonly #leases: Leases;
  /** The reports that the server has not confirmed, in order of arrival, including those in flight. Each is its own key. */
  readonly #entries = new RenewedMap<Entry, Entry>();
  #length = 0;
  #isSending = false;
  #waiting: (() => void)[] = [];

  constructor(connection: Connection, log: Log, leases: Leases) {
    this.#connection = connection;
    this.#log = log;
    this.#leases = leases;
  }

  get unsent(): number {
    return this.#entries.size;
  }

  add(id: string, lease: string, { action, body, needsResult }: Report): void {
    const entry = { id, lease, action, body, needsResult };
    this.#entries.set(entry, entry);
    this.#length += body.length;
    if (this.#isSending) return;
    this.#isSending = true;
    // Reports that have arrived together are sent together.
    setImmediate(() => void this.#sendAll());
  }

  /** Resolves when the worker may fetch more jobs. */
  async room(): Promise<void> {
    while (this.#entries.size >= REPORTS_MAX || this.#length >= LENGTH_MAX) await this.#nextResponse();
  }

  async flush(): Promise<void> {
    while (this.#entries.size > 0) await this.#nextResponse();
  }

  #nextResponse(): Promise<void> {
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  /**
   * Sends all reports, with one request in flight at a time. The requests therefore become larger as the load
   * or the latency of the server's disk grows.
   */
  async #sendAll(): Promise<void> {
    for (let failures = 0; this.#entries.size > 0;) {
      const entries = this.#nextEntries();
      const receipts = await this.#send(entries);
      const retried = entries.filter((entry, index) => !this.#settle(entry, receipts[index]));
      for (const resume of this.#waiting.splice(0)) resume();
      failures = retried.length > 0 ? failures + 1 : 0;
      // The first failure may be only an idle connection that was closed.
      if (failures === 2) {
        const { detail } = receipts[entries.indexOf(retried[0])];
        this.#log("warn", `cannot report the outcome of job ${retried[0].id} yet (${detail}); retrying`);
      }
      // Move the failed reports to the end. The server may be too busy for only one queue, whose reports must
      // not hold up the others.
      for (const entry of retried) if (this.#entries.delete(entry)) this.#entries.set(entry, entry);
      if (failures > 0) await sleep(pauseMs(failures));
    }
    this.#isSending = false;
  }

  #nextEntries(): Entry[] {
    const entries: Entry[] = [];
    let length = 0;
    for (const entry of this.#entries.values()) {
      length += entry.body.length;
      if (entries.length >= REPORTS_MAX || length > LENGTH_MAX) break;
      entries.push(entry);
    }
    return entries;
  }

  async #send(entries: Entry[]): Promise<Receipt[]> {
    const reports = entries.map(
      ({ id, lease, action, body }) => `{"id":"${id}","lease":${JSON.stringify(lease)},"${action}":${body}}`,
    );
    try {
      return (await this.#post<{ reports: Receipt[] }>("/reports", `{"reports":[${reports.join(",")}]}`, "reports"))
        .reports;
    } catch (error) {
      if (shouldRetry(error)) return entries.map(() => receiptOf(error));
    }
    // A refusal, such as a proxy's size limit, may concern only one report.
    const receipts: Receipt[] = [];
    for (const chunk of chunksOf(entries, SINGLE_REQUESTS_MAX)) {
      receipts.push(...(await Promise.all(chunk.map((entry) => this.#sendAlone(entry)))));
    }
    return receipts;
  }

  #sendAlone({ id, lease, action, body }: Entry): Promise<Receipt> {
    const withLease = `{"lease":${JSON.stringify(lease)}${body === "{}" ? "" : ","}${body.slice(1)}`;
    return this.#post(`/jobs/${id}/${action}`, withLease, "count").then(() => ({ code: "recorded" }), receiptOf);
  }

  async #post<Body>(path: string, body: string, expects: string): Promise<Body> {
    return (
      await this.#connection.send<Body>({ method: "POST", path, body, expects, mayRace: true }, REPORT_TIMEOUT_MS)
    ).body;
  }

  /** Applies the response to a report. Returns false if the same report must be sent again. */
  #settle(entry: Entry, { code, detail = code, status = 0 }: Receipt): boolean {
    if (code !== "recorded" && shouldRetry(new WindlassError(code, detail, { status }))) return false;
    if (code === "http") {
      const renewals = this.#leases.renewalsOf(entry.lease);
      entry.renewalsAtRefusal ??= renewals;
      // If a proxy keeps refusing a report, drop its result or error text. A report that cannot be simplified
      // is retried for as long as the lease lasts.
      const isGivenUp =
        renewals === Infinity ||
        ((status === 413 || renewals - entry.renewalsAtRefusal >= RENEWALS_MAX) && simplify(entry, detail));
      if (!isGivenUp) return false;
    }
    this.#entries.delete(entry);
    this.#length -= entry.body.length;
    if (code === "stale_lease") {
      this.#log(
        "warn",
        `job ${entry.id} timed out or lost its lease, so the outcome of this attempt may not count; after a lost connection, it may already be stored`,
      );
    } else if (code !== "recorded") {
      const simpler = simplify(entry, detail);
      this.#log(
        "warn",
        `the server refused the report of job ${entry.id} (${detail})${simpler ? "; sending a simpler one" : ""}`,
      );
      if (simpler) {
        this.add(entry.id, entry.lease, simpler);
        return true;
      }
    }
    this.#leases.onDone(entry.lease);
    return true;
  }
}

function receiptOf(error: unknown): Receipt {
  const { code, status } = error as WindlassError;
  return { code, detail: messageOf(error), status };
}

/** Returns a report with less content, so that a refusal does not make finished work run again. */
function simplify({ action, body, needsResult }: Report, refusal: string): Report | undefined {
  const { result, error, outcome, retry_in_ms, delay_ms, throttle, reason } = JSON.parse(body);
  const report = (fields: object): Report => ({ action, body: JSON.stringify(fields) });
  if (reason !== undefined) return report({ delay_ms, throttle });
  if (action === "snooze") return throttle ? report({ delay_ms }) : RELEASE;
  const note = `${RESULT_NOT_KEPT}: ${refusal}`;
  if (result !== undefined)
    return needsResult ? { action: "fail", body: JSON.stringify({ error: note, outcome: "dead" }) } : report({ note });
  if (action === "fail")
    return error === undefined ? undefined : report(retry_in_ms === undefined ? { outcome } : { error });
  return body === "{}" ? undefined : report({});
}
