// The requests that a running job makes under its lease. The fake of `windlass-queue/testing` also implements them.

import { withMember } from "../../common.js";
import { segment } from "../../transport.js";
import { allPages, type Call, ServerWorkflows, type WorkflowBackend } from "../../workflow/backend.js";
import type { Delivery } from "../protocol.js";

/** Its value is `wake` once the handler has called `onCancel`, and `woken` in the runs after a cancellation. */
export const ON_CANCEL_HEADER = "windlass-on-cancel";

/** The keys of a step in the HTTP API that this package reads. */
export interface StepJson {
  name: string;
  state: "saved" | "suspended" | "signalled" | "timed_out";
  value: unknown;
  /** When it was last written, in milliseconds. */
  at?: number | undefined;
}

/** The names that a save deletes in the same commit. `waits` also names signals. */
export interface Forget {
  steps: string[];
  waits: string[];
}

export interface SaveOptions {
  forget: Forget | undefined;
  keepsAttempts: boolean;
  mayRace: boolean;
}

export interface StepBackend {
  /** The workflows of the job's namespace. */
  readonly workflows: WorkflowBackend;
  load(): Promise<StepJson[]>;
  /** `cancelled` means that the job should be released for its compensation. */
  save(name: string, json: string, options: SaveOptions): Promise<{ cancelled?: boolean }>;
  /**
   * The state `suspended` means that the lease has ended. With `signals`, the value is `{ signal, value }` of the
   * first.
   */
  wait(name: string, timeoutMs: number | undefined, signals?: string[]): Promise<StepJson>;
  wakeOnCancel(): Promise<void>;
}

export function serverSteps({ id, queue, lease }: Delivery, call: Call): StepBackend {
  const path = `/jobs/${id}/steps`;
  return {
    workflows: new ServerWorkflows(call),
    load: () => allPages(call, path, "steps", { queue }),
    save(name, json, { forget, keepsAttempts, mayRace }) {
      const body = withMember({ lease, forget }, "value", json);
      const keeping = keepsAttempts && {
        body: withMember({ lease, forget, keep_attempts: true }, "value", json),
        olderBody: body,
      };
      return call({ method: "PUT", path: `${path}/${segment(name)}`, body, ...keeping, expects: "count", mayRace });
    },
    wait: (name, timeoutMs, signals) =>
      call({
        method: "POST",
        path: `${path}/${segment(name)}/wait`,
        body: JSON.stringify({ lease, timeout_ms: timeoutMs, signals }),
        expects: "state",
      }),
    wakeOnCancel: () =>
      call({ method: "POST", path: `/jobs/${id}/wake-on-cancel`, body: JSON.stringify({ lease }), expects: "count" }),
  };
}
