// The requests that a running job makes under its lease. The fake server of `windlass-queue/testing`
// implements the same interface.

import type { Amounts, Cost } from "../../client/budget.js";
import { withMember } from "../../common.js";
import { segment } from "../../transport.js";
import { allPages, type Call, ServerWorkflows, type WorkflowBackend } from "../../workflow/backend.js";
import type { Delivery } from "../protocol.js";

/** Its value is `wake` once the handler has called `onCancel`, and `woken` in the runs after a cancellation. */
export const ON_CANCEL_HEADER = "windlass-on-cancel";

/** A job has this header if its steps and waits return in the order of their stored times. */
export const ORDER_HEADER = "windlass-step-order";
/** A JSON list with the name of each call that has come after a suspension and woken the job. */
export const LATE_CALLS_HEADER = "windlass-late-calls";

/** The keys of a step in the HTTP API that this package reads. */
export interface StepJson {
  name: string;
  state: "saved" | "suspended" | "signalled" | "timed_out";
  value: unknown;
  /** When it was last written, in milliseconds. */
  at: number;
  deadline?: number | null;
}

/**
 * A wait in the HTTP API. With `signals`, its value is the `{ signal, value }` of the first signal that
 * arrives.
 */
export interface WaitJson {
  name: string;
  timeout_ms?: number;
  until_ms?: number;
  signals?: string[];
  /** How `waiting_for` shows the wait. It is absent for signals, children and budgets. */
  type?: "sleep" | "step_retry";
  /** With `step_retry`: the name of the step. */
  step?: string;
}

/** The names that a save deletes in the same commit. `waits` also names signals. */
export interface Forget {
  steps: string[];
  waits: string[];
}

export interface SaveOptions {
  forget?: Forget;
  /** Further waits to delete. Unlike with `forget`, signals with these names are kept. */
  abandon?: string[];
  /** The name of a series to close, so that it accepts no further signals. */
  close?: string;
  keepsAttempts?: boolean;
  mayRace?: boolean;
  /**
   * The earliest time that the server may give to the record. The response then has the actual time in `at`.
   */
  notBefore?: number;
}

/** The id of a draw, or else the wait to begin before drawing again. */
export type Drawn = { draw: string } | { draw: null; wait: { name: string; timeout_ms: number } };

export interface StepBackend {
  /** The workflows of the job's namespace. */
  readonly workflows: WorkflowBackend;
  load(): Promise<StepJson[]>;
  /**
   * Saves a record. In the response, `cancelled` means that the job should be released for its compensation.
   */
  save(
    name: string,
    json: string,
    options: SaveOptions,
  ): Promise<{ cancelled?: boolean; expired?: boolean; at?: number }>;
  /**
   * Returns the waits that have ended. If none has, the server suspends the job, and the list is empty.
   */
  wait(waits: WaitJson[], keepsAttempts: boolean, notBefore?: number): Promise<StepJson[]>;
  /** Like `wait`, but the job keeps its lease. The waits that have not ended will end after `notBefore`. */
  check(waits: WaitJson[], notBefore: number): Promise<{ ended: StepJson[]; cancelled?: boolean }>;
  /** Wakes the suspended job, because its handler has made a call with this name. */
  wake(name: string): Promise<unknown>;
  /** Cancels the children of a wait, if it has any that have not ended. */
  cancelChildren(step: string): Promise<unknown>;
  draw(step: string, number: number, cost: Cost): Promise<Drawn>;
  correct(draw: string, used: Amounts): Promise<unknown>;
  now(): Promise<number>;
  wakeOnCancel(): Promise<void>;
  /** Returns whether the job was cancelled after `wakeOnCancel`. */
  isCancelRequested(): Promise<boolean>;
}

export function serverSteps({ id, queue, lease }: Delivery, call: Call): StepBackend {
  const path = `/jobs/${id}/steps`;
  const post = <Body>(route: string, expects: string, fields?: object): Promise<Body> =>
    call({ method: "POST", path: `/jobs/${id}/${route}`, body: JSON.stringify({ lease, ...fields }), expects });
  return {
    workflows: new ServerWorkflows(call),
    load: () => allPages(call, path, "steps", { queue }),
    save(name, json, { forget, abandon, close, keepsAttempts, mayRace, notBefore }) {
      const fields = {
        lease,
        forget,
        close,
        abandon,
        keep_attempts: keepsAttempts || undefined,
        not_before_ms: notBefore,
      };
      const body = withMember(fields, "value", json);
      return call({ method: "PUT", path: `${path}/${segment(name)}`, body, expects: "count", mayRace });
    },
    async wait(waits, keepsAttempts, not_before_ms) {
      const fields = { waits, not_before_ms, keep_attempts: keepsAttempts || undefined };
      return (await post<{ ended: StepJson[] }>("waits", "ended", fields)).ended;
    },
    check: (waits, not_before_ms) => post("waits", "ended", { waits, suspend: false, not_before_ms }),
    wake(name) {
      const body = JSON.stringify({ lease, name });
      return call({ method: "POST", path: `/jobs/${id}/wake`, body, expects: "count", outlivesLease: true });
    },
    cancelChildren: (step) => post(`children/${segment(step)}/cancel`, "count"),
    draw: (step, number, cost) => post("draws", "draw", { step, try: number, ...cost }),
    correct: (draw, used) =>
      call({
        method: "PUT",
        path: `/jobs/${id}/draws/${draw}`,
        body: JSON.stringify({ lease, used }),
        expects: "count",
      }),
    now: async () => (await call<{ now_ms: number }>({ method: "GET", path: "/time", expects: "now_ms" })).now_ms,
    wakeOnCancel: () => post("wake-on-cancel", "count"),
    async isCancelRequested() {
      const path = `/jobs/${id}?queue=${encodeURIComponent(queue)}`;
      const { headers } = await call<{ headers: [string, string][] }>({ method: "GET", path, expects: "headers" });
      return new Map(headers).get(ON_CANCEL_HEADER) === "requested";
    },
  };
}
