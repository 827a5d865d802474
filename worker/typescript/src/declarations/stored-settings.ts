// Stores declarations in one namespace. It compares them with the stored settings, so that a starting worker deletes no
// jobs or topics, and ends no pause, drain, order or throttle.

import type { Backend } from "../client/backend.js";
import { warnIfForeign } from "../client/origin.js";
import type { Windlass } from "../client/windlass.js";
import { hasCode, warningsOnce, WindlassError } from "../common.js";
import { isTransient, type Request } from "../transport.js";
import type { Declaration } from "./declarations.js";

type Retention = Record<string, number | null | undefined>;

/** The limits of a queue, a kind or groups in the HTTP API. */
interface Limits {
  kind?: string;
  groups?: string;
  at_once?: number | null;
  rate?: { starts: number; per_ms: number; burst?: number | null } | null;
  weight?: number | null;
  max_length?: number | null;
  max_bytes?: number | null;
  in_order?: boolean;
  dead_blocks?: boolean;
}

/** For these members null means no limit. For the others it means that no job is kept. */
const UNLIMITED_BY_DEFAULT = ["dead_ms", "max_bytes"];
const QUEUE_ROUTE = /^(\/queues\/.+)\/(\w+)$/;

export class StoredSettings {
  readonly #client: Windlass;
  readonly #backend: Backend;
  readonly #warn: (message: string) => void;
  readonly #responses = new Map<string, unknown>();
  /** Set for a worker, which must not wait for room that only its own jobs can make. */
  #isWorker: true | undefined;

  constructor(client: Windlass, backend: Backend, warn = warningsOnce(client.producer.log)) {
    this.#client = client;
    this.#backend = backend;
    this.#warn = warn;
  }

  /** Stores a declaration as it is. */
  async put({ name, path, body, checkedBody, drafts = [] }: Declaration): Promise<void> {
    body = (await checkedBody?.()) ?? body;
    for (const draft of drafts) warnIfForeign(draft, this.#client.producer);
    await this.#send(name, "PUT", path, { body });
  }

  /** Stores a declaration for `apply()`. */
  async apply(declaration: Declaration): Promise<void> {
    // If the server knows the value as declared, it does not take the next request for an operator's change.
    await this.#declare(declaration);
    await this.replace(declaration, { ifChanged: true });
  }

  /** Replaces a setting. Storing the limits of a group ends its throttle, even if they are unchanged. */
  async replace(declaration: Declaration, { ifChanged = false } = {}): Promise<void> {
    if (QUEUE_ROUTE.exec(declaration.path)?.[2] !== "groups") return this.put(declaration);
    const { declared, own, wider } = await this.#limitsOf(declaration, declaration.path);
    if (ifChanged && own && textOf(own) === textOf(declared)) return;
    await this.put({ ...declaration, body: JSON.stringify(declared) });
    if (wider?.in_order && (own ?? wider).in_order && declared.in_order === undefined) {
      this.#warn(
        `${declaration.name} does not inherit inOrder from the groups ${wider.groups}, so its jobs are not ordered; give it the option inherit or inOrder`,
      );
    }
  }

  /** Stores the part of a declaration that is safe at the start of a worker. */
  async storeSafely(declaration: Declaration): Promise<void> {
    this.#isWorker = true;
    const { name, path } = declaration;
    if (path.startsWith("/subscriptions/")) return this.#addTopics(declaration);
    const [, queue, route] = QUEUE_ROUTE.exec(path) ?? [];
    if (!route) return this.put(declaration);
    if (route === "retention") return this.#raiseRetention(declaration, queue);
    if (await this.#declare(declaration)) return;

    const { declared, own, current } = await this.#limitsOf(declaration, route === "kinds" ? `${queue}/groups` : path);
    if (route === "groups" && textOf(own ?? {}) === textOf(declared)) return;
    const harm = current && harmOf(current, declared, own ? "" : ` of the groups ${current.groups}`);
    if (harm) return this.#warn(`${name} is not stored, because that would ${harm}; apply() stores it`);
    await this.put({ ...declaration, body: JSON.stringify(declared) });
    // An operator may have set the limits that the declaration lacks.
    const kept = membersOf(declared);
    const removed = Object.entries(membersOf(own ?? {})).filter(
      ([member, value]) => value != null && kept[member] == null,
    );
    const changes = removed.map(([member, value]) => `${member} from ${value} to none`).join(", ");
    if (changes) this.#warn(`this worker has changed ${name}: ${changes}; declare a value to keep it`);
  }

  /**
   * Sends the limits of a queue as a declaration, for which the server keeps an operator's values. Returns whether it
   * has done so. This needs `defaults`, because the server takes the values that earlier releases have stored for those
   * of an operator.
   */
  async #declare({ name, path, body }: Declaration): Promise<boolean> {
    const [, queue, route] = QUEUE_ROUTE.exec(path) ?? [];
    if (!["limits", "length"].includes(route)) return false;
    const limits = { ...(route === "limits" && { at_once: null, rate: null }), ...JSON.parse(body) };
    try {
      const stored = await this.#send<Limits>(name, "PATCH", `${queue}/settings`, {
        body: JSON.stringify({ ...limits, as_declaration: true }),
      });
      const [kept, wanted] = [membersOf(stored ?? limits), membersOf(limits)];
      const overridden = Object.keys(limits)
        .filter((member) => kept[member] !== wanted[member])
        .join(", ");
      if (overridden && this.#isWorker) this.#warn(`${name} keeps an operator's ${overridden}; apply() stores it`);
      return true;
    } catch (error) {
      throw error;
    }
  }

  async #addTopics(declaration: Declaration): Promise<void> {
    const { name, path, body } = declaration;
    try {
      const others = await this.#send<{ count: number }>(name, "POST", `${path}/topics`, { body, expects: "count" });
      if (others?.count)
        this.#warn(`${name} keeps topics that this worker does not declare (${others.count}); apply() removes them`);
    } catch (error) {
      if (!hasCode(error, "not_found", "method_not_allowed")) throw error;
      // An older server can only replace the topics.
      await this.put(declaration);
    }
  }

  async #raiseRetention(declaration: Declaration, queue: string): Promise<void> {
    const stored = await this.#read<Retention>(declaration.path);
    const countJobsUnder = async (member: string): Promise<unknown> =>
      member === "max_bytes"
        ? stored?.jobs
        : stored && (await this.#read<{ queue: { counts: { dead: number } } }>(queue))?.queue.counts.dead;
    const safe: Retention = {};
    for (const [member, value] of Object.entries<number | null>(JSON.parse(declaration.body))) {
      const old = stored?.[member] ?? null;
      const byDefault = UNLIMITED_BY_DEFAULT.includes(member) ? Infinity : -1;
      const isLower = (value ?? byDefault) < (old ?? byDefault);
      // Every queue begins without these limits, so the first one is stored unless there are jobs to lose.
      if (!isLower || (old === null && !(await countJobsUnder(member)))) safe[member] = value;
      else
        this.#warn(
          `${declaration.name} keeps ${member} ${old === null ? "unlimited" : `at ${old}`}, because the declared ${value} could delete jobs; apply() stores it`,
        );
    }
    if (Object.keys(safe).length > 0) await this.put({ ...declaration, body: JSON.stringify(safe) });
  }

  /**
   * Returns the `declared` limits with the inherited ones, the stored limits of the same subject (`own`), those that
   * apply to it now (`current`), and those of the nearest `wider` pattern, whether it is declared or stored.
   */
  async #limitsOf(
    { body, inherits = true }: Declaration,
    path: string,
  ): Promise<{ declared: Limits; own?: Limits; current?: Limits; wider?: Limits }> {
    const declared: Limits = JSON.parse(body);
    const stored = await this.#read<Limits & { limits?: Limits[]; kinds?: Limits[] }>(path);
    const group = declared.groups?.trim();
    if (group === undefined) {
      const own = declared.kind ? stored?.kinds?.find(({ kind }) => kind === declared.kind) : stored;
      return { declared, own, current: own };
    }
    const patterns = stored?.limits ?? [];
    const own = patterns.find(({ groups }) => groups === group);
    const others = this.#client.declarations
      .list(false)
      .filter((other) => other.path === path)
      .map((other) => ({ ...other, groups: JSON.parse(other.body).groups }));
    const nearest = nearestWider<Limits | (typeof others)[0]>([...others, ...patterns], group);
    const wider = nearest && "body" in nearest ? (await this.#limitsOf(nearest, path)).declared : nearest;
    // `dead_blocks` is invalid without order.
    const inherited = inherits && { ...wider, ...(declared.in_order === false && { dead_blocks: false }) };
    return { declared: { ...inherited, ...declared }, own, current: own ?? nearestWider(patterns, group), wider };
  }

  async #send<Response>(
    name: string,
    method: string,
    path: string,
    more: Partial<Request>,
  ): Promise<Response | undefined> {
    try {
      return await this.#backend.setting(method, path, { ...more, failsIfFull: this.#isWorker });
    } catch (error) {
      if (error instanceof WindlassError && !isTransient(error))
        error.message = `cannot store ${name}: ${error.message}`;
      throw error;
    }
  }

  async #read<Response>(path: string): Promise<Response | undefined> {
    if (!this.#responses.has(path)) {
      const ifUnreadable = (error: unknown): unknown =>
        hasCode(error, "denied", "not_found") ? undefined : Promise.reject(error);
      this.#responses.set(path, await this.#backend.setting("GET", path).catch(ifUnreadable));
    }
    return this.#responses.get(path) as Response | undefined;
  }
}

/** Returns the entry with the longest other pattern that covers `pattern`. Of two equal ones, it returns the first. */
function nearestWider<Entry extends Limits>(entries: Entry[], pattern: string): Entry | undefined {
  const covering = entries.filter(
    ({ groups }) =>
      groups !== pattern && groups?.endsWith("*") && pattern.replace(/\*$/, "").startsWith(groups.slice(0, -1)),
  );
  return covering.sort(({ groups: a = "" }, { groups: b = "" }) => b.length - a.length)[0];
}

/** Describes a change that a starting worker must not make. `source` names the pattern of `current`. */
function harmOf(current: Limits, declared: Limits, source: string): string | undefined {
  if (current.max_length === 0 && declared.max_length !== 0)
    return "let a draining queue accept jobs (max_length is 0)";
  if (current.at_once === 0 && declared.at_once !== 0) return `end a pause${source} (at_once is 0)`;
  const turnedOff = (["in_order", "dead_blocks"] as const).filter((member) => current[member] && !declared[member]);
  return turnedOff.length > 0 ? `turn off ${turnedOff.join(" and ")}${source}` : undefined;
}

function membersOf({ at_once, rate, weight, max_length, max_bytes }: Limits): Record<string, unknown> {
  return {
    at_once,
    rate: rate && `${rate.starts} per ${rate.per_ms} ms`,
    burst: rate?.burst,
    weight,
    max_length,
    max_bytes,
  };
}

/** In an array, JSON has null for an absent member too. */
function textOf({ at_once, rate, weight, in_order = false, dead_blocks = false }: Limits): string {
  return JSON.stringify([at_once, rate?.starts, rate?.per_ms, rate?.burst, weight, in_order, dead_blocks]);
}
