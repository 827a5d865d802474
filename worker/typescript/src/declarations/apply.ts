// Stores the declarations of a client, and deletes the schedules that its application no longer declares.

import type { Windlass } from "../client/windlass.js";
import { ownersOf } from "./pruning.js";
import { store } from "./store.js";

/**
 * The clients of this process that have declared each schedule of an application. The references are strong, so that
 * pruning does not depend on the garbage collector. A client replaces an earlier one with the same destination, which
 * bounds their number.
 */
const declarers = new Map<string, Map<string, Windlass>>();

const keyOf = (client: Windlass, schedule: string): string => JSON.stringify([client.producer.name, schedule]);

/** Call this when a client has declared a schedule. */
export function noteSchedule(client: Windlass, schedule: string): void {
  if (client.producer.name === undefined) return;
  const key = keyOf(client, schedule);
  declarers.set(key, (declarers.get(key) ?? new Map<string, Windlass>()).set(client.producer.destination, client));
}

/**
 * Clients with the same name are parts of one application. Servers are not compared, because one server can have
 * several URLs.
 */
function isDeclared(client: Windlass, schedule: string): boolean {
  const mayOverlap = ({ producer: { namespaces } }: Windlass): boolean =>
    namespaces.length === 0 || namespaces.some((name) => client.producer.namespaces.includes(name));
  const namesakes = [...(declarers.get(keyOf(client, schedule))?.values() ?? [])].filter(mayOverlap);
  return [client, ...namesakes].some(({ declarations }) => declarations.hasSchedule(schedule));
}

/** Implements {@link Windlass.apply}. */
export async function applyDeclarations(client: Windlass, prune: boolean): Promise<void> {
  const { name, log, members } = client.producer;
  if (prune && name === undefined)
    throw new TypeError('prune needs the name of the application, as in new Windlass({ name: "shop" })');
  for (const [index, member] of members.entries()) {
    for (const declaration of client.declarations.list(index === 0))
      await store(client.producer, member, declaration, "apply");
  }
  if (!prune || name === undefined) return;
  for (const schedule of await members[0].schedules()) {
    if (!ownersOf(schedule).includes(name) || isDeclared(client, schedule.name)) continue;
    if (await members[0].deleteSchedule(schedule.name))
      log("info", `deleted the schedule ${schedule.name}, which ${name} no longer declares`);
  }
}
