import { sendReceipt } from "./jobs.js";

export const handlers = [
  sendReceipt.handle(async ({ order, to }) => {
    // Call your mail service here. If it throws, the job is retried.
    console.log(`sending the receipt for order ${order} to ${to}`);
    return { sentTo: to };
  }),
];
