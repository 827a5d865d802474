// Warns when a job that was declared for one namespace is sent to another.

import type { Draft } from "./draft.js";
import type { Producer } from "./producer.js";

/** The warnings that this process has logged. There is one for each kind and pair of namespaces. */
const warned = new Set<string>();

/** It throws no error, because a program may do this on purpose. */
export function warnIfForeign({ kind, origin }: Draft, sender: Producer): void {
  if (origin === undefined || origin === sender) return;
  const [source, target] = [origin.namespaces, sender.namespaces];
  if (source.length === 0 || target.every((name) => source.includes(name))) return;
  const text = `a job of the kind ${kind} was declared for the namespace ${source.join(", ")}, but is sent to ${target.join(", ")}`;
  if (warned.has(text)) return;
  warned.add(text);
  sender.log("warn", `${text}; if that is intended, declare it on the client that sends it`);
}
