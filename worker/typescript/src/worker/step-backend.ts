// The requests that a running job makes under its lease. The fake of `windlass-queue/testing` also implements them.

import { segment } from "../connection.js";
import { allPages, type Call, ServerWorkflows, type WorkflowBackend } from "../workflow/backend.js";
import type { Delivery } from "./protocol.js";

/** The keys of a step in the HTTP API that this package reads. */
export interface StepJson {
  name: string;
  state: "saved" | "suspended" | "signalled" | "timed_out";
  value: unknown;
}

export interface StepBackend {
  /** The workflows of the job's namespace. */
  readonly workflows: WorkflowBackend;
  load(): Promise<StepJson[]>;
  save(name: string, json: string): Promise<void>;
  /** The state `suspended` means that the lease has ended. */
  wait(name: string, timeoutMs: number | undefined): Promise<StepJson>;
}

export function serverSteps({ id, queue, lease }: Delivery, call: Call): StepBackend {
  const path = `/jobs/${id}/steps`;
  return {
    workflows: new ServerWorkflows(call),
    load: () => allPages(call, path, "steps", { queue }),
    save: (name, json) => call({ method: "PUT", path: `${path}/${segment(name)}`, body: `{"lease":${JSON.stringify(lease)},"value":${json}}`, expects: "count" }),
    wait: (name, timeoutMs) => call({ method: "POST", path: `${path}/${segment(name)}/wait`, body: JSON.stringify({ lease, timeout_ms: timeoutMs }), expects: "state" }),
  };
}
