// Tests of jobs that are passed to a client of another namespace, and of namespaces that are deleted and created again.

import assert from "node:assert/strict";
import { it } from "node:test";
import { WAIT } from "./support/rules.js";
import { server, startWorker, until } from "./support/server.js";

const warningsOf = (site) => site.logged.filter((line) => line.includes("was declared for"));

it("a job of another namespace is sent with one warning for each kind", async (t) => {
  const site = await server(t);
  const [jobs, globex] = [site.client(), site.client({ url: `${site.url}/n/globex` })];
  const job = (kind) => globex.define(kind).job(1);
  const many = job("many");
  await jobs.enqueueMany([many, many]);
  await jobs.chain(job("chain")).start();
  jobs.schedule("one", job("scheduled"), { every: "1d" });
  await jobs.apply();
  const [parent, child] = [jobs.define("parent"), job("child")];
  startWorker(t, jobs, [
    parent.handle((_, own) => own.runAll("children", [child])),
    jobs.define("child").handle(() => 2),
  ]);
  assert.deepEqual(await (await parent.enqueue()).result(WAIT), [2]);
  const kinds = warningsOf(site).map(
    (line) => /kind (\S+) was declared for the namespace globex, but is sent to default/.exec(line)[1],
  );
  assert.deepEqual(kinds, ["many", "chain", "scheduled", "child"]);
});

it("only a namespace that is known to differ is reported", async (t) => {
  const site = await server(t);
  const send = (options) => site.client().enqueueMany([site.client(options).define("echo").job(1)]);
  for (const options of [{}, { url: `${site.url}/n/default` }, { spread: "default,a" }, { url: "not a URL" }])
    await send(options);
  assert.deepEqual(warningsOf(site), []);
  await send({ token: `wl_${"0".repeat(16)}_${"a".repeat(64)}.acme` });
  assert.match(warningsOf(site)[0], /namespace acme/);
});

it("a worker stores its declarations in a recreated namespace", async (t) => {
  const site = await server(t);
  await site.api("PUT", "/namespaces/acme", {});
  const jobs = site.client({ url: `${site.url}/n/acme` });
  const echo = jobs.define("echo");
  startWorker(t, jobs, [jobs.subscribe("doc.#", { queue: "notify" }).handle(() => {}), echo.handle((value) => value)]);
  await (await echo.enqueue(1)).result(WAIT);
  await site.api("DELETE", "/namespaces/acme?force=true");
  await until(() => site.logged.some((line) => line.includes("no namespace acme")));
  await site.api("PUT", "/namespaces/acme", {});
  await until(async () => (await jobs.publish("doc.a", 1)).queues === 1);
  assert.equal(await (await echo.enqueue(2)).result(WAIT), 2);
});
