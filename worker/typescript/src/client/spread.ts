// Spreads jobs over several namespaces.

import { type Eager, hasCode, ifCode, nameList, quote, WindlassError } from "../common.js";
import type { Backend, Fields } from "./backend.js";
import { idBytes, jobBytes, Rendezvous } from "./rendezvous.js";

const NAMESPACES_MAX = 64;
/** The errors that come from the namespace that has the job. */
const HOLDER_CODES = ["conflict", "timeout", "queue_full"];

type MemberCall<Response> = (member: Backend) => Promise<Response>;

/** Validates the option `spread`. */
export function namespaceNames(spread: string | readonly string[]): string[] {
  const names = nameList("spread", nameList("spread", spread).join(","));
  if (names.length < 1 || names.length > NAMESPACES_MAX)
    throw new TypeError(`spread must name 1 to ${NAMESPACES_MAX} namespaces`);
  for (const [index, name] of names.entries()) {
    if (!/^[a-z\d][\w.-]{0,62}$/i.test(name)) {
      const rule = "up to 63 ASCII letters, digits and _.- and begins with a letter or digit";
      throw new TypeError(`spread has ${quote(name)}, but the name of a namespace has ${rule}`);
    }
    if (names.indexOf(name) < index) throw new TypeError(`spread names the namespace ${name} twice`);
  }
  return names;
}

/** The backends of a client: one for each namespace of the option `spread`, or else a single one. */
export class Namespaces {
  /** In the order of the option `spread`. */
  readonly members: readonly Backend[];
  readonly #rendezvous: Rendezvous;

  constructor(members: readonly Backend[], names: readonly string[] = [""]) {
    this.members = members;
    this.#rendezvous = new Rendezvous(names);
  }

  /** Returns the backend that stores a job or publishes a message. */
  memberFor(job: Fields, id: string): Eager<Backend> {
    return this.members.length === 1
      ? this.members[0]
      : jobBytes(job, id).then((bytes) => this.members[this.#rendezvous.choose(bytes)]);
  }

  /** Returns the backend that has a workflow and all of its jobs. */
  memberForWorkflow(name: string): Backend {
    return this.members[this.#rendezvous.choose(new TextEncoder().encode(name))];
  }

  async find(job: Fields): Promise<string | undefined> {
    const find = async (member: Backend): Promise<string> =>
      (await member.find(job)) ?? Promise.reject(new WindlassError("not_found", ""));
    return this.searchByKey(job, find).catch(ifCode("not_found"));
  }

  /** Like `searchById`, for the holder of a unique key. It may have a group, and so be in any namespace. */
  async searchByKey<Response>(job: Fields, request: MemberCall<Response>): Promise<Response> {
    return this.#search(await this.memberFor(job, ""), request);
  }

  /** Sends a request about a queue to each namespace, and returns the responses of those that have the queue. */
  async whereQueueExists<Response>(request: MemberCall<Response>): Promise<Response[]> {
    const results = await Promise.allSettled(this.members.map(request));
    const errors = results.flatMap((result) => (result.status === "rejected" ? [result.reason] : []));
    // A queue exists only in the namespaces that have had one of its jobs or settings.
    if (errors.length === results.length || errors.some((error) => !hasCode(error, "not_found")))
      throw errorToThrow(errors);
    return results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
  }

  /** Sends a request about a job to the namespaces in turn, beginning with the most likely one. */
  searchById<Response>(id: string, request: MemberCall<Response>): Promise<Response> {
    if (this.members.length === 1) return request(this.members[0]);
    return this.#search(this.members[this.#rendezvous.choose(idBytes(id))], request);
  }

  /** Throws `not_found` only if every namespace says so, so that a job is not taken for lost during an outage. */
  async #search<Response>(likely: Backend, request: MemberCall<Response>): Promise<Response> {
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
