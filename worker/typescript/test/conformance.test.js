// Runs the scenarios that all libraries share, with a real worker and with the fake.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { it } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { Snooze, Windlass } from "windlass-queue";
import { fake } from "windlass-queue/testing";
import { work } from "windlass-queue/worker";
import { Program } from "./conformance/handler.js";
import { milliseconds, parse, SCENARIOS } from "./conformance/scenarios.js";
import { httpRelay, relay, untilUpgraded } from "./support/relay.js";
import { proxy, server, startWorker, TIMEOUT_MS, until } from "./support/server.js";

/** The library has not done what the scenario expects. No other error counts as a known difference. */
class Mismatch extends Error {
  constructor(incident, actual) {
    super(`${JSON.stringify(incident)} got ${JSON.stringify(actual)}`);
  }
}

function expect(incident, actual, expected) {
  if (!isDeepStrictEqual(actual, expected)) throw new Mismatch(incident, actual);
}

function expectText(incident, text, pattern) {
  const source = pattern.replace(/[^\w*]/g, "\\$&").replaceAll("*", ".*");
  if (!new RegExp(source, "s").test(text)) throw new Mismatch(incident, text);
}

/** Applies the incidents of a scenario. Subclasses run the jobs and move the clock. */
class Script {
  queue = randomUUID();
  secondQueue = randomUUID();
  warnings = [];

  constructor(url) {
    const warn = (line) => this.warnings.push(line);
    const logger = { info() {}, warn, error: warn };
    this.newClient = () => new Windlass({ url, logger, giveUpAfter: TIMEOUT_MS });
    this.jobs = this.newClient();
    this.program = new Program(this.jobs, this.queue);
  }

  async verify({ handler, script, job = {}, on_failure: hook, differsIn }, target) {
    this.program.load(handler);
    this.program.budget = this.jobs.budget(randomUUID());
    const { max_attempts: maxAttempts, expires_in: expiresIn, keep_expiry: keepExpiry, ...options } = job;
    this.uniqueKey = options.unique;
    options.unique &&= { key: this.uniqueKey };
    if (hook) {
      this.program.addHook(hook);
      await this.jobs.apply();
    }
    this.handle = await this.program.main.enqueue(null, { maxAttempts, expiresIn, keepExpiry, ...options });
    const play = async () => {
      for (const incident of script) await this.apply(incident);
    };
    await (differsIn.includes(target) ? assert.rejects(play, Mismatch) : play());
  }

  async apply(incident) {
    const { operation, args, options } = parse(incident);
    const handle = options.child ? this.program.child.byId(this.program.childId) : this.handle;
    if (operation === "run") {
      this.warnings = [];
      await this.run();
      return this.check(incident, handle, options, args);
    }
    if (operation === "enqueue") return expect(incident, await this.enqueue(...args, options.key), options.answer);
    if (operation === "limit") return expect(incident, await this.limit(...args), options.stored);
    if (operation === "budget") {
      const used = await this.budget(...args);
      return expect(incident, used, options.used ?? used);
    }
    if (operation in this) return this[operation](...args);
    const { key, turn } = options;
    if (key || turn) args.push({ idempotencyKey: key, ...(turn && { turn }) });
    const target = options.by_key ? this.program.main.byKey(this.uniqueKey) : handle;
    const answer = await target[operation](...args).then(
      (sent) => (sent?.duplicate ? "duplicate" : "accepted"),
      (error) => (options.reason ? error.reason : `${error.code}: ${error.message}`),
    );
    if (options.reason) expect(incident, answer, options.reason);
    else expectText(incident, answer, options.answer ?? "accepted");
  }

  enqueue(kind, payload, idempotencyKey) {
    const type = this.newClient().define(kind, { queue: this.secondQueue });
    return type.enqueue(payload, { idempotencyKey }).then(
      ({ duplicate }) => (duplicate ? "duplicate" : "accepted"),
      ({ code }) => (code === "idempotency_key_reused" ? "reused" : code),
    );
  }

  deploy() {
    this.program.version++;
  }

  async check(incident, handle, options, [expectedState, ...effects]) {
    const { state, reason, attempt, lastProgress, waitingFor = [] } = await handle.status();
    const order = (list) => (options.any_order ? list.toSorted() : list);
    expect([incident, reason], [state, order(this.program.ledger.splice(0))], [expectedState, order(effects)]);
    expectText(incident, reason, (options.error_typescript ?? options.error ?? "").replace("{id}", handle.id));
    expect(incident, attempt, options.attempt ?? attempt);
    if ("result" in options) expect(incident, await handle.result(), options.result);
    if ("output" in options) expect(incident, await handle.output(), options.output);
    if ("progress" in options) expect(incident, lastProgress?.percent, options.progress);
    if ("waiting_for" in options) {
      expect(incident, waitingFor.map(({ type, name }) => `${type} ${name}`).sort(), options.waiting_for);
    }
    if ("dead_jobs" in options) {
      expect(incident, await this.jobs.count({ queue: this.queue, state: "dead" }), options.dead_jobs);
    }
    if (options.quiet) expect(incident, this.warnings, []);
  }
}

class FakeScript extends Script {
  fake = fake();

  async advance(duration) {
    await this.fake.advance(duration);
    this.snoozeMs -= milliseconds(duration);
    if (this.snoozeMs <= 0) await this.handle.retry().then(() => (this.snoozeMs = undefined));
  }

  run() {
    // The fake stops at each error of a handler.
    const { runs, handlers } = this.program;
    return this.fake.runAll(handlers).catch((error) => {
      if (error instanceof Snooze) this.snoozeMs = error.delayMs;
      return this.program.runs > runs ? this.run() : Promise.reject(error);
    });
  }

  check(incident, handle, options, [state, ...effects]) {
    // The fake has no automatic retries, so each failed attempt and each snooze leaves the job dead.
    const isDead = state === "retrying" || (state === "scheduled" && this.snoozeMs > 0);
    return super.check(incident, handle, options, [isDead ? "dead" : state, ...effects]);
  }
}

/** The queue is paused between two runs, so that no incident races with the worker. */
class ServerScript extends Script {
  constructor(t, site, url, front) {
    super(url);
    Object.assign(this, { t, site, front });
  }

  static async behindProxy(t, site) {
    const refusals = [];
    const front = await proxy(
      t,
      site,
      ({ path }, forward) => (path.startsWith("/jobs/") && refusals.pop()) || forward(),
    );
    return new ServerScript(t, site, front.url, { ...front, refusals });
  }

  async budget(amount) {
    const rates = [{ unit: "tokens", amount, per_ms: 60_000 }];
    return (await this.site.api("PUT", `/budgets/${this.program.budget.name}`, { rates })).rates[0].used;
  }

  async limit(sender, atOnce) {
    const [jobs, queue] = [this.newClient(), this.secondQueue];
    await jobs[sender === "operator" ? "putLimit" : "limit"](queue, { atOnce });
    if (sender === "apply") await jobs.apply();
    if (sender === "worker") {
      await work(jobs, [jobs.define("idle", { queue }).handle(() => {})], { untilEmpty: true, handleSignals: false });
    }
    return (await this.site.api("GET", `/queues/${queue}/limits`)).at_once;
  }

  advance(duration) {
    return this.site.api("POST", "/test/advance", { ms: milliseconds(duration) });
  }

  async run() {
    // A worker without a free slot has no fetch in the proxy, which could outlive it and take the job.
    const options = { concurrency: this.front ? 1 : 4, stopTimeout: 0, lease: "1m" };
    this.stopWorker ??= startWorker(this.t, this.jobs, this.program.handlers, options);
    await this.jobs.resume(this.queue);
    await until(() => this.program.release ?? this.isSettled());
    await this.jobs.pause(this.queue);
  }

  async isIdle() {
    for await (const { state } of this.jobs.list({ queue: this.queue })) {
      if (state === "ready" || state === "running") return false;
    }
    return true;
  }

  async isSettled() {
    const { runs } = this.program;
    if (!(await this.isIdle())) return false;
    // The response comes when the jobs that have ended have woken their parents or cancelled their children.
    await this.advance("0s");
    return (await this.isIdle()) && runs === this.program.runs;
  }

  async check(incident, handle, options, args) {
    await super.check(incident, handle, options, args);
    if (!options.steps) return;
    const { steps } = await this.site.api("GET", `/jobs/${handle.id}/steps`);
    expect(incident, steps.flatMap(({ name }) => (name.startsWith("windlass:") ? [] : name)).sort(), options.steps);
  }

  leaseEnded() {
    return until(async () => (await this.handle.status()).state !== "running");
  }

  async stop() {
    await this.stopWorker();
    this.stopWorker = undefined;
    await this.leaseEnded();
  }

  /** Reports a crash as a supervisor does. The server then refuses the reports of the stopping worker. */
  async kill() {
    const { worker } = JSON.parse(this.front.requests.findLast(({ path }) => path === "/fetch").body);
    await this.site.api("POST", `/workers/${worker}/lost`, { reason: "killed" });
    await this.leaseEnded();
    await this.stop();
  }

  async outage() {
    this.front.refusals.push(...Array(2).fill({ status: 502, body: "Bad Gateway" }));
    this.program.release();
    await until(() => this.front.refusals.length === 0);
  }
}

it("a worker", async (t) => {
  const site = await server(t, { args: ["--test"] });
  // `check-versions` sets this variable.
  const isOverHttp = process.env.CONFORMANCE_OVER_HTTP !== undefined;
  const front = await (isOverHttp ? httpRelay : relay)(t, site);
  // Starting a worker takes longer than most scenarios.
  const shared = new ServerScript(t, site, front.url);
  let noneOlderThan = Date.now();
  for (const scenario of SCENARIOS) {
    await t.test(scenario.name, async (t) => {
      let script = shared;
      if (scenario.uses("hold")) script = await ServerScript.behindProxy(t, site);
      else if (scenario.on_failure) script = new ServerScript(t, site, site.url);
      // The proxy for `hold` reads the requests, so it refuses upgrades.
      const isUpgraded = !isOverHttp && script === shared;
      // The client closes a connection at the age of 30 s, which must not happen just before the scenario's enqueue.
      if (Date.now() - noneOlderThan > 20_000) {
        await until(() => front.upgraded.size === 0);
        noneOlderThan = Date.now();
      }
      if (isUpgraded) await untilUpgraded(shared.jobs, front);
      const { frames } = front;
      await script.verify(scenario, "typescript").finally(() => script.jobs.purge(script.queue, { all: true }));
      assert.equal(front.frames > frames, isUpgraded);
    });
  }
});

for (const scenario of SCENARIOS.filter(({ uses }) => !["hold", "limit", "budget"].some(uses))) {
  it(`the fake: ${scenario.name}`, () => {
    const script = new FakeScript();
    return script.verify(scenario, "typescript fake").finally(script.fake.restore);
  });
}
