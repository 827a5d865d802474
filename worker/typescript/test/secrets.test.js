import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { server, startWorker } from "./support/server.js";

test("no public object shows the access token", async (t) => {
  const token = "an-admin-token-for-this-test";
  const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: token } });
  const jobs = site.client({ token });
  const [type, shown] = [jobs.define("a"), []];
  const check = (objects) => {
    for (const [name, value] of Object.entries(objects)) {
      if (inspect(value, { depth: Infinity, showHidden: true, maxStringLength: Infinity }).includes(token))
        shown.push(name);
    }
  };
  const handler = type.handle(async (_, job) => (await job.step("a", () => 1), check({ job })));
  startWorker(t, jobs, [handler]);
  const flow = jobs.workflow();
  const [node, run, handle] = [flow.add(type), await flow.start(), await type.enqueue()];
  await Promise.all([run.result(node), handle.result()]);
  const stream = jobs.stream("events");
  const error = await jobs.pause("missing").catch((thrown) => thrown);
  const data = {
    jobs,
    type,
    handler,
    request: type.job(),
    message: jobs.message("a.b"),
    subscription: jobs.subscribe("a.*", { queue: "b" }),
  };
  check({
    ...data,
    flow,
    node,
    run,
    handle,
    stream,
    error,
    inOutbox: await type.enqueue(undefined, { tx: async () => {} }),
  });
  assert.deepEqual(shown, []);
  assert.ok(!JSON.stringify(data).includes(token));
});
