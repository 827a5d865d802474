// Finds and kills the descendants of a process. Without Linux's /proc, none are found.

import { readdirSync, readFileSync } from "node:fs";
import { orElse } from "../../common.js";

export interface ProcessInfo {
  pid: number;
  parent: number;
  session: number;
  /** The start time, which distinguishes the process from a later one with the same id. */
  startedAt: string;
}

/** Returns the living descendants of these processes, parents first. */
export function descendantsOf(roots: number[]): ProcessInfo[] {
  if (roots.length === 0) return [];
  const all = allProcesses();
  const tree = new Set(roots);
  const found: ProcessInfo[] = [];
  for (const member of tree) {
    for (const info of all) {
      if (info.parent !== member || tree.has(info.pid)) continue;
      tree.add(info.pid);
      found.push(info);
    }
  }
  return found;
}

/**
 * Returns the living processes in the session of `leader`. They stay in it when they lose their parent or change their
 * group.
 */
export function sessionOf(leader: number): ProcessInfo[] {
  return allProcesses().filter(({ session }) => session === leader);
}

export function isAlive({ pid, startedAt }: ProcessInfo): boolean {
  return infoOf(pid)?.startedAt === startedAt;
}

/** Returns whether a process leads a process group, as one that was started with `detached` does. */
export function leadsGroup(pid: number): boolean {
  return orElse(() => process.kill(-pid, 0), false);
}

/** Kills processes and their descendants. The command of `exec`, for example, is a child of its shell. */
export function killTrees(roots: number[]): void {
  [...roots, ...descendantsOf(roots).map(({ pid }) => pid)].forEach(kill);
}

/** Kills a process, or with a negative id a process group. */
export function kill(id: number): void {
  // This fails if the process has already ended.
  orElse(() => process.kill(id, "SIGKILL"), false);
}

function allProcesses(): ProcessInfo[] {
  return orElse(() => readdirSync("/proc"), [])
    .map(Number)
    .filter(Number.isInteger)
    .flatMap((pid) => infoOf(pid) ?? []);
}

/** Returns undefined for a process that has ended, even if its parent has not collected it. */
export function infoOf(pid: number): ProcessInfo | undefined {
  const stat = orElse(() => readFileSync(`/proc/${pid}/stat`, "utf8"), "");
  // The fields follow the name, which is in parentheses and may contain any character.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return stat === "" || fields[0] === "Z"
    ? undefined
    : { pid, parent: Number(fields[1]), session: Number(fields[3]), startedAt: fields[19] };
}
