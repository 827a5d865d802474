// A worker whose jobs misbehave. Its arguments are the options of `work` as JSON, and the names of extras for the process.

import { exec, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeSync } from "node:fs";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Dead, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const [options, ...extras] = process.argv.slice(2);
const jobs = new Windlass({ giveUpAfter: "1s" });
/** Unlike `console.log`, this has written the line before a handler blocks or crashes. */
const say = (line) => void writeSync(1, `${line}\n`);
const block = (ms) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const raise = (message) => {
  throw new Error(message);
};
const aborted = (signal) => signal.aborted || once(signal, "abort");
/** The test ends the wait with SIGUSR2. */
const allowed = once(process, "SIGUSR2");

/** Starts a grandchild process, and prints its id. */
async function spawnSleeper(options = {}) {
  const [pid] = await once(exec("sleep 600 & echo $!; wait", options, () => {}).stdout, "data");
  say(`subprocess ${pid.trim()}`);
}

/** Like a database driver, this opens one connection at first use, and calls back for each response. */
let socket;
const callbacks = [];
function query(port, callback) {
  socket ??= connect(port, "127.0.0.1").on("data", () => callbacks.shift()());
  callbacks.push(callback);
  socket.write("x");
}
const kept = [];

/** Like a compiler's library, this starts one helper process at first use. */
let helper;
async function askHelper() {
  if (!helper) say(`subprocess ${(helper = spawn("cat")).pid}`);
  helper.stdin.write("answer");
  return String(await once(helper.stdout, "data"));
}

/** Sources that the first job starts, and that call back the listeners of all jobs. */
const listeners = [];
const notify = () => listeners.splice(0).forEach((listener) => listener());
let source;
function listen(port, listener) {
  source ??= port ? connect(port, "127.0.0.1").on("data", notify) : setInterval(notify, 20);
  listeners.push(listener);
}

const ENCODER = "trap 'exit 255' TERM INT; echo subprocess $$; for n in $(seq 6000); do sleep 0.1; done";

const actions = {
  pid: () => process.pid,
  healthy: (job) => (
    say("healthy"),
    job.stopping.aborted || Promise.race([allowed, once(job.stopping, "abort")]).then(() => "done")
  ),
  rejection: (job) => (sleep(1).then(() => raise("no await")), aborted(job.signal)),
  immediateRejection: () => void Promise.reject(new Dead("left behind")),
  exception: (job) => (setTimeout(raise, 1, "in a timer"), aborted(job.signal)),
  exceptionInStep: (job) => job.step("a", () => (setTimeout(raise, 1, "in a step"), aborted(job.signal))),
  exceptionAndHang: () => new Promise(() => setTimeout(raise, 1, "before resolve")),
  exceptionInMicrotask: (job) => (queueMicrotask(() => raise("in a microtask")), aborted(job.signal)),
  exceptionOfOwnSocket: (job, port) => (
    connect(port, "127.0.0.1")
      .on("data", () => raise("of its own socket"))
      .write("x"),
    aborted(job.signal)
  ),
  query: (_, port) => new Promise((resolve) => query(port, resolve)),
  healthyQuery: (job, port) => actions.query(job, port).then(() => actions.healthy(job)),
  badQuery: (job, port) => (query(port, () => raise("in a callback")), aborted(job.signal)),
  healthyListener: (job, port) => new Promise((resolve) => listen(port, resolve)).then(() => actions.healthy(job)),
  badListener: (_, port) => listen(port, () => raise("in a listener")),
  askHelper,
  askHelperAndStop: (job) => askHelper().then(() => actions.exception(job)),
  leaveSubprocess: () => spawnSleeper(),
  leaveTimer: () => (setTimeout(() => {}, 600_000), process.pid),
  leaveExit: () => (setTimeout(() => process.exit(1), 200), process.pid),
  /** Like ffmpeg, the subprocess handles a signal and exits with a status of its own. */
  encode: () =>
    once(spawn("sh", ["-c", ENCODER], { stdio: "inherit" }), "exit").then(([status]) => raise(`status ${status}`)),
  encodeInTryStep: (job) => job.tryStep("encode", actions.encode),
  async exitAtSignal() {
    process.on("SIGTERM", () => process.exit(143));
    say(`subprocess ${process.pid}`);
    await sleep(600_000);
  },
  finishAfterStop: (job) => (say(`subprocess ${process.pid}`), aborted(job.stopping).then(() => sleep(300, "done"))),
  stepWithSubprocess: ({ step }) =>
    step(
      "convert",
      () =>
        new Promise((resolve) => say(`subprocess ${spawn("sleep", ["600"]).on("exit", () => resolve("partial")).pid}`)),
    ),
  async outlive(job) {
    const child = spawn("sleep", ["2"]);
    say(`subprocess ${child.pid}`);
    child.on("exit", (status) => say(`exited with ${status}`));
    await actions.exception(job);
  },
  lateRejection: () => void allowed.then(() => raise("too late")),
  block: (_, ms) => (say("blocking"), block(ms)),
  blockLater: (job, ms) => sleep(1).then(() => actions.block(job, ms)),
  blockInSubprocess: () => execFileSync("sh", ["-c", "echo subprocess $$; exec sleep 600"], { stdio: "inherit" }),
  async blockedBeside(job) {
    say("waiting");
    await allowed;
    return job.signal.aborted || sleep(10, "in time");
  },
  async convert(job, returns) {
    await spawnSleeper({ signal: job.signal });
    setTimeout(raise, 1, "stop");
    await (returns ? aborted(job.signal) : sleep(600_000));
  },
  leak: (_, megabytes) => (kept.push(Buffer.alloc(megabytes * 1024 * 1024, 1)), sleep(300, process.pid)),
  async enqueueInOutage(_, serverPid) {
    process.kill(serverPid, "SIGSTOP");
    say("suspended");
    return sleep(10, (await jobs.define("child").enqueue()).id);
  },
  // Unlike SIGSEGV, this signal leaves no core file.
  crash: () => spawnSleeper().then(() => (process.kill(process.pid, "SIGALRM"), sleep(600_000))),
  /** GNU `timeout` starts a process group, and `setsid` a session. Without a prefix, the shell is detached. */
  async leaveGroup(job, [prefix, end]) {
    const shell = spawn(`${prefix} sh -c 'echo $$; exec sleep 600'; true`, {
      shell: true,
      signal: job.signal,
      detached: prefix === "",
    });
    const [pid] = await once(shell.on("error", () => {}).stdout, "data");
    say(`subprocess ${String(pid).trim()}`);
    if (end === "crash") process.kill(process.pid, "SIGALRM");
    await aborted(job.signal);
    await sleep(200);
  },
  message: () => (process.send({ type: "done" }), sleep(50, "done")),
  leftovers: (job) => (
    job.signal.addEventListener("abort", () => say("aborted")),
    spawnSleeper().then(() => raise("failed"))
  ),
  timer: () => (setTimeout(() => {}, 600_000), raise("failed")),
  /** The timer fires while the process waits for the leftovers of the failed handler. */
  deadWithLeftover(_, leftover) {
    setTimeout(() => (leftover === "exit" ? process.exit(1) : block(600_000)), 100);
    throw new Dead("hopeless");
  },
  fail: () => raise("failed"),
  async outage(job, serverPid) {
    const value = await job.step("a", () => (process.kill(serverPid, "SIGSTOP"), say("suspended"), "saved"));
    return sleep(10, value);
  },
  exit: () => process.exit(0),
  hang: () => spawnSleeper().then(() => block(600_000)),
  ignore: () => spawnSleeper().then(() => sleep(600_000)),
  allocate: () => [Buffer.alloc(400 * 1024 * 1024, 1), block(600_000)],
  async cleanUp(job) {
    say("waiting");
    await aborted(job.signal);
    await sleep(10);
    say("cleaned up");
    return "partial";
  },
  emit(job, blockMs) {
    job.emit("before");
    block(blockMs);
  },
  async flood(job, blockMs) {
    const calls = Array.from({ length: 3_000 }, (_, index) => job.progress(index / 30, `chunk ${index}`));
    if (blockMs) block(blockMs);
    await Promise.all(calls);
    say("settled");
    await aborted(job.signal);
  },
  async steps(job) {
    const first = await job.step("first", () => process.pid);
    await job.progress(50);
    await job.sleep("nap", 50);
    return first;
  },
};

const act = ([action, argument], job) => actions[action](job, argument);
const handlers = [
  jobs.define("act").handle(act),
  jobs.define("isolated").handle(act, { isolate: true }),
  jobs
    .define("many")
    .handleMany((payloads, all) => Promise.all(payloads.map((payload, index) => act(payload, all[index]))), {
      maxJobs: 2,
      maxWait: "1m",
    }),
];

// These run outside of any job.
process.on("SIGHUP", () =>
  extras.includes("throw") ? raise("not of a job") : void Promise.reject(new Error("not of a job")),
);
if (extras.includes("listener")) process.on("unhandledRejection", ({ message }) => say(`application saw ${message}`));
if (extras.includes("server")) createServer().listen(0, "127.0.0.1");
if (extras.includes("exitInJobProcess") && process.send) process.on("SIGTERM", () => process.exit(0));
if (extras.includes("shutdown")) process.once("SIGTERM", () => setTimeout(() => process.exit(7), 8_000));

if (process.send)
  for (const extra of extras) if (extra.startsWith("needs=")) readFileSync(extra.slice("needs=".length));

if (extras.includes("slowStart") && process.send) {
  say(`subprocess ${process.pid}`);
  block(600_000);
}

await work(jobs, handlers, JSON.parse(options));
say("stopped");
