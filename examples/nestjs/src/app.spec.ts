import { Test } from "@nestjs/testing";
import { Dead, JobFailed } from "windlass-queue";
import { fake, startServer } from "windlass-queue/testing";
import { AppModule } from "./app.module";
import { sendReceipt } from "./jobs";
import { Mailer } from "./mailer";
import { ReceiptsController } from "./receipts.controller";
import { WorkerService } from "./worker.service";

test("without a server, an order gets one receipt", async () => {
  using queue = fake();
  // Without `init()`, Nest does not start the worker.
  const app = await Test.createTestingModule({ imports: [AppModule] }).compile();
  const { job } = await app.get(ReceiptsController).send(7);
  await app.get(ReceiptsController).send(7);
  expect(queue.enqueued(sendReceipt)).toEqual([{ order: 7 }]);
  await queue.runAll(app.get(WorkerService).handlers);
  expect(await sendReceipt.byId(job).result()).toBe("sent receipt 7");
});

test("with a real server, a refused address makes the job dead", async () => {
  const server = await startServer();
  const mailer = { sendReceipt: jest.fn().mockRejectedValue(new Dead("no such address")) };
  const app = await Test.createTestingModule({ imports: [AppModule] }).overrideProvider(Mailer).useValue(mailer).compile();
  try {
    await app.init();
    const { job } = await app.get(ReceiptsController).send(8);
    await expect(sendReceipt.byId(job).result()).rejects.toThrow(JobFailed);
    expect(mailer.sendReceipt).toHaveBeenCalledTimes(1);
  } finally {
    await app.close();
    await server.stop();
  }
});
