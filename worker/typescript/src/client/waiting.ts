// Describes the waits at which a job is suspended.

/** The members that all entries of {@link JobStatus.waitingFor} have. */
export interface Wait<Type extends string> {
  /** The purpose of the wait. */
  type: Type;
  /** The name of the wait. For `step_retry` it is the name of the step, and for `budget` that of the budget. */
  name: string;
  /** When the wait ends at the latest. It is absent if there is no limit. */
  until?: Date;
}

/** A call of `waitFor`, `waitForFirst` or `receive`. */
export interface SignalWait extends Wait<"signal"> {
  /** The signals whose first ends the wait. It is absent if the signal has the name of the wait. */
  signals?: string[];
}

/** The backoff of a `tryStep`. */
export interface StepRetryWait extends Wait<"step_retry"> {
  /** The signal that ends the backoff early. */
  signal: string;
  /** The number of tries that have failed. */
  failures: number;
  /** The error of the last try. */
  error: string;
}

/** A call of `runAll`. */
export interface ChildrenWait extends Wait<"children"> {
  /** The id of the children's workflow, for {@link Windlass.getWorkflow}. */
  workflow: string;
  /** The number of children that have not ended. */
  pending: number;
  /** The number of dead children. */
  dead: number;
  /** The state of the children, as a sentence with the last error. */
  reason: string;
}

/** A step whose budget has no room. */
export interface BudgetWait extends Wait<"budget"> {
  /** The job's place in the line and the rate that holds it back, as a sentence. */
  reason: string;
}

/** One of the waits at which a job is suspended. The first that ends makes the job ready. */
export type WaitingFor = SignalWait | Wait<"sleep"> | StepRetryWait | ChildrenWait | BudgetWait;

type InMilliseconds<Entry> = Entry extends WaitingFor ? Omit<Entry, "until"> & { until?: number } : never;

export type WaitingJson = InMilliseconds<WaitingFor>;

export function waitingOf({ until, ...rest }: WaitingJson): WaitingFor {
  return until === undefined ? rest : { ...rest, until: new Date(until) };
}
