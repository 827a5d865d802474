// Collects the subscriptions, schedules and queue settings of an application as the requests that store them.

import type { BudgetOptions, Rates } from "../client/budget.js";
import { Draft } from "../client/draft.js";
import { hookKindOf } from "../client/failure-hooks.js";
import type { Handler } from "../client/handler.js";
import { instant } from "../client/options.js";
import { publishFields } from "../client/outbox.js";
import { withCallersKey } from "../client/unique-key.js";
import {
  bytes,
  checkKeys,
  type Duration,
  flag,
  milliseconds,
  nullable,
  optional,
  parseAmountRate,
  parseRate,
  tagOf,
  type Size,
  text,
  trimmedName,
  wholeNumber,
  withMember,
  withPayload,
} from "../common.js";
import { segment } from "../transport.js";
import type { Workflow } from "../workflow/builder.js";
import { markedBy } from "./pruning.js";

/**
 * When a schedule fires. Give either `cron`, an expression such as `"30 3 * * *"`, or `every`, an interval of 1 s to
 * ten years. The manual's page on schedules has the syntax of cron expressions.
 */
export type ScheduleOptions = ({ cron: string; every?: never } | { every: Duration; cron?: never }) & {
  /** A time zone such as `"Europe/Berlin"`. Defaults to UTC. */
  zone?: string;
  /**
   * After a downtime of the server, `"latest"` (the default) fires once, `"skip"` does not fire, and `"all"` fires for
   * each missed time.
   */
  catchUp?: "latest" | "skip" | "all";
  /**
   * With `catchUp: "all"`: the number of missed times to fire for, up to 1,000. Earlier ones are skipped. Defaults to
   * 100.
   */
  catchUpMax?: number;
  /**
   * While the last job or workflow has not ended, `"allow"` (the default) fires anyway, `"skip"` drops the time,
   * `"queue"` waits for the job, and `"cancel"` cancels it.
   */
  overlap?: "allow" | "skip" | "retry" | "queue" | "cancel";
  /** Delays the jobs by less than this. The delay depends only on the schedule's name. */
  spread?: Duration;
  /** No earlier time is due. An interval is counted from this time. */
  from?: Date;
  /** No later time is due. */
  until?: Date;
};

/** Limits that apply to all workers together: for a queue, or with `kind` or `group` for some of its jobs. */
export interface LimitOptions {
  /** The exact kind to which the limits apply. It excludes `group`. */
  kind?: string;
  /** A group, a prefix such as `"gold/*"`, or `"*"`. The limits apply to each matching group separately. */
  group?: string;
  /** The maximum number of running jobs. By default there is no limit. */
  atOnce?: number;
  /** The maximum number of starts in a time, such as `"100/min"` or `"5/10s"`. By default there is no limit. */
  rate?: string;
  /** With `rate`: the number of jobs that may start at once after an idle period. Defaults to a tenth of the rate. */
  burst?: number;
  /** With `group`: its share of the workers. Defaults to 1. */
  weight?: number;
  /** With `group`: its jobs run one at a time, in order of arrival. */
  inOrder?: boolean;
  /** With `inOrder`: a dead job blocks the later ones until it is retried or deleted. */
  deadBlocks?: boolean;
  /**
   * With `group`: absent options follow the wider patterns, such as `"*"`, also when those change later. With `false`
   * they are off. Defaults to `true`.
   */
  inherit?: boolean;
}

/** How much may wait in a queue. An absent limit is removed. */
export interface LengthOptions {
  /** The maximum number of waiting jobs, including delayed and retrying ones. */
  maxLength?: number | undefined;
  /** The maximum total size of the payloads of those jobs. */
  maxBytes?: Size | undefined;
}

/**
 * How long a queue keeps the jobs that have ended in each state. An absent setting stays as it is, and `null` restores
 * the default.
 */
export interface RetentionOptions {
  /** How long a succeeded job stays on disk. The default is a day while there is room; 0 is memory only. */
  succeeded?: Duration | null | undefined;
  /** How long a cancelled job stays on disk. The default is a day while there is room; 0 is memory only. */
  cancelled?: Duration | null | undefined;
  /** How long an expired job stays on disk. The default is a day while there is room; 0 is memory only. */
  expired?: Duration | null | undefined;
  /** How long a dead job stays. By default it stays until it is retried or deleted. */
  dead?: Duration | null | undefined;
  /** Beyond this size the oldest jobs are deleted early. By default, those without a time take up to 256 MiB. */
  maxBytes?: Size | null | undefined;
}

const ENDED_STATES = ["succeeded", "cancelled", "expired", "dead"] as const;

/** A request that stores a subscription, a schedule, a budget or settings of a queue. */
export interface Declaration {
  /** Describes it in messages, such as `the schedule nightly`. */
  name: string;
  path: string;
  body: string;
  /** Only a schedule has it. It validates the payloads, and returns the body to store. */
  checkedBody?: () => Promise<string>;
  /** The name of the application that declares a schedule. */
  owner?: string | undefined;
  /** The jobs that a schedule enqueues. */
  drafts?: Draft[];
  /** Only the settings of a queue have it. */
  queue?: string;
  /** Whether it has limits without which the queue's jobs must not run. */
  hasLimits?: boolean;
  /** Whether it has the rates of a budget, without which no job must run. */
  isBudget?: boolean;
}

export class Declarations {
  readonly #subscriptions = new Map<string, { topics: string[]; filter: string }>();
  readonly #others = new Map<string, Declaration>();
  /** The kinds that have a failure hook. */
  readonly #hooked = new Set<string>();

  /**
   * Returns the declarations of a namespace, subscriptions first. A schedule must fire only once, so only the first
   * namespace has it. `more` adds settings of queues.
   */
  list(isFirstNamespace: boolean, more: Declaration[] = []): Declaration[] {
    const subscriptions = [...this.#subscriptions].map(([queue, body]) => ({
      name: `the subscription of the queue ${queue}`,
      path: `/subscriptions/${segment(queue)}`,
      body: JSON.stringify(body),
    }));
    const others = [...this.#others.values(), ...more];
    const schedules = others.filter(({ checkedBody }) => isFirstNamespace && checkedBody);
    const budgets = others.filter(({ isBudget }) => isBudget);
    // The settings of a queue are stored together, because its groups inherit from each other.
    const queues = [...new Set(others.flatMap(({ queue }) => queue ?? []))].map((queue) => {
      const settings: Record<string, object> = {};
      for (const { body } of others.filter((other) => other.queue === queue)) {
        for (const [key, value] of Object.entries<object>(JSON.parse(body)))
          settings[key] = Array.isArray(value) ? [settings[key] ?? [], value].flat() : { ...settings[key], ...value };
      }
      return queueRequest("the settings of ", queue, settings);
    });
    return [...subscriptions, ...queues, ...budgets, ...schedules];
  }

  /** A request replaces all topics of its queue, so the topics of one queue are stored together. */
  subscribe(queue: string, topics: string[], filter: string): void {
    const known = this.#subscriptions.get(queue) ?? { topics: [], filter };
    if (known.filter !== filter)
      throw new TypeError(`the subscriptions of the queue ${queue} must have the same filter; use two queues`);
    this.#subscriptions.set(queue, { topics: [...new Set([...known.topics, ...topics])], filter });
  }

  onFailure(queue: string, kinds: string[]): void {
    for (const kind of kinds) {
      this.#hooked.add(kind);
      this.#add(hookRequest(queue, kind));
    }
  }

  /** Returns the failure hooks for the queues of a worker, which takes the kinds of its handlers from each of them. */
  hooksFor(handlers: readonly Handler[], queues: string[]): Declaration[] {
    return handlers
      .flatMap(({ source }) => source.hookOf ?? source.kinds.filter((kind) => this.#hooked.has(kind)))
      .flatMap((kind) => queues.map((queue) => hookRequest(queue, kind)));
  }

  has({ name }: Declaration): boolean {
    return this.#others.has(name);
  }

  hasSchedule(name: string): boolean {
    return this.#others.has(`the schedule ${name}`);
  }

  removeSchedule(name: string): void {
    this.#others.delete(`the schedule ${name}`);
  }

  /** `owner` is the application's name. */
  schedule(name: string, work: Draft | Workflow, options: ScheduleOptions, owner: string | undefined): void {
    this.#add(scheduleRequest(name, work, options, { owner }));
  }

  limit(queue: string, options: LimitOptions): void {
    this.#add(limitRequest(queue, options, "limit()"));
  }

  budget(name: string, shared: Rates, options: BudgetOptions): void {
    checkKeys("budget()", options, ["perGroup"]);
    const rates = [...encodeRates(shared), ...encodeRates(options.perGroup ?? {}, "*")];
    const [path, body] = [`/budgets/${segment(name)}/declarations`, JSON.stringify({ rates })];
    if (rates.length > 0) this.#add({ name: `the budget ${name}`, path, body, isBudget: true });
  }

  limitLength(queue: string, options: LengthOptions): void {
    checkKeys("limitLength()", options, ["maxLength", "maxBytes"]);
    const { maxLength = null, maxBytes = null } = options;
    const body = {
      max_length: nullable(wholeNumber, "maxLength", maxLength),
      max_bytes: nullable(bytes, "maxBytes", maxBytes),
    };
    this.#add(queueRequest("the length limit of ", queue, { length: body }));
  }

  retain(queue: string, options: RetentionOptions): void {
    const keys = [...ENDED_STATES, "maxBytes"];
    checkKeys("retain()", options, keys);
    const ages = Object.fromEntries(
      ENDED_STATES.map((state) => [`${state}_ms`, nullable(milliseconds, state, options[state])]),
    );
    const retention = { ...ages, max_bytes: nullable(bytes, "maxBytes", options.maxBytes) };
    if (JSON.stringify(retention) === "{}") throw new TypeError(`retain() needs one of ${keys.join(", ")}`);
    this.#add(queueRequest("the retention of ", queue, { retention }));
  }

  #add(declaration: Declaration): void {
    // Development servers run a module again when they reload it, so an identical declaration is no error.
    const known = this.#others.get(declaration.name);
    if (known && known.body !== declaration.body) throw new TypeError(`${declaration.name} is declared twice`);
    this.#others.set(declaration.name, declaration);
  }
}

function encodeRates(rates: Rates, group?: string): object[] {
  if (tagOf(rates) !== "Object")
    throw new TypeError('the rates of a budget must be an object such as { tokens: "200000/min" }');
  return Object.entries(rates).flatMap(([unit, given]) =>
    [given].flat().map((rate) => ({ unit, ...parseAmountRate(rate), group })),
  );
}

function queueRequest(subject: string, queue: string, settings: object): Declaration {
  return {
    name: `${subject}the queue ${queue}`,
    path: `/queues/${segment(queue)}/declarations`,
    body: JSON.stringify(settings),
    queue,
    hasLimits: ["limits", "kinds", "groups"].some((key) => key in settings),
  };
}

function hookRequest(queue: string, kind: string): Declaration {
  return queueRequest(`the failure hook of the kind ${kind} in `, queue, { on_failure: { [kind]: hookKindOf(kind) } });
}

/** Returns the request that stores limits. `method` is for error messages. */
export function limitRequest(queue: string, options: LimitOptions, method: string): Declaration {
  const { kind, group, atOnce, rate, burst, weight, inOrder, deadBlocks } = options;
  const own = group !== undefined ? ["group", "weight", "inOrder", "deadBlocks", "inherit"] : ["kind", "group"];
  checkKeys(`${method} ${group === undefined ? "without" : "with"} a group`, options, [
    ...own,
    "atOnce",
    "rate",
    "burst",
  ]);
  if (burst !== undefined && rate === undefined) throw new TypeError("burst needs the option rate");
  const limits = {
    at_once: nullable(wholeNumber, "atOnce", atOnce),
    rate: rate === undefined ? undefined : { ...parseRate(rate), burst: nullable(wholeNumber, "burst", burst) },
  };
  if (group !== undefined) {
    const own = {
      groups: Number.isInteger(group) ? String(group) : text("group", group),
      ...limits,
      weight: nullable(wholeNumber, "weight", weight),
      in_order: inOrder,
      dead_blocks: deadBlocks,
      inherit: flag("inherit", options.inherit ?? true),
    };
    return queueRequest(`the limit of the group ${group} in `, queue, { groups: [own] });
  }
  if (kind === undefined) return queueRequest("the limit of ", queue, { limits });
  return queueRequest(`the limit of the kind ${kind} in `, queue, {
    kinds: [{ kind: trimmedName("kind", kind), ...limits }],
  });
}

/** Returns the request that stores a schedule. Only a `declared` one is marked with the name of its application. */
export function scheduleRequest(
  name: string,
  work: Draft | Workflow,
  options: ScheduleOptions,
  declared?: { owner: string | undefined },
): Declaration {
  checkKeys(declared ? "schedule()" : "putSchedule()", options, [
    "cron",
    "every",
    "zone",
    "catchUp",
    "catchUpMax",
    "overlap",
    "spread",
    "from",
    "until",
  ]);
  const { cron, every, zone, catchUp, catchUpMax, overlap, spread, from, until } = options;
  if ((cron === undefined) === (every === undefined))
    throw new TypeError(`the schedule ${name} needs either cron or every`);
  const timing = {
    cron,
    every_ms: optional(milliseconds, "every", every),
    zone,
    catch_up: catchUp,
    catch_up_max: nullable(wholeNumber, "catchUpMax", catchUpMax),
    overlap,
    spread_ms: optional(milliseconds, "spread", spread),
    from: optional(instant, "from", from),
    until: optional(instant, "until", until),
  };
  const request = { name: `the schedule ${name}`, path: `/schedules/${segment(name)}`, owner: declared?.owner };
  // A stored default, such as a random id, would be the same for all firings.
  const perFiring = { fixesDefaults: false };
  if (!(work instanceof Draft)) {
    const encode = (drafts?: Draft[]): string =>
      withMember(timing, "workflow", work.encodeForSchedule(!!declared, drafts));
    const checkedBody = async (): Promise<string> => encode(await work.checkedDrafts(perFiring));
    return { ...request, body: encode(), checkedBody, drafts: work.drafts };
  }
  const fields = { ...scheduledJob(name, work, declared?.owner), ...timing };
  const checkedBody = async (): Promise<string> => {
    const draft = await work.checked(perFiring);
    return withPayload(await withCallersKey(fields, draft), draft.json);
  };
  return { ...request, body: withPayload(fields, work.json), checkedBody, drafts: [work] };
}

/** Returns the keys that describe the job of a schedule, except its payload. */
function scheduledJob(schedule: string, draft: Draft, owner: string | undefined): object {
  const { kind, options } = draft;
  const refused = (["delay", "runAt", "expiresIn", "expiresAt", "idempotencyKey", "mustRoute"] as const).find(
    (key) => options[key],
  );
  if (refused) throw new TypeError(`the job of the schedule ${schedule} cannot have the option ${refused}`);
  return { ...draft.fieldsWith({ ...markedBy(owner, options), delay: undefined }), ...publishFields(kind, options) };
}
