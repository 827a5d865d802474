// Compares declarations with the stored settings, so that a starting worker deletes no jobs or topics, and ends no pause,
// drain, order or throttle. `apply()` uses it too, for the limits of groups.

import type { Backend } from "../backend.js";
import type { Declaration } from "../declarations.js";
import { WindlassError } from "../errors.js";

type Retention = Record<string, number | null | undefined>;

/** The limits of a queue, a kind or groups in the HTTP API. */
interface Limits {
  kind?: string;
  groups?: string;
  at_once?: number | null;
  rate?: { starts: number; per_ms: number; burst?: number | null } | null;
  weight?: number | null;
  in_order?: boolean;
  dead_blocks?: boolean;
}

/** For these members null means no limit. For the others it means that no job is kept. */
const UNLIMITED_BY_DEFAULT = ["dead_ms", "max_bytes"];
/** The statuses with which a server refuses the token, or lacks the queue or the route. */
const UNREADABLE = [403, 404, 405, 501];

export class StoredSettings {
  readonly #backend: Backend;
  readonly #warn: (message: string) => void;
  readonly #responses = new Map<string, unknown>();

  constructor(backend: Backend, warn: (message: string) => void) {
    this.#backend = backend;
    this.#warn = warn;
  }

  /** Returns the part of a declaration that a starting worker may store, or undefined if there is none. */
  async safePartOf(declaration: Declaration): Promise<Declaration | undefined> {
    if (declaration.path.startsWith("/subscriptions/")) return { ...declaration, addsTopics: true };
    const [, queue, route] = /^(\/queues\/[^/]+)\/(retention|length|limits|groups|kinds)$/.exec(declaration.path) ?? [];
    if (route === undefined) return declaration;
    if (route === "limits") return withRemovals(declaration, await this.#read<Limits>(declaration.path));
    if (route === "length") return this.#safeLength(declaration);
    return route === "retention" ? this.#safeRetention(declaration, queue) : this.#safeLimits(declaration, `${queue}/groups`);
  }

  /** Returns the declaration that `apply()` stores, or undefined for unchanged limits of a group. `all` has the client's declarations. */
  async changeIn(declaration: Declaration, all: Declaration[]): Promise<Declaration | undefined> {
    if (!/^\/queues\/[^/]+\/groups$/.test(declaration.path)) return declaration;
    const declared: Limits = JSON.parse(declaration.body);
    const group = declared.groups?.trim() ?? "";
    const stored = (await this.#read<{ limits?: Limits[] }>(declaration.path))?.limits;
    const own = stored?.find(({ groups }) => groups === group);
    // Storing the limits of a group ends its throttle, even if they are unchanged.
    if (own && textOf(own) === textOf(declared)) return undefined;
    if (own || declared.in_order !== undefined) return declaration;
    const others = all.filter((other) => other.path === declaration.path && other.name !== declaration.name).map(({ body }): Limits => JSON.parse(body));
    const wider = coveringLimits([...others, ...(stored ?? [])], group);
    if (!wider?.in_order) return declaration;
    return { ...declaration, warning: `${declaration.name} does not inherit inOrder from the groups ${wider.groups}, so its jobs are not ordered; give it the option inOrder` };
  }

  async #safeRetention(declaration: Declaration, queue: string): Promise<Declaration | undefined> {
    const stored = await this.#read<Retention>(declaration.path);
    const safe: Retention = {};
    for (const [member, value] of Object.entries<number | null>(JSON.parse(declaration.body))) {
      const old = stored?.[member] ?? null;
      const byDefault = UNLIMITED_BY_DEFAULT.includes(member) ? Infinity : -1;
      const isLower = (value ?? byDefault) < (old ?? byDefault);
      // Every queue begins without these limits, so the first one is stored unless there are jobs to lose.
      if (!isLower || (old === null && !(await this.#hasJobsUnder(member, queue, stored)))) safe[member] = value;
      else this.#warn(`${declaration.name} keeps ${member} ${old === null ? "unlimited" : `at ${old}`}, because the declared ${value} could delete jobs; apply() stores it`);
    }
    return Object.keys(safe).length > 0 ? { ...declaration, body: JSON.stringify(safe) } : undefined;
  }

  /** Returns whether the queue has jobs to which `dead_ms` or `max_bytes` would apply. */
  async #hasJobsUnder(member: string, queue: string, stored: Retention | undefined): Promise<boolean> {
    if (!stored) return false;
    if (member === "max_bytes") return Boolean(stored.jobs);
    return Boolean((await this.#read<{ queue: { counts: { dead: number } } }>(queue))?.queue.counts.dead);
  }

  async #safeLength(declaration: Declaration): Promise<Declaration | undefined> {
    const stored = await this.#read<{ max_length: number | null }>(declaration.path);
    if (stored?.max_length !== 0 || JSON.parse(declaration.body).max_length === 0) return withRemovals(declaration, stored);
    return this.#skip(declaration, "let a draining queue accept jobs (max_length is 0)");
  }

  async #safeLimits(declaration: Declaration, path: string): Promise<Declaration | undefined> {
    const declared: Limits = JSON.parse(declaration.body);
    const all = await this.#read<{ limits?: Limits[]; kinds?: Limits[] }>(path);
    const group = declared.groups?.trim();
    const stored = group === undefined ? all?.kinds?.find(({ kind }) => kind === declared.kind) : all?.limits?.find(({ groups }) => groups === group);
    // Storing the limits of a group ends its throttle, even if they are unchanged.
    if (group !== undefined && all && textOf(stored ?? {}) === textOf(declared)) return undefined;
    const wider = stored || group === undefined ? undefined : coveringLimits(all?.limits ?? [], group);
    const [current, source] = [stored ?? wider, wider ? ` of the groups ${wider.groups}` : ""];
    if (current?.at_once === 0 && declared.at_once !== 0) return this.#skip(declaration, `end a pause${source} (at_once is 0)`);
    const turnedOff = (["in_order", "dead_blocks"] as const).filter((member) => current?.[member] && !declared[member]);
    if (turnedOff.length > 0) return this.#skip(declaration, `turn off ${turnedOff.join(" and ")}${source}`);
    return withRemovals(declaration, stored);
  }

  #skip({ name }: Declaration, effect: string): undefined {
    this.#warn(`${name} is not stored, because that would ${effect}; apply() stores it`);
    return undefined;
  }

  async #read<Response>(path: string): Promise<Response | undefined> {
    if (!this.#responses.has(path)) {
      const ifUnreadable = (error: unknown): unknown => (error instanceof WindlassError && UNREADABLE.includes(error.status) && error.code !== "unknown_namespace" ? undefined : Promise.reject(error));
      this.#responses.set(path, await this.#backend.read(path).catch(ifUnreadable));
    }
    return this.#responses.get(path) as Response | undefined;
  }
}

/** Returns the limits that now apply to the groups of a pattern that is not stored. The most specific pattern wins. */
function coveringLimits(stored: Limits[], pattern: string): Limits | undefined {
  const covering = stored.filter(({ groups }) => groups?.endsWith("*") && pattern.startsWith(groups.slice(0, -1)));
  return covering.sort(({ groups: a = "" }, { groups: b = "" }) => b.length - a.length)[0];
}

/** Adds a warning about the stored limits that the declaration lacks, because an operator may have set them. */
function withRemovals(declaration: Declaration, stored: object | undefined): Declaration {
  const [before, after] = [membersOf(stored ?? {}), membersOf(JSON.parse(declaration.body))];
  const removed = Object.keys(before).filter((member) => (before[member] ?? null) !== null && (after[member] ?? null) === null);
  if (removed.length === 0) return declaration;
  const changes = removed.map((member) => `${member} from ${before[member]} to none`).join(", ");
  return { ...declaration, warning: `this worker has changed ${declaration.name}: ${changes}; declare a value to keep it` };
}

function membersOf({ at_once, rate, weight, max_length, max_bytes }: Limits & { max_length?: number | null; max_bytes?: number | null }): Record<string, unknown> {
  return { at_once, rate: rate && `${rate.starts} per ${rate.per_ms} ms`, burst: rate?.burst, weight, max_length, max_bytes };
}

/** In an array, JSON has null for an absent member too. */
function textOf({ at_once, rate, weight, in_order = false, dead_blocks = false }: Limits): string {
  return JSON.stringify([at_once, rate?.starts, rate?.per_ms, rate?.burst, weight, in_order, dead_blocks]);
}
