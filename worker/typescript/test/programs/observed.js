// A worker that prints its Sentry events and its failed spans as JSON. Its argument is the options of `work`.

import { writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import * as opentelemetry from "@opentelemetry/api";
import { BatchSpanProcessor, NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import * as sentry from "@sentry/node";
import { Snooze, Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";

const say = (value) => void writeSync(1, `${JSON.stringify(value)}\n`);
const options = JSON.parse(process.argv[2]);
const usesSentry = process.argv[3] === "sentry";

if (usesSentry) {
  const transport = () => ({
    async send([, items]) {
      for (const [{ type }, event] of items)
        if (type === "event")
          say({
            handled: event.exception.values.at(-1).mechanism.handled || undefined,
            fingerprint: event.fingerprint,
            job: event.contexts.job?.id,
            user: event.user?.id,
            kind: event.tags?.["windlass.kind"],
            error: event.exception.values.at(-1).value,
          });
      return {};
    },
    flush: async () => true,
  });
  sentry.init({ dsn: "http://key@127.0.0.1/1", transport });
} else {
  const exporter = {
    export(spans, done) {
      for (const { attributes, status } of spans)
        if (status.message)
          say({
            job: attributes["messaging.message.id"],
            server: `${attributes["server.address"]}:${attributes["server.port"]}`,
            error: status.message,
          });
      done({ code: 0 });
    },
    shutdown: async () => {},
  };
  // A job process that is killed after a timeout must not wait for its next export.
  const scheduledDelayMillis = process.send ? 600_000 : 10;
  new NodeTracerProvider({ spanProcessors: [new BatchSpanProcessor(exporter, { scheduledDelayMillis })] }).register();
}

const constant = new Error("constant");
const actions = {
  succeed: () => {},
  snooze: () => new Snooze("1h"),
  fail: () => Promise.reject(new Error("failed")),
  constant: () => constant,
  rejection: () => void Promise.reject(new Error("no await")),
  exceptionAndHang: () =>
    new Promise(() =>
      setTimeout(() => {
        throw new Error("in a timer");
      }, 1),
    ),
  late: (job) => sleep(600_000, undefined, { signal: job.signal }).catch(() => "too late"),
  hang: () => new Promise(() => {}),
  crash: () => process.kill(process.pid, "SIGKILL"),
};

const jobs = new Windlass(usesSentry ? { sentry } : { opentelemetry });
const handler = jobs.define("act").handle(async ([action], job) => {
  if (usesSentry) sentry.setUser({ id: job.id });
  await sleep(20);
  return actions[action](job);
});
await work(jobs, [handler], options);
await (usesSentry ? sentry.flush() : opentelemetry.trace.getTracerProvider().getDelegate().forceFlush());
