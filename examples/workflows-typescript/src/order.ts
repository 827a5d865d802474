// An order that is charged, waits for an approval and is shipped. After a rejection, a failure or a cancellation, it is refunded.

import assert from "node:assert/strict";
import { Dead, StepFailed, Windlass } from "windlass-queue";
import { startServer } from "windlass-queue/testing";

// The payment and shipping services take the order as idempotency key, so a repeated request has no second effect.
const [charged, shipped, refunded] = [new Set<number>(), new Set<number>(), new Set<number>()];

function ship({ order, address }: Order): void {
  if (address === "") throw new Dead("the address is missing");
  shipped.add(order);
}

/** A step may have had its effect without being saved, so this asks the services what has happened. */
function refundUnlessShipped(order: number): void {
  if (charged.has(order) && !shipped.has(order)) refunded.add(order);
}

interface Order {
  order: number;
  address: string;
}

const jobs = new Windlass();
const fulfil = jobs.define<Order, "shipped" | "refunded">("fulfil", { retention: "7d" });

const handler = fulfil.handle(async ({ order, address }, job) => {
  const undo = () => job.step("refund", () => refundUnlessShipped(order));
  await job.onCancel(undo);
  try {
    await job.tryStep("charge", () => void charged.add(order), { attempts: 3 });
    const answer = await job.waitForFirst("decision", ["approved", "rejected"], { timeout: "3d" });
    if (answer?.name === "approved") {
      await job.tryStep("ship", () => ship({ order, address }), { attempts: 5 });
      return "shipped";
    }
  } catch (error) {
    if (!(error instanceof StepFailed)) throw error;
  }
  await undo();
  return "refunded";
});

await using server = await startServer();

const addresses = ["1 Main Street", "2 Main Street", "3 Main Street", "", "5 Main Street"];
const [approved, rejected, forgotten, undeliverable, cancelled] = await jobs.enqueueMany(addresses.map((address, index) => fulfil.job({ order: index + 1, address })));
await server.runAll([handler]);

// A web application needs only the id of the job.
await fulfil.byId(approved.id).signal("approved");
await rejected.signal("rejected");
await undeliverable.signal("approved");
await cancelled.cancel();
await server.advance("3d");
await server.runAll([handler]);

assert.equal(await approved.result(), "shipped");
for (const job of [rejected, forgotten, undeliverable]) assert.equal(await job.result(), "refunded");
await assert.rejects(cancelled.result(), { name: "JobFailed", state: "cancelled" });
assert.deepEqual([charged, shipped, refunded], [new Set([1, 2, 3, 4, 5]), new Set([1]), new Set([2, 3, 4, 5])]);
console.log("one order was shipped, and four were refunded");
