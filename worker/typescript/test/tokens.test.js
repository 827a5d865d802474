// Tests of the namespace in a token, and of token files that are replaced. They change the environment, so they run one at a time.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Windlass } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { WAIT } from "./support/rules.js";
import { defer, gate, problem, proxy, range, server, startWorker, temporaryFolder } from "./support/server.js";

const ADMIN = "an-admin-token-for-this-test";
const TOKEN = `wl_${"0".repeat(16)}_${"a".repeat(64)}`;

function setVariable(t, name, value) {
  process.env[name] = value;
  defer(t, () => delete process.env[name]);
}

/** Returns a function that replaces the contents of the file. */
function tokenFile(t, text) {
  const file = join(temporaryFolder(t), "token");
  const write = (next) => writeFileSync(file, `${next}\n`);
  write(text);
  setVariable(t, "WINDLASS_ACCESS_TOKEN_FILE", file);
  return write;
}

async function secured(t) {
  const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: ADMIN } });
  for (const name of ["acme", "other"]) await site.api("PUT", `/namespaces/${name}`, {});
  const api = (namespace, method, path, body) =>
    site
      .client({ url: `${site.url}/n/${namespace}`, token: ADMIN })
      .producer.members[0].call(method, path, undefined, { body });
  const create = async (namespace, name, role = "admin") => {
    const { secret } = await api(namespace, "POST", "/tokens", JSON.stringify({ name, role }));
    return { secret, revoke: () => api(namespace, "DELETE", `/tokens/${secret.split("_")[1]}`) };
  };
  return { site, create };
}

it("a row names the namespace of the token, from each of its sources", async (t) => {
  const { url } = await server(t);
  const nameIn = async (options) => {
    const jobs = new Windlass({ url, logger: { info() {}, warn() {}, error() {} }, ...options });
    return JSON.parse((await jobs.row(jobs.define("echo").job(1))).job).headers?.["windlass-namespace"];
  };
  assert.equal(await nameIn({ token: `${TOKEN}.eu.acme` }), "eu.acme");
  assert.equal(await nameIn({ token: `${TOKEN}.acme`, url: `${url}/n/named` }), "named");
  for (const token of [TOKEN, "admin.secret", "wl_admin_token.secret"])
    assert.equal(await nameIn({ token }), undefined);
  assert.equal(await nameIn({ token: `${TOKEN}.a,${TOKEN}.b`, spread: "a,b" }), undefined);
  setVariable(t, "WINDLASS_ACCESS_TOKEN", `"${TOKEN}.variable"`);
  assert.equal(await nameIn({}), "variable");
  tokenFile(t, `${TOKEN}.file`);
  assert.equal(await nameIn({}), "file");
});

it("a client reads its token file again after a refusal, but stays in its namespace", async (t) => {
  const { site, create } = await secured(t);
  const [first, second, foreign] = [
    await create("acme", "first"),
    await create("acme", "second"),
    await create("other", "foreign"),
  ];
  const write = tokenFile(t, first.secret);
  const [echo, fixed] = [site.client().define("echo"), site.client({ token: first.secret }).define("echo")];
  await echo.enqueue(0);
  await first.revoke();
  await assert.rejects(echo.enqueue(0), { code: "unauthenticated" });
  write("");
  await assert.rejects(echo.enqueue(0), { code: "unauthenticated", message: /it is empty/ });
  write(foreign.secret);
  await assert.rejects(echo.enqueue(0), { code: "unauthenticated", message: /another namespace/ });
  write(second.secret);
  await Promise.all(range(5).map((n) => echo.enqueue(n, { queue: `q${n}` })));
  await assert.rejects(fixed.enqueue(0), { code: "unauthenticated" });
});

it("a wait for a result outlasts the revocation of the replaced token", async (t) => {
  const { site, create } = await secured(t);
  const [first, second] = [await create("acme", "first"), await create("acme", "second")];
  const write = tokenFile(t, first.secret);
  const jobs = site.client();
  const result = (await jobs.define("echo").enqueue(1)).result(WAIT);
  write(second.secret);
  // The wait reaches the server meanwhile.
  await sleep(200);
  await first.revoke();
  startWorker(t, jobs, [jobs.define("echo").handle((value) => value)]);
  assert.equal(await result, 1);
});

it("a refused request is repeated only once, and only with another token", async (t) => {
  const write = tokenFile(t, "first");
  let isRotating = false;
  const front = await proxy(t, {}, () => (isRotating && write(crypto.randomUUID()), problem(401, "unauthenticated")));
  const echo = new Windlass({ url: front.url }).define("echo");
  await assert.rejects(echo.enqueue(0), { status: 401 });
  assert.equal(front.requests.length, 1);
  isRotating = true;
  await assert.rejects(echo.enqueue(0), { status: 401 });
  assert.equal(front.requests.length, 3);
});

it("a worker with spread keeps its jobs with the new tokens in its file", async (t) => {
  const { site, create } = await secured(t);
  const spread = ["acme", "other"];
  const [old, fresh] = await Promise.all(
    ["old", "fresh"].map((name) => Promise.all(spread.map((namespace) => create(namespace, name, "worker")))),
  );
  const write = tokenFile(t, old.map(({ secret }) => secret).join(","));
  const [started, finish] = [gate(), gate()];
  const jobs = site.client({ spread });
  const hold = async () => (started.open(), await finish, "hold");
  startWorker(t, jobs, [jobs.define("echo").handle((value) => (value === "hold" ? hold() : value))]);
  const echoes = spread.map((name) => site.client({ url: `${site.url}/n/${name}`, token: ADMIN }).define("echo"));
  const held = await echoes[0].enqueue("hold", { maxAttempts: 1 });
  await started;
  write(fresh.map(({ secret }) => secret).join(","));
  for (const { revoke } of old) await revoke();
  // The server waits 2.5 s for a new token.
  await sleep(3_500);
  finish.open();
  assert.equal(await held.result(WAIT), "hold");
  for (const echo of echoes) assert.equal(await (await echo.enqueue(1)).result(WAIT), 1);
});

it("a worker takes a new id once if its id is denied after a change of the token", async (t) => {
  const write = tokenFile(t, "first");
  const ids = [];
  const front = await proxy(t, await server(t), ({ path, body }, forward) => {
    if (path !== "/fetch") return forward();
    write("second");
    return ids.push(JSON.parse(body).worker) === 1 ? problem(401, "unauthenticated") : problem(403, "denied");
  });
  const jobs = new Windlass({ url: front.url, logger: { info() {}, warn() {}, error() {} } });
  await assert.rejects(work(jobs, [jobs.define("echo").handle(() => {})], { handleSignals: false }), /denied/);
  assert.deepEqual(
    ids.map((id) => id === ids[0]),
    [true, true, false],
  );
});
