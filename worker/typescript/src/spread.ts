// The backend that spreads jobs over several namespaces.

import { type Backend, type EncodedJob, type Fields, type JobJson, serverBackend } from "./backend.js";
import { nameList } from "./check.js";
import { type Endpoint, inNamespace } from "./endpoint.js";
import { hasCode, WindlassError } from "./errors.js";
import type { Fetch } from "./fetch-transport.js";
import { insertRows, type Query } from "./outbox.js";
import { idBytes, jobBytes, Rendezvous } from "./rendezvous.js";

const NAMESPACES_MAX = 64;
/** The errors that come from the namespace that has the job. */
const HOLDER_CODES = ["conflict", "timeout", "queue_full"];

/** Validates the option `spread`. */
export function namespaceNames(spread: string | readonly string[]): string[] {
  const names = nameList("spread", nameList("spread", spread).join(","));
  if (names.length < 1 || names.length > NAMESPACES_MAX) throw new TypeError(`spread must name 1 to ${NAMESPACES_MAX} namespaces`);
  for (const [index, name] of names.entries()) {
    if (!/^[a-z\d][\w.-]{0,62}$/i.test(name)) {
      const rule = "up to 63 ASCII letters, digits and _.- and begins with a letter or digit";
      throw new TypeError(`spread has ${JSON.stringify(name)}, but the name of a namespace has ${rule}`);
    }
    if (names.indexOf(name) < index) throw new TypeError(`spread names the namespace ${name} twice`);
  }
  return names;
}

export function openBackend(endpoint: Endpoint, names: readonly string[] | undefined, giveUpMs: number, fetch: Fetch | undefined): Backend | Spread {
  const members = (names?.map((name) => inNamespace(endpoint, name)) ?? [endpoint]).map((own) => serverBackend(own, giveUpMs, fetch));
  return names && names.length > 1 ? new Spread(names, members) : members[0];
}

/** The operations that need not know a job's namespace. */
export type AnyNamespace = Pick<Backend, "insert" | "get" | "wait" | "cancel" | "update" | "retry" | "signal" | "send" | "terminate" | "reset" | "find" | "purge">;

/** Has a backend for each namespace. Requests about a job search all of them, beginning with the most likely. */
export class Spread implements AnyNamespace {
  /** In the order of the option `spread`. */
  readonly members: readonly Backend[];
  readonly #rendezvous: Rendezvous;

  constructor(names: readonly string[], members: readonly Backend[]) {
    this.members = members;
    this.#rendezvous = new Rendezvous(names);
  }

  /** Returns the backend that stores a job or publishes a message. */
  async memberFor(job: Fields, id: string): Promise<Backend> {
    return this.members[this.#rendezvous.choose(await jobBytes(job, id))];
  }

  /** Returns the backend that has a workflow and all of its jobs. */
  memberForWorkflow(name: string): Backend {
    return this.members[this.#rendezvous.choose(new TextEncoder().encode(name))];
  }

  insert(jobs: EncodedJob[], query: Query): Promise<void> {
    return insertRows(jobs, query);
  }

  get(id: string, queue: string | undefined): Promise<JobJson> {
    return this.#searchById(id, (member) => member.get(id, queue));
  }

  wait(id: string, queue: string | undefined, waitMs: number, signal?: AbortSignal): Promise<JobJson> {
    return this.#searchById(id, (member) => member.wait(id, queue, waitMs, signal));
  }

  cancel(id: string, queue: string | undefined): Promise<void> {
    return this.#searchById(id, (member) => member.cancel(id, queue));
  }

  update(id: string, queue: string | undefined, changes: Fields): Promise<void> {
    return this.#searchById(id, (member) => member.update(id, queue, changes));
  }

  retry(id: string, queue: string | undefined, resetAttempts: boolean): Promise<void> {
    return this.#searchById(id, (member) => member.retry(id, queue, resetAttempts));
  }

  signal(id: string, queue: string | undefined, name: string, json: string): Promise<{ duplicate: boolean }> {
    return this.#searchById(id, (member) => member.signal(id, queue, name, json));
  }

  send(id: string, queue: string | undefined, series: string, json: string, key: string): Promise<{ duplicate: boolean }> {
    return this.#searchById(id, (member) => member.send(id, queue, series, json, key));
  }

  terminate(id: string, queue: string | undefined): Promise<void> {
    return this.#searchById(id, (member) => member.terminate(id, queue));
  }

  reset(id: string, queue: string | undefined, table: "steps" | "signals", name: string): Promise<void> {
    return this.#searchById(id, (member) => member.reset(id, queue, table, name));
  }

  /** The holder of the key may have a group, and so be in any namespace. */
  async find(job: Fields): Promise<string | undefined> {
    const find = async (member: Backend): Promise<string> => (await member.find(job)) ?? Promise.reject(new WindlassError("not_found", ""));
    return this.#search(await this.memberFor(job, ""), find).catch((error) => (hasCode(error, "not_found") ? undefined : Promise.reject(error)));
  }

  async purge(queue: string, all: boolean): Promise<number> {
    return (await this.#whereQueueExists((member) => member.purge(queue, all))).reduce((sum, count) => sum + count, 0);
  }

  async setPaused(queue: string, isPaused: boolean): Promise<void> {
    await this.#whereQueueExists((member) => member.setPaused(queue, isPaused));
  }

  async #whereQueueExists<Response>(request: (member: Backend) => Promise<Response>): Promise<Response[]> {
    const results = await Promise.allSettled(this.members.map(request));
    const errors = results.flatMap((result) => (result.status === "rejected" ? [result.reason] : []));
    // A queue exists only in the namespaces that have had one of its jobs or settings.
    if (errors.length === results.length || errors.some((error) => !hasCode(error, "not_found"))) throw errorToThrow(errors);
    return results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
  }

  #searchById<Response>(id: string, request: (member: Backend) => Promise<Response>): Promise<Response> {
    return this.#search(this.members[this.#rendezvous.choose(idBytes(id))], request);
  }

  /** Throws `not_found` only if every namespace says so, so that a job is not taken for lost during an outage. */
  async #search<Response>(likely: Backend, request: (member: Backend) => Promise<Response>): Promise<Response> {
    const errors: unknown[] = [];
    for (const member of new Set([likely, ...this.members])) {
      try {
        return await request(member);
      } catch (error) {
        if (!(error instanceof WindlassError) || HOLDER_CODES.includes(error.code)) throw error;
        errors.push(error);
      }
    }
    throw errorToThrow(errors);
  }
}

function errorToThrow(errors: unknown[]): unknown {
  return errors.find((error) => !hasCode(error, "not_found")) ?? errors[0];
}
