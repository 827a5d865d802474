// An order that is charged, waits for an approval and is shipped. Without the approval, it is refunded.

import assert from "node:assert/strict";
import { Dead, Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";

const jobs = new Windlass({ strictJson: true });
const charge = jobs.define<{ order: number }, string>("charge");
const approve = jobs.define<{ order: number }>("approve");
const ship = jobs.define<{ receipt: string }, string>("ship");
const refund = jobs.define<{ receipt: string; cause: { error: string } }, string>("refund");

const handlers = [
  charge.handle(({ order }) => `receipt-${order}`),
  approve.handle(async (_, job) => {
    const decision = await job.waitFor<"yes" | "no">("decision", { timeout: "2d" });
    if (decision !== "yes") throw new Dead(decision === "no" ? "rejected" : "no decision in two days");
  }),
  ship.handle(({ receipt }) => `shipped for ${receipt}`),
  refund.handle(({ receipt }) => `refunded ${receipt}`),
];

function placeOrder(order: number) {
  const flow = jobs.workflow(`order-${order}`);
  const receipt = flow.add(charge, { order });
  const approval = flow.add(approve, { order }).after(receipt);
  flow.add(ship, { receipt }).after(approval);
  flow.add(refund, { receipt, cause: approval.on("death") });
  return flow.start();
}

await using server = await startServer();

const [approved, rejected, forgotten] = await Promise.all([1, 2, 3].map(placeOrder));
assert.equal((await placeOrder(1)).duplicate, true);
await server.runAll(handlers);

// A web application needs only the number of the order.
await jobs.getWorkflow("order-1").signal("approve", "decision", "yes");
await jobs.getWorkflow("order-2").signal("approve", "decision", "no");
await server.advance("2d");
await server.runAll(handlers);

assert.equal(await approved.result("ship"), "shipped for receipt-1");
assert.equal((await approved.status()).nodes.refund.state, "skipped");
assert.equal(await rejected.result("refund"), "refunded receipt-2");
assert.equal(await forgotten.result("refund"), "refunded receipt-3");
await assert.rejects(forgotten.result("ship"), { name: "WorkflowFailed", node: "approve", reason: /no decision in two days/ });
console.log("one order was shipped, and two were refunded");
