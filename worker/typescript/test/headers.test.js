// The headers that the client adds to a job or removes from it.

import assert from "node:assert/strict";
import { it } from "node:test";
import { Windlass } from "windlass-queue";
import { postgres } from "./support/postgres.js";
import { WAIT } from "./support/rules.js";
import { range, server, startWorker, until } from "./support/server.js";

const NAMESPACE = "windlass-namespace";

it("a handler that passes on its headers does not pass on its unique option to another kind", async (t) => {
  const jobs = (await server(t)).client();
  const [event, delivery] = [jobs.define("event"), jobs.define("delivery")];
  const twice = async (type, options) =>
    (await jobs.enqueueMany(range(2).map(() => type.job({ id: 1 }, { ...options, queue: "later" })))).map(
      ({ duplicate }) => duplicate,
    );
  const handler = event.handle(async (_, { headers }) => ({
    otherKind: await twice(delivery, { headers }),
    message: JSON.parse((await jobs.row(jobs.message("sent", 1, { headers }))).job).headers,
    sameKind: await twice(event, { headers }),
    refused: await twice(event, { headers, unique: false }),
    ownValue: await twice(delivery, { headers: { "windlass-unique": "{}" } }),
  }));
  startWorker(t, jobs, [handler]);
  const handle = await event.enqueue({ id: 1 }, { unique: { by: ["id"] }, headers: { request: "r-7" } });
  const expected = {
    otherKind: [false, false],
    message: { request: "r-7" },
    sameKind: [false, true],
    refused: [false, false],
    ownValue: [false, true],
  };
  assert.deepEqual(await handle.result(WAIT), expected);
});

it("a row names the client's only namespace, and the warning about an unread outbox does too", async (t) => {
  const site = await server(t);
  await site.api("PUT", "/namespaces/acme", {});
  const nameIn = async (options, headers) => {
    const jobs = site.client(options);
    return JSON.parse((await jobs.row(jobs.define("echo").job(1, { headers }))).job).headers?.[NAMESPACE];
  };
  assert.equal(await nameIn({ url: `${site.url}/n/acme` }, { [NAMESPACE]: "inherited" }), "acme");
  assert.match(
    await until(() => site.logged[0]),
    /the namespace acme at .* reads none.*NAMESPACE\/NAME URL.*acme\/main/,
  );
  assert.deepEqual(
    [await nameIn({ spread: "acme" }), await nameIn({ spread: "acme,default" }), await nameIn({})],
    ["acme", undefined, undefined],
  );
});

it("the server accepts a row with its namespace, which is left out at the limits of headers", async (t) => {
  const { url, pool } = await postgres(t);
  const site = await server(t, { args: ["--outbox", url] });
  const jobs = new Windlass({ url: `${site.url}/n/default` });
  const many = (count) => Object.fromEntries(range(count).map((n) => [`h${n}`, "v"]));
  const cases = [
    {},
    { headers: many(31) },
    { headers: many(32) },
    { headers: many(31), group: "g" },
    { headers: { long: "x".repeat(8_170) } },
  ];
  const names = [];
  for (const options of cases) {
    const { id, job } = await jobs.row(jobs.define("echo").job(1, options));
    names.push(JSON.parse(job).headers?.[NAMESPACE]);
    await pool.query("INSERT INTO windlass_outbox (id, job) VALUES ($1::text::uuid, $2::text::json)", [id, job]);
  }
  assert.deepEqual(names, ["default", "default", undefined, undefined, undefined]);
  await until(async () => (await site.list()).length === cases.length);
});

it("the jobs of a handler inherit its subject, and an erasure deletes them", async (t) => {
  const jobs = (await server(t)).client();
  const [parent, later] = [jobs.define("parent"), jobs.define("later", { queue: "later" })];
  const handler = parent.handle(async (_, job) => {
    await later.enqueue(1, { headers: { other: "a" } });
    await later.enqueue(2, { subject: "user/7" });
    await later.enqueue(3, { subject: "" });
    return job.subject;
  });
  startWorker(t, jobs, [handler]);
  assert.equal(await (await parent.enqueue(0, { subject: "user/42" })).result(WAIT), "user/42");
  const { id } = await jobs.erase("subject:user/42");
  await until(async () => (await jobs.erasure(id)).state !== "deleting");
  const { counts, lastCopyAt, storeDeadline } = await jobs.erasure(id);
  assert.deepEqual(counts, { jobs: 2, messages: 0, schedules: 0, workflows: 0, sharedWorkflows: 0 });
  assert.ok(lastCopyAt <= storeDeadline);
  assert.equal(await jobs.count({ kind: "later" }), 2);
  await later.enqueue(4, { subject: "user/7,*" });
  const literal = await jobs.eraseSubject("user/7,*");
  await until(async () => (await jobs.erasure(literal.id)).state !== "deleting");
  assert.deepEqual([(await jobs.erasure(literal.id)).counts.jobs, await jobs.count({ kind: "later" })], [1, 2]);
  await assert.rejects(jobs.erase("kind:*"), /nearly everything/);
  await assert.rejects(async () => later.enqueue(1, { subject: 42 }), /subject must be a string/);
});
