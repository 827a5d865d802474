// Starts the jobs of `runAll` as a workflow with one batch, and reads their results from its signal.

import { hasCode, WindlassError } from "../errors.js";
import { type Draft, draftOf } from "../job-type.js";
import type { Producer } from "../producer.js";
import { validate } from "../schema.js";
import { addAll } from "../workflow/additions.js";
import type { WorkflowBackend, WorkflowSpec } from "../workflow/backend.js";

const NODE = "jobs";

/** Every request can be repeated, so a run continues where a crash has ended the one before. */
export async function startChildren(producer: Producer, backend: WorkflowBackend, parent: Omit<NonNullable<WorkflowSpec["parent"]>, "node">, drafts: Draft[]): Promise<void> {
  const { id } = await backend.start({ parent: { ...parent, node: NODE }, nodes: [{ name: NODE, batch: { results: true } }] });
  let additions = 0;
  try {
    await addAll({ producer, backend, workflow: id, node: NODE }, drafts, () => `addition-${additions++}`, draftOf);
    await backend.close(id, NODE);
  } catch (error) {
    // The batch has ended or was cancelled, and the signal says which.
    if (!hasCode(error, "conflict")) throw error;
  }
}

/** Returns the list in the signal of the batch, or throws its error. */
export function resultsIn(name: string, signal: unknown): unknown[] {
  const { result, error = "the signal with this name was not sent by the batch" } = Object(signal);
  if (!Array.isArray(result)) throw new WindlassError("batch_failed", `runAll(${JSON.stringify(name)}) has no results: ${error}`);
  return result;
}

/** Passes each result through the schema of its job. With `mayFail`, null stands for a job that has not succeeded. */
export async function checkedResults(results: unknown[], drafts: Draft[], mayFail: boolean): Promise<unknown[]> {
  const checked: unknown[] = [];
  for (const [index, { kind, type }] of drafts.entries()) {
    const result = results[index];
    checked.push(type.resultSchema && !(mayFail && result === null) ? await validate(type.resultSchema, result, kind, "result") : result);
  }
  return checked;
}
