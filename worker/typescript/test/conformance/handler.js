// Runs the handler of a scenario.

import { setImmediate as nextTurn } from "node:timers/promises";
import { ChildFailed, Dead, Retry, RunEnded, Snooze, StepFailed, Throttle, ValueNotSaved } from "windlass-queue";
import { until } from "../support/server.js";
import { milliseconds, parse } from "./scenarios.js";

/** The job types of a scenario, and the state that outlasts their runs. */
export class Program {
  /** Ends the instruction `hold`. It is undefined unless a handler is there. */
  release;

  constructor(jobs, queue) {
    const run = async (job, body) => {
      this.runs++;
      if (job.kind === "child") this.childId = job.id;
      // A request inside a branch would decide its race.
      const now = JSON.stringify(body).includes("sleep_until") ? await job.now() : undefined;
      return sequence({ program: this, job, now, turns: [] }, body);
    };
    this.run = run;
    this.main = jobs.define("main", { queue });
    this.child = jobs.define("child", { queue });
    this.handlers = [
      this.main.handle((_, job) => run(job, this.handler)),
      this.child.handle((code, job) => run(job, [JSON.parse(code)])),
    ];
  }

  /** A declared hook stays in its queue, so the program must not run other scenarios afterwards. */
  addHook(body) {
    this.handlers.push(this.main.onFailure((_, job) => this.run(job, body)));
  }

  load(handler) {
    Object.assign(this, { handler, version: 1, runs: 0, ledger: [], counts: {}, childId: undefined });
  }
}

const textOf = (value) => (typeof value === "string" ? value : JSON.stringify(value));
const orTimeout = (value) => (value === undefined ? "timeout" : value);
const sequence = async (scope, body) => (await values(scope, body)).at(-1) ?? null;
const costOf = ({ program }, tokens) => tokens && program.budget.cost({ tokens });
const work = (scope, name, body) => (signal) =>
  body.length > 0 ? sequence({ ...scope, signal }, body) : effect(scope, [name]);

async function values(scope, body) {
  const results = [];
  for (const instruction of body) results.push(await evaluate(scope, instruction));
  return results;
}

const lineOf = ({ turns }, parts) => [...parts.map(textOf), ...turns.map((turn) => `@${turn}`)].join(" ");

function effect(scope, parts) {
  scope.program.ledger.push(lineOf(scope, parts));
  return parts.at(-1);
}

async function evaluate(scope, instruction) {
  const { operation, args, options, body } = parse(instruction);
  const { program, job, turns } = scope;
  const { version = program.version, turn = turns[0], times = Infinity } = options;
  if (version !== program.version || turn !== turns[0]) return null;
  const key = JSON.stringify(instruction);
  program.counts[key] = (program.counts[key] ?? 0) + 1;
  if (program.counts[key] > times) return null;
  return (await INSTRUCTIONS[operation]({ scope, program, job, options, body }, ...args)) ?? null;
}

const INSTRUCTIONS = {
  value: (_, value) => value,
  effect: async ({ scope, body }, ...parts) => effect(scope, [...parts, ...(await values(scope, body))]),
  do: ({ scope, body }) => sequence(scope, body),
  list: ({ scope, body }) => values(scope, body),
  if: async ({ scope, body }) => ((await evaluate(scope, body[0])) ? sequence(scope, body.slice(1)) : null),
  all: ({ scope, body }) => Promise.all(body.map((branch) => evaluate(scope, branch))),
  race({ scope, body }) {
    const losers = new AbortController();
    const raceSignal = AbortSignal.any([losers.signal, scope.raceSignal ?? []].flat());
    return Promise.race(body.map((branch) => evaluate({ ...scope, raceSignal }, branch))).finally(() => losers.abort());
  },
  catch: ({ scope, body }) =>
    evaluate(scope, body[0]).catch((caught) => {
      if (caught instanceof RunEnded) throw caught;
      const unsaved = caught instanceof ValueNotSaved ? `${caught.step}: unsaved` : null;
      const children = caught instanceof ChildFailed ? caught.cause + (caught.jobId ? " child" : "") : null;
      const error = caught instanceof StepFailed ? `${caught.step}: ${caught.error}` : (children ?? unsaved);
      return sequence({ ...scope, error, caught }, body.slice(1));
    }),
  error: ({ scope }) => scope.error,

  throw: (_, text) => Promise.reject(new Error(text)),
  rethrow: ({ scope }) => Promise.reject(scope.caught),
  dead: (_, text) => Promise.reject(new Dead(text)),
  retryAfter: (_, after) => Promise.reject(new Retry({ after })),
  snooze: (_, delay) => Promise.reject(new Snooze(delay)),
  throttle: (_, delay) => Promise.reject(new Throttle(delay)),

  emit: ({ scope, job }, text) => job.emit(lineOf(scope, [text])),
  progress: ({ job }, percent) => void job.progress(percent),
  attempt: ({ job }) => job.attempt,
  group: ({ job }) => job.group,
  ended: ({ job }) => job.ended?.state,
  throttles: ({ job }) => job.throttles,
  isLastAttempt: ({ job }) => job.isLastAttempt(),
  cancel: async ({ program, job }) => void (await program.main.byId(job.id).cancel()),
  signal: async ({ program, job }, name, value) => void (await program.main.byId(job.id).signal(name, value)),
  hold: ({ program, job: { signal } }) =>
    new Promise((resolve, reject) => {
      program.release = resolve;
      signal.addEventListener("abort", () => reject(signal.reason));
    }).finally(() => (program.release = undefined)),
  async linger({ job }) {
    for (let number = 0; number < 10; number++) await job.save("progress", number).then(() => nextTurn());
  },
  untilSaved: async ({ job }, name) => void (await until(() => job.saved(name))),

  step: ({ scope, job, body, options: { timeout, cost } }, name) =>
    job.step(name, work(scope, name, body), { timeout, cost: costOf(scope, cost) }),
  tryStep: ({ scope, job, body, options: { attempts, backoff, timeout, cost } }, name) =>
    job.tryStep(name, work(scope, name, body), { attempts, backoff, timeout, cost: costOf(scope, cost) }),
  used: ({ job }, tokens) => job.used({ tokens }),
  onCancel: ({ scope, job, body, options }) =>
    job.onCancel(() => sequence(scope, body), { ownNames: options.own_names }),
  turn: ({ job }) => job.turn,
  stepKey: ({ job }) => job.stepKey.replace(job.id, "ID"),
  tooLarge: () => "x".repeat(4 << 20),
  hang: ({ scope: { signal } }) =>
    new Promise((_, reject) => signal?.addEventListener("abort", () => reject(signal.reason))),
  patched: ({ job }, name) => job.patched(name),
  closeSeries: ({ job }, name) => job.closeSeries(name),
  sleepUntil: ({ job, scope }, name, duration) => job.sleepUntil(name, new Date(+scope.now + milliseconds(duration))),
  loop({ scope, job, body, options }, name) {
    const turn = async (number) => {
      const value = await sequence({ ...scope, turns: [...scope.turns, number] }, body);
      const isLast = "until" in options ? value === options.until : number + 1 >= (options.turns ?? 1);
      return isLast ? null : number + 1;
    };
    return job.loop(name, turn, options.start ?? 0);
  },
  save: ({ job }, name, value) => job.save(name, value),
  saved: ({ job }, name) => job.saved(name),
  sleep: ({ job }, name, duration) => job.sleep(name, duration),
  waitFor: ({ job }, name, timeout) => job.waitFor(name, { timeout }).then(orTimeout),
  receive: ({ job }, name, timeout) => job.receive(name, { timeout }).then(orTimeout),
  async waitForFirst({ job, options }, name, timeout) {
    const first = await job.waitForFirst(name, options.of, { timeout });
    return orTimeout(first && `${first.name}=${textOf(first.value)}`);
  },
  runAll({ scope, program, job, body, options: { on, timeout, group, idempotency_key: idempotencyKey } }, name) {
    const options = { idempotencyKey, group: group === "" ? null : group };
    const children = body.map((code) => program.child.job(JSON.stringify(code), options));
    // With `job.signal`, the scenarios show that the end of a run cancels no child.
    const signal = AbortSignal.any([job.signal, job.stopping, scope.raceSignal ?? []].flat());
    return job.runAll(name, children, { on, timeout, signal });
  },
};
