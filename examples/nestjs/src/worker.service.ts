import { Injectable, Logger, type OnApplicationBootstrap, type OnModuleDestroy } from "@nestjs/common";
import type { Handler } from "windlass-queue";
import { work } from "windlass-queue/worker";
import { jobs, sendReceipt } from "./jobs";
import { Mailer } from "./mailer";

@Injectable()
export class WorkerService implements OnApplicationBootstrap, OnModuleDestroy {
  readonly handlers: Handler[] = [sendReceipt.handle(({ order }) => this.mailer.sendReceipt(order))];
  readonly #stop = new AbortController();
  #running: Promise<void> | undefined;

  constructor(private readonly mailer: Mailer) {}

  onApplicationBootstrap(): void {
    // Nest handles the signals. If the server refuses the worker, the application must not go on without it.
    this.#running = work(jobs, this.handlers, { signal: this.#stop.signal, handleSignals: false }).catch((error) => {
      Logger.fatal(error, WorkerService.name);
      process.exit(1);
    });
  }

  /** Nest runs this hook first when it stops, so the running jobs can still use the services of imported modules. */
  async onModuleDestroy(): Promise<void> {
    this.#stop.abort();
    await this.#running;
  }
}
