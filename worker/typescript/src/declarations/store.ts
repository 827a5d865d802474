// Sends declarations to one namespace. The server decides which of them a starting worker may store.

import type { Backend } from "../client/backend.js";
import { warnIfForeign } from "../client/origin.js";
import type { Producer } from "../client/producer.js";
import { hasCode, WindlassError } from "../common.js";
import { isTransient, type Request } from "../transport.js";
import type { Declaration } from "./declarations.js";
import { ownersOf, type ScheduleJson } from "./pruning.js";

/** The sender of a declaration: a starting worker, `apply()`, or a call that changes a setting at run time. */
type Sender = "worker" | "apply" | "operator";

interface Outcomes {
  may_work: boolean;
  declarations: { warning?: string | null }[];
}

/** Stores a declaration, and returns false if a worker must not take the jobs that it limits yet. */
export async function store(
  producer: Producer,
  backend: Backend,
  { name, path, body, queue, isBudget, owner, checkedBody, drafts = [] }: Declaration,
  sender: Sender,
  warn = (message: string): void => producer.log("warn", message),
): Promise<boolean> {
  const send = <Response>(request: Request): Promise<Response | undefined> =>
    // A worker must not wait for room that only its own jobs can make.
    backend.setting<Response>({ ...request, failsIfFull: sender === "worker" || undefined }).catch((error) => {
      if (error instanceof WindlassError && !isTransient(error))
        error.message = `cannot store ${name}: ${error.message}`;
      throw error;
    });
  if (queue !== undefined || isBudget) {
    const as_declaration = isBudget ? undefined : sender !== "operator";
    const fields = { ...JSON.parse(body), apply: sender !== "worker", as_declaration };
    const outcomes = await send<Outcomes>({ method: "POST", path, body: JSON.stringify(fields), expects: "may_work" });
    for (const { warning } of outcomes?.declarations ?? []) if (warning) warn(warning);
    return outcomes?.may_work ?? true;
  }
  if (checkedBody) {
    const read = (): Promise<ScheduleJson | undefined> =>
      send<ScheduleJson>({ method: "GET", path, expects: "name" }).catch((error) =>
        hasCode(error, "not_found", "denied") ? undefined : Promise.reject(error),
      );
    const stored = owner === undefined ? undefined : await read();
    const other = stored && ownersOf(stored).find((name) => name !== owner);
    if (other)
      throw new WindlassError(
        "conflict",
        `${name} belongs to the application ${other}; rename yours, or delete that one first`,
      );
    for (const draft of drafts) warnIfForeign(draft, producer);
    await send({ method: "PUT", path, body: await checkedBody(), expects: "name" });
  } else if (sender === "worker") {
    const others = await send<{ count: number }>({ method: "POST", path: `${path}/topics`, body, expects: "count" });
    if (others?.count)
      warn(`${name} keeps topics that this worker does not declare (${others.count}); apply() removes them`);
  } else {
    await send({ method: "PUT", path, body, expects: "count" });
  }
  return true;
}
