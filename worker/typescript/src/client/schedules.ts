// Reads and steers the schedules that the server has stored.

import { trimmedName } from "../common.js";
import { segment } from "../transport.js";
import type { Backend } from "./backend.js";

/** A stored schedule at one moment, as {@link Windlass.schedules} returns it. */
export interface ScheduleStatus {
  /** The schedule's name. */
  name: string;
  /** The cron expression, or undefined if the schedule has an interval. */
  cron: string | undefined;
  /** The interval in milliseconds, or undefined if the schedule has a cron expression. */
  every: number | undefined;
  /** The time zone. */
  zone: string;
  /** The kind of its jobs, or undefined if it starts a workflow. */
  kind: string | undefined;
  /** Whether the schedule is paused. */
  paused: boolean;
  /** The planned time of the last firing, or undefined before the first. */
  lastFired: Date | undefined;
  /** The times of the next firings, at most five. */
  next: Date[];
  /** Why the schedule cannot fire, or why it has skipped its last time. */
  error: string | undefined;
}

interface StatusJson extends Omit<ScheduleStatus, "every" | "lastFired" | "next"> {
  every_ms?: number;
  last_fired: number | null;
  next: number[];
}

export async function listSchedules(backend: Backend): Promise<ScheduleStatus[]> {
  const all = await backend.callSchedules<StatusJson[]>({ method: "GET", path: "/schedules", isList: true });
  return all.map(({ name, cron, every_ms, zone, kind, paused, last_fired, next, error }) => ({
    name,
    cron,
    every: every_ms,
    zone,
    kind,
    paused,
    lastFired: last_fired === null ? undefined : new Date(last_fired),
    next: next.map((time) => new Date(time)),
    error,
  }));
}

const pathOf = (name: string, action: string): string =>
  `/schedules/${segment(trimmedName("the name of a schedule", name))}/${action}`;

export async function steerSchedule(backend: Backend, name: string, action: "pause" | "resume"): Promise<void> {
  await backend.callSchedules({ method: "POST", path: pathOf(name, action), expects: "name" });
}

export async function triggerSchedule(backend: Backend, name: string): Promise<string> {
  const request = { method: "POST", path: pathOf(name, "trigger"), expects: "id", isOnceOnly: true };
  return (await backend.callSchedules<{ id: string }>(request)).id;
}
