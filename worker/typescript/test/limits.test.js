// Compares the client's checks with those of a real server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Windlass } from "windlass-queue";
import { problem, proxy, range, seeded, server } from "./support/server.js";

const x = (length) => "x".repeat(length);
const names = (count) => range(count).map((n) => `n${n}`);
const headers = (count) => Object.fromEntries(names(count).map((name) => [name, ""]));
const each = (option, values) => values.map((value) => ({ [option]: value }));
const TEN_YEARS = 10 * 366 * 86_400_000;
const PAYLOAD = { a: null, items: [{ sku: 1 }], "b[0]": 1 };
const TEXTS = [
  "a",
  "",
  " a ",
  "a b",
  "a,b",
  "a\nb",
  "语",
  "a\u200bb",
  "\ufeffa\u200e",
  "\ud83d",
  7,
  ...[64, 65, 128, 129].map(x),
  "语".repeat(43),
];
const PATHS = [
  "a",
  "nope",
  "a.b",
  "items.sku",
  "items.0.sku",
  "items.1",
  "items.length",
  "$.a",
  "args.a",
  "payload.a",
  "b[0]",
  "items[0]",
  "a.",
  "",
  "toString",
];
const CASES = [
  ...each("queue", [...TEXTS, "a.b:c/d@e-f_g", ".", "..", "...", "windlass.deleted.a", "amq.a"]),
  ...each("kind", [...TEXTS, x(255), x(256)]),
  ...each("group", TEXTS),
  ...each("tags", [...TEXTS.map((text) => [text]), names(32), names(33), [...names(32), " "]]),
  ...each("needs", [...TEXTS.map((text) => [text]), [], names(8), names(9)]),
  ...each("headers", [
    ...TEXTS.flatMap((text) => [{ a: text }, { [text]: "a" }]),
    headers(32),
    headers(33),
    { a: x(8_191) },
    { a: x(8_192) },
  ]),
  ...[{ group: "a" }, { group: "" }, { needs: ["a"] }, { unique: {} }].flatMap((more) =>
    [31, 32].map((n) => ({ headers: headers(n), ...more })),
  ),
  ...each("priority", [-129, -128, 127, 128, 0.5]),
  ...each("maxAttempts", [0, 1, 10_000, 10_001]),
  ...["timeout", "delay", "expiresIn", "retention"].flatMap((option) =>
    each(option, [-1, 0, 1, TEN_YEARS, TEN_YEARS + 1]),
  ),
  ...each(
    "runAt",
    [0, 9, 11].map((years) => new Date(Date.now() + (years * TEN_YEARS) / 10)),
  ),
  ...each("backoff", [
    "fixed:5",
    "fixed:soon",
    "fixed:",
    "fixed:1s,2s",
    "linear:1s",
    "fixed:1.5h",
    "fixed:1h 30m",
    "fixed:1month",
    "fixed:5S",
    "fixed:1M",
  ]),
  ...each("backoff", [
    "fixed:1s~100%",
    "fixed:1s~101",
    "exp:1s:2:1h~20",
    "exp:1s:0.5:1h",
    "exp:1h:2:1s",
    "exp:1s:2",
    "list:1s, 5s",
    "list:1s,",
  ]),
  ...each(
    "backoff",
    [64, 65].map((count) => `list:${Array(count).fill("1s")}`),
  ),
  ...each("unique", [
    ...PATHS.flatMap((path) => [{ by: [path] }, { by: ["a", path] }]),
    { by: [] },
    { by: "a" },
    { key: "a", by: ["a"] },
  ]),
  ...each("unique", [
    ...each("key", ["", 7, null, x(1_024), x(1_025)]),
    ...each("for", [0, 1, TEN_YEARS + 1]),
    { until: "time" },
    { until: "time", for: 1 },
  ]),
  ...each("unique", [
    ...each("per", ["queue", "group"]),
    ...each("until", ["start", "ever"]),
    ...each("onConflict", ["replace", "ignore"]),
  ]),
  // Two bytes of the limit are the quotes.
  ...each("payload", [x(4 * 1024 * 1024 - 2), x(4 * 1024 * 1024 - 1)]),
];
const HTTP_KEYS = {
  maxAttempts: "max_attempts",
  timeout: "timeout_ms",
  delay: "delay_ms",
  expiresIn: "expires_in_ms",
  retention: "retention_ms",
  runAt: "run_at",
  for: "for_ms",
  onConflict: "on_conflict",
};
const renamed = (options) =>
  Object.fromEntries(Object.entries(options).map(([key, value]) => [HTTP_KEYS[key] ?? key, value]));

async function verdicts(site, { kind = "k", payload = PAYLOAD, ...options }) {
  const body = JSON.stringify({
    kind,
    payload,
    ...renamed(options),
    unique: options.unique && renamed(options.unique),
  });
  const response = await fetch(`${site.url}/api/v1/jobs`, { method: "POST", headers: { connection: "close" }, body });
  const detail = await response.text();
  const enqueue = async () =>
    site
      .client()
      .define(kind)
      .enqueue(payload, { ...options, tx: async () => {} });
  const client = await enqueue().then(
    () => true,
    (error) => (assert.ok(error instanceof TypeError, error), false),
  );
  return { client, server: response.ok, text: `${body.slice(0, 200)}: ${detail.slice(0, 200)}` };
}

test("the client accepts a job for the outbox exactly if the server accepts it", async (t) => {
  const site = await server(t);
  const results = [];
  for (const job of CASES) results.push(await verdicts(site, job));
  assert.deepEqual(
    results.filter(({ client, server }) => client !== server),
    [],
  );
  assert.deepEqual(new Set(results.map(({ client }) => client)), new Set([true, false]));
});

test("the client refuses no random backoff or path that the server accepts", async (t) => {
  const site = await server(t);
  const random = seeded(33);
  const join = (parts) =>
    range(1 + random(4))
      .map(() => parts[random(parts.length)])
      .join("");
  for (const n of range(200)) {
    const backoff =
      ["fixed:", "list:", "exp:1s:2:"][n % 3] + join(["1", "5s", "2min", "1.5h", "3wk", "7us", " ", ",", "~"]);
    const { client, server, text } = await verdicts(
      site,
      n % 2 ? { backoff } : { unique: { by: ["a", join(["a", "items", "0", ".", "$", "/", "*", " "])] } },
    );
    assert.ok(client || !server, text);
  }
});

test("the client refuses a job that expires before it may start, and invalid defaults at define", () => {
  const jobs = new Windlass();
  assert.throws(() => jobs.define("a", { delay: "1h", expiresIn: "60m" }), /could never run/);
  assert.throws(() => jobs.define("a", { queue: "send mail" }), /declaredQueues/);
  assert.throws(() => jobs.define("a", { needs: ["a b"] }), /a label in needs/);
  const at = new Date();
  return assert.rejects(
    jobs.define("a", { delay: "59m", expiresIn: "1h" }).enqueue(1, { runAt: at, expiresAt: at, tx: async () => {} }),
    /could never run/,
  );
});

test("a name in declaredQueues is left to the server", async (t) => {
  const { url } = await proxy(t, undefined, () => problem(400, "invalid"));
  await assert.rejects(
    new Windlass({ url, declaredQueues: ["send mail"] }).define("a", { queue: "send mail" }).enqueue(),
    /injected invalid/,
  );
});
