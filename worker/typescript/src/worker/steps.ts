// Runs the steps and waits of one run of a handler, and detects their misuse.

import { AsyncLocalStorage } from "node:async_hooks";
import { setImmediate as nextTurn } from "node:timers/promises";
import { checkKeys } from "../check.js";
import type { Duration } from "../duration.js";
import { hasCode, messageOf } from "../errors.js";
import { draftOf, type JobRequest } from "../job-type.js";
import { byteLength, parseValue, stringifyExactly } from "../json.js";
import { boundedDuration, stepName, stepValue } from "../limits.js";
import { Dead } from "../outcomes.js";
import type { Producer } from "../producer.js";
import { checkSchema, validate } from "../schema.js";
import type { WaitOptions } from "../steps.js";
import { unfinishedIn } from "../unfinished.js";
import { addAll, checkedJob, type JobSource, keysByContent, type Keys } from "../workflow/additions.js";
import { checkedResults, resultsIn, startChildren } from "./children.js";
import type { RunningJob } from "./running-job.js";
import type { StepBackend } from "./step-backend.js";
import { StepValues } from "./step-values.js";
import { watch } from "./watched-promise.js";

/** A call of a method by the handler. */
interface Operation {
  /** Describes it in messages, such as `sleep("grace")`. */
  label: string;
  /** The step whose function made the call. */
  inside: Operation | undefined;
  /** Whether a step inside this one has thrown the job's reason to stop. */
  wasStopped?: boolean;
}

/** The step whose function is running. A wait inside it would wait for that step for ever. */
const currentStep = new AsyncLocalStorage<Operation>();

/** Each call returns a new promise, so that the handler that awaits it can be garbage-collected. */
const never = (): Promise<never> => new Promise(() => {});

/** Unwinds an operation after the run has ended. The handler never sees it. */
const RUN_HAS_ENDED = Symbol("the run has ended");
/** Unwinds a step that must not begin because the worker is stopping. The handler never sees it. */
const WORKER_IS_STOPPING = Symbol("the worker is stopping");

export class Steps {
  /** Whether the server may have suspended the job without the response having arrived. */
  isWaitInFlight = false;
  readonly #job: RunningJob;
  readonly #producer: Producer;
  readonly #backend: StepBackend;
  readonly #values: StepValues;
  /** The method that has used each name in this run. */
  readonly #names = new Map<string, string>();
  readonly #unawaited = new Set<Operation>();
  /** The operations that a wait and the end of the run must wait for. The promises never reject. */
  readonly #running = new Map<Operation, Promise<unknown>>();
  #wait: Operation | undefined;
  /** While it is set, no step starts: the wait may turn out to lack its `await`, or may suspend the job. */
  #gate: Promise<unknown> | undefined;
  #hasHandlerEnded = false;
  /** Whether a step was left for the next run. A wait must then not suspend the job, because that would delay the step. */
  #isReleasing = false;
  /** By the step that adds the jobs. A finished step is skipped, so its additions must not shift the keys of the others. */
  readonly #batchKeys = new Map<string, Keys>();

  constructor(job: RunningJob, producer: Producer, backend: StepBackend) {
    this.#job = job;
    this.#producer = producer;
    this.#backend = backend;
    this.#values = new StepValues(backend, "windlass-steps" in job.headers);
  }

  readonly step = (name: string, run: () => unknown): Promise<unknown> =>
    this.#begin("step", name, async (operation) => {
      this.#claim("step", name);
      if (typeof run !== "function") this.#refuse(`${operation.label} needs a function, as in step("charge", () => charge(order))`);
      try {
        return this.#decode(name, await this.#exclusiveOfWaits(operation, () => this.#runStep(operation, name, run)));
      } catch (error) {
        if (error === WORKER_IS_STOPPING) return this.#releaseJob();
        // The handler may catch the error and try the step again.
        this.#names.delete(name);
        throw error;
      }
    });

  readonly save = (name: string, value: unknown): Promise<void> =>
    this.#begin("save", name, async (operation) => {
      this.#claim("save", name);
      const json = this.#encode(name, value);
      await this.#exclusiveOfWaits(operation, async () => {
        await this.#savedJson(name);
        await this.#store(name, json);
      });
    });

  readonly saved = (name: string): Promise<unknown> =>
    this.#begin("saved", name, async () => {
      this.#checked(() => stepName(name));
      const json = await this.#savedJson(name);
      return json === undefined ? undefined : this.#decode(name, json);
    });

  readonly sleep = (name: string, duration: Duration): Promise<void> =>
    this.#beginWait("sleep", name, async (operation) => {
      if (duration === undefined) this.#refuse('sleep() takes a name and a duration, as in sleep("grace", "4d")');
      await this.#outcomeOf(operation, name, this.#checked(() => boundedDuration("the duration", duration)));
    });

  readonly waitFor = (name: string, options: WaitOptions = {}): Promise<unknown> =>
    this.#beginWait("waitFor", name, async (operation) => {
      const timeoutMs = this.#checked(() => {
        checkKeys("waitFor()", options, ["timeout", "schema"]);
        checkSchema("schema", options.schema);
        return options.timeout === undefined ? undefined : boundedDuration("timeout", options.timeout);
      });
      const value = await this.#outcomeOf(operation, name, timeoutMs);
      return value === undefined || !options.schema ? value : validate(options.schema, value, name, "signal");
    });

  readonly runAll = (name: string, jobs: readonly JobRequest[], options: { on?: "success" | "end" } = {}): Promise<unknown[]> =>
    this.#beginWait("runAll", name, async (operation) => {
      const drafts = this.#checked(() => {
        checkKeys("runAll()", options, ["on"]);
        if (![undefined, "success", "end"].includes(options.on)) throw new TypeError('the option on of runAll() must be "success" or "end"');
        if (!Array.isArray(jobs)) throw new TypeError('runAll() takes a name and an array of jobs, as in runAll("thumbs", [shrink.job(photo)])');
        return jobs.map(draftOf);
      });
      const { on = "success" } = options;
      const start = async (): Promise<void> => {
        for (const draft of drafts) await checkedJob(draft);
        await startChildren(this.#producer, this.#backend.workflows, { job: this.#job.id, lease: this.#job.lease, step: name, on }, drafts);
      };
      const results = resultsIn(name, await this.#outcomeOf(operation, name, undefined, start));
      if (results.length !== drafts.length) {
        this.#refuse(`${operation.label} has ${drafts.length} jobs, but an earlier run started ${results.length}; compute their data in a step`);
      }
      return checkedResults(results, drafts, on === "end");
    });

  readonly addToBatch = (jobs: JobSource): Promise<number> =>
    this.#begin("addToBatch", undefined, async (operation) => {
      const [workflow, node] = this.#job.headers["windlass-workflow"]?.split("/") ?? this.#refuse("addToBatch() needs a job that is a member of a batch");
      const scope = `job ${this.#job.id} ${operation.inside?.label ?? ""}`;
      const keys = this.#batchKeys.get(scope) ?? keysByContent(scope);
      this.#batchKeys.set(scope, keys);
      return this.#exclusiveOfWaits(operation, () => addAll({ producer: this.#producer, backend: this.#backend.workflows, workflow, node }, jobs, keys));
    });

  /** Call this when the handler has ended. It lets the running steps finish, so that the next attempt does not repeat them. */
  async finish(hasReturned: boolean): Promise<void> {
    this.#hasHandlerEnded = true;
    const [forgotten] = hasReturned ? [...this.#unawaited, ...this.#running.keys(), ...(this.#wait ? [this.#wait] : [])] : [];
    while (this.#running.size > 0) await Promise.all(this.#running.values());
    if (forgotten) throw new Dead(`the handler returned without waiting for ${forgotten.label}; await it, and not in Promise.race`);
  }

  #begin<Value>(method: string, name: string | undefined, run: (operation: Operation) => Promise<Value>): Promise<Value> {
    const inside = currentStep.getStore();
    const operation = { label: `${method}(${typeof name === "string" ? JSON.stringify(name) : ""})`, inside: inside && this.#running.has(inside) ? inside : undefined };
    if (this.#isOver(operation)) return never();
    this.#unawaited.add(operation);
    const outcome = run(operation).then(
      (value) => (this.#job.isInterrupted ? never() : value),
      (error) => {
        if (error === RUN_HAS_ENDED || this.#job.isInterrupted) return never();
        throw error;
      },
    );
    return watch(outcome, () => this.#unawaited.delete(operation));
  }

  #beginWait<Value>(method: string, name: string, run: (operation: Operation) => Promise<Value>): Promise<Value> {
    return this.#begin(method, name, async (operation) => {
      const { label, inside } = operation;
      if (inside) this.#refuse(`${label} is inside ${inside.label}, but a step cannot be suspended; wait between the steps`);
      if (this.#wait && this.#unawaited.has(this.#wait)) await this.#gate;
      if (this.#wait) {
        const advice = "use the option timeout, one signal whose value says what happened, or one runAll() for all jobs";
        this.#refuse(`${label} began during ${this.#wait.label}, but a job has one wait at a time, also in Promise.all and Promise.race; ${advice}`);
      }
      this.#claim(method, name);
      this.#wait = operation;
      try {
        const check = (): void => void (this.#unawaited.has(operation) && !this.#hasHandlerEnded && this.#interrupt(`${label} is not awaited; write await before it`));
        await this.#withGateClosed(nextTurn().then(check));
        return await run(operation);
      } finally {
        this.#wait = undefined;
      }
    });
  }

  async #runStep(operation: Operation, name: string, run: () => unknown): Promise<string> {
    const saved = await this.#savedJson(name);
    if (saved !== undefined) return saved;
    this.#checked(() => this.#values.checkRoom(name, ""));
    if (this.#job.isInterrupted) throw RUN_HAS_ENDED;
    if (this.#job.stopReason) for (let outer = operation.inside; outer; outer = outer.inside) outer.wasStopped = true;
    this.#job.throwIfStopped();
    // A step inside another one is part of work that has already begun.
    if (this.#job.isWorkerStopping && !operation.inside) {
      this.#isReleasing = true;
      throw WORKER_IS_STOPPING;
    }
    const value = await currentStep.run(operation, run);
    // The function may have returned early because of the stop, and later attempts would take its value as complete.
    if (this.#job.mayBeCutShort || operation.wasStopped) this.#job.throwIfStopped();
    const json = this.#encode(name, value);
    await this.#store(name, json);
    return json;
  }

  /** Lets the running steps finish, and ends the run. An error of one of them reaches the handler first. */
  async #releaseJob(): Promise<never> {
    await this.#runningEnded();
    if (!this.#hasHandlerEnded && !this.#job.isInterrupted) this.#job.release();
    throw RUN_HAS_ENDED;
  }

  async #runningEnded(): Promise<void> {
    // A step that has finished may start the next one of its branch.
    while (this.#running.size > 0) await Promise.all(this.#running.values()).then(() => nextTurn());
  }

  async #savedJson(name: string): Promise<string | undefined> {
    const known = await this.#values.get(name);
    if (known && known.state !== "saved") this.#refuse(`${JSON.stringify(name)} is a wait or a signal of this job; give the step another name`);
    return known?.json;
  }

  #encode(name: string, value: unknown): string {
    const unfinished = unfinishedIn(`${name}: value`, value);
    return unfinished ? this.#refuse(unfinished.message) : this.#checked(() => stepValue(name, value, this.#producer.options));
  }

  #decode(name: string, json: string): unknown {
    return parseValue(`${name}: value`, json, this.#producer.options);
  }

  async #store(name: string, json: string): Promise<void> {
    this.#checked(() => this.#values.checkRoom(name, json));
    try {
      await this.#backend.save(name, json);
    } catch (error) {
      // Each further attempt would repeat the step, and be refused again.
      if (!hasCode(error, "http") && !hasCode(error, "too_large")) throw error;
      this.#refuse(`${JSON.stringify(name)} cannot be saved with ${byteLength(json)} bytes: ${error.message}; change the proxy's limit or the value, and retry the job`);
    }
    this.#values.set(name, "saved", json);
  }

  /** Returns the value of the signal, or undefined after the timeout. `prepare` runs first unless the wait is already over. */
  async #outcomeOf(operation: Operation, name: string, timeoutMs: number | undefined, prepare?: () => Promise<void>): Promise<unknown> {
    const known = await this.#values.get(name);
    if (known?.state === "signalled") return this.#decode(name, known.json);
    if (known?.state === "timed_out") return undefined;
    if (known?.state === "saved") this.#refuse(`${JSON.stringify(name)} is a saved step of this job; give the wait another name`);
    this.#checked(() => this.#values.checkRoom(name, ""));
    const checkMayGoOn = (): void => {
      if (this.#isOver(operation) || this.#isReleasing) throw RUN_HAS_ENDED;
      this.#job.throwIfStopped();
    };
    checkMayGoOn();
    if (prepare) await this.#track(operation, prepare());
    await this.#runningEnded();
    checkMayGoOn();
    return this.#withGateClosed(this.#track(operation, this.#sendWait(name, timeoutMs)));
  }

  async #sendWait(name: string, timeoutMs: number | undefined): Promise<unknown> {
    this.isWaitInFlight = true;
    try {
      const { state, value } = await this.#backend.wait(name, timeoutMs);
      const json = stringifyExactly(value ?? null);
      this.#values.set(name, state, json);
      if (state !== "suspended") return state === "signalled" ? this.#decode(name, json) : undefined;
    } catch (error) {
      // The first of several tries has suspended the job, and its response was lost.
      if (!hasCode(error, "stale_lease")) throw error;
    } finally {
      this.isWaitInFlight = false;
    }
    this.#job.suspend();
    throw RUN_HAS_ENDED;
  }

  /** Runs work that a suspension must not interrupt. */
  async #exclusiveOfWaits<Value>(operation: Operation, run: () => Promise<Value>): Promise<Value> {
    while (this.#gate) await this.#gate;
    if (this.#isOver(operation)) throw RUN_HAS_ENDED;
    return this.#track(operation, run());
  }

  #track<Value>(operation: Operation, work: Promise<Value>): Promise<Value> {
    const tracked = work.finally(() => this.#running.delete(operation));
    this.#running.set(operation, tracked.catch((error) => hasCode(error, "stale_lease") && this.#job.applyState("lost")));
    return tracked;
  }

  #withGateClosed<Value>(work: Promise<Value>): Promise<Value> {
    const gated = work.finally(() => (this.#gate = undefined));
    this.#gate = gated.catch(() => {});
    return gated;
  }

  /** After the end of the handler, only the steps that are still running may begin further ones. */
  #isOver({ inside }: Operation): boolean {
    return this.#job.isInterrupted || (this.#hasHandlerEnded && !inside);
  }

  #claim(method: string, name: string): void {
    const earlier = this.#names.get(this.#checked(() => stepName(name)));
    if (earlier !== undefined && !(earlier === "save" && method === "save")) {
      this.#refuse(`the name ${JSON.stringify(name)} is used twice in one run; in a loop, number the names, as in \`${name}-\${n}\``);
    }
    this.#names.set(name, method);
  }

  #checked<Value>(check: () => Value): Value {
    try {
      return check();
    } catch (error) {
      return this.#refuse(messageOf(error));
    }
  }

  /** The handler cannot catch a misuse, because its `catch` block may undo work that has not failed. */
  #refuse(message: string): never {
    this.#interrupt(message);
    throw RUN_HAS_ENDED;
  }

  #interrupt(message: string): void {
    this.#job.interrupt(new Dead(message));
  }
}
