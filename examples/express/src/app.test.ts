import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { after, test } from "node:test";
import { fake, startServer } from "windlass-queue/testing";
import { app } from "./app.js";
import { handlers } from "./handlers.js";
import { sendReceipt } from "./jobs.js";

const web = app.listen(0, "127.0.0.1");
await once(web, "listening");
after(() => web.close());
const url = `http://127.0.0.1:${(web.address() as AddressInfo).port}`;

const receipt = { order: 7, to: "ada@example.org" };
const post = (body: object) =>
  fetch(`${url}/receipts`, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });

test("a repeated request enqueues one receipt", async (t) => {
  const queue = fake();
  t.after(queue.restore);
  assert.equal((await post(receipt)).status, 202);
  assert.equal((await post(receipt)).status, 202);
  assert.deepEqual(queue.enqueued(sendReceipt), [receipt]);
});

test("an invalid address is refused", async (t) => {
  t.after(fake().restore);
  const response = await post({ order: 7, to: "ada" });
  assert.equal(response.status, 400);
  assert.match(await response.text(), /payload\.to/);
});

test("the status shows the result once the receipt was sent", async (t) => {
  const server = await startServer();
  t.after(() => server.stop());
  const location = (await post(receipt)).headers.get("location");
  assert.deepEqual(await (await fetch(url + location)).json(), { state: "ready" });
  await server.runAll(handlers);
  assert.deepEqual(await (await fetch(url + location)).json(), { state: "succeeded", result: { sentTo: receipt.to } });
  assert.equal((await fetch(`${url}/receipts/unknown`)).status, 404);
});
