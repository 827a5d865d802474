import express, { type ErrorRequestHandler } from "express";
import { SchemaError, Unreachable, WindlassError } from "windlass-queue";
import { sendReceipt } from "./jobs.js";

export const app = express();
app.use(express.json());

app.post("/receipts", async (req, res) => {
  const { order, to } = req.body ?? {};
  // The schema checks the payload. With the idempotency key, a repeated request sends no second receipt.
  const job = await sendReceipt.enqueue({ order, to }, { idempotencyKey: `receipt-${order}` });
  res.status(202).location(`/receipts/${job.id}`).json({ id: job.id });
});

app.get("/receipts/:id", async (req, res) => {
  const job = sendReceipt.byId(req.params.id);
  const { state } = await job.status();
  res.json({ state, result: state === "succeeded" ? await job.result() : undefined });
});

const queueErrors: ErrorRequestHandler = (error, _req, res, next) => {
  if (error instanceof SchemaError) res.status(400).json({ error: error.message });
  else if (error instanceof Unreachable) res.sendStatus(503);
  else if (error instanceof WindlassError && ["not_found", "malformed", "result_gone"].includes(error.code)) res.sendStatus(404);
  else next(error);
};
app.use(queueErrors);
