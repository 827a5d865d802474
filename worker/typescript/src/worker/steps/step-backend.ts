// The requests that a running job makes under its lease. The fake of `windlass-queue/testing` also implements them.

import { withMember } from "../../common.js";
import { lacksRoute, segment } from "../../transport.js";
import { allPages, type Call, serverTime, ServerWorkflows, type WorkflowBackend } from "../../workflow/backend.js";
import type { Delivery } from "../protocol.js";

/** Its value is `wake` once the handler has called `onCancel`, and `woken` in the runs after a cancellation. */
export const ON_CANCEL_HEADER = "windlass-on-cancel";

/** The keys of a step in the HTTP API that this package reads. */
export interface StepJson {
  name: string;
  state: "saved" | "suspended" | "signalled" | "timed_out";
  value: unknown;
  /** When it was last written, in milliseconds. */
  at: number;
  deadline?: number | null;
}

/** A wait in the HTTP API. With `signals`, its value is `{ signal, value }` of the first. */
export interface WaitJson {
  name: string;
  timeout_ms?: number;
  until_ms?: number;
  signals?: string[];
}

/** Returns the timeout of a wait that begins `now`. */
export const timeoutIn = ({ timeout_ms, until_ms }: WaitJson, now = Date.now()): number | undefined =>
  until_ms === undefined ? timeout_ms : Math.max(until_ms - now, 0);

/** The names that a save deletes in the same commit. `waits` also names signals. */
export interface Forget {
  steps: string[];
  waits: string[];
}

export interface SaveOptions {
  forget?: Forget;
  /** Further waits to delete, whose signals stay. */
  abandon?: string[];
  /** A series that takes no further signals. */
  close?: string;
  keepsAttempts?: boolean;
  mayRace?: boolean;
}

export interface StepBackend {
  /** The workflows of the job's namespace. */
  readonly workflows: WorkflowBackend;
  load(): Promise<StepJson[]>;
  /** `cancelled` means that the job should be released for its compensation. */
  save(name: string, json: string, options: SaveOptions): Promise<{ cancelled?: boolean; expired?: boolean }>;
  /** Returns the waits that have ended, or none if the job is suspended. An older server gets only the first. */
  wait(waits: WaitJson[], keepsAttempts: boolean): Promise<StepJson[]>;
  now(): Promise<number>;
  wakeOnCancel(): Promise<void>;
  /** Returns whether the job was cancelled after `wakeOnCancel`. */
  isCancelRequested(): Promise<boolean>;
}

export function serverSteps({ id, queue, lease }: Delivery, call: Call): StepBackend {
  const path = `/jobs/${id}/steps`;
  const post = <Body>(route: string, expects: string, fields?: object, optional?: object): Promise<Body> => {
    const body = JSON.stringify({ lease, ...fields, ...optional });
    const olderBody = optional && JSON.stringify({ lease, ...fields });
    return call({ method: "POST", path: `/jobs/${id}/${route}`, body, olderBody, expects });
  };
  return {
    workflows: new ServerWorkflows(call),
    load: () => allPages(call, path, "steps", { queue }),
    save(name, json, { forget, abandon, close, keepsAttempts, mayRace }) {
      const encode = (optional?: object): string => withMember({ lease, forget, close, ...optional }, "value", json);
      const body = encode({ abandon, keep_attempts: keepsAttempts || undefined });
      const olderBody = abandon || keepsAttempts ? encode() : undefined;
      return call({ method: "PUT", path: `${path}/${segment(name)}`, body, olderBody, expects: "count", mayRace });
    },
    async wait(waits, keepsAttempts) {
      const [{ name, signals, until_ms }] = waits;
      const optional = keepsAttempts ? { keep_attempts: true } : undefined;
      try {
        if (waits.length > 1 || until_ms || optional)
          return (await post<{ ended: StepJson[] }>("waits", "ended", { waits }, optional)).ended;
      } catch (error) {
        if (!lacksRoute(error)) throw error;
      }
      const step = await post<StepJson>(`steps/${segment(name)}/wait`, "state", {
        timeout_ms: timeoutIn(waits[0]),
        signals,
      });
      return step.state === "suspended" ? [] : [step];
    },
    now: async () => (await serverTime(call)) ?? Date.now(),
    wakeOnCancel: () => post("wake-on-cancel", "count"),
    async isCancelRequested() {
      const path = `/jobs/${id}?queue=${encodeURIComponent(queue)}`;
      const { headers } = await call<{ headers: [string, string][] }>({ method: "GET", path, expects: "headers" });
      return new Map(headers).get(ON_CANCEL_HEADER) === "requested";
    },
  };
}
