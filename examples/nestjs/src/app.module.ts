import { Module } from "@nestjs/common";
import { Mailer } from "./mailer";
import { ReceiptsController } from "./receipts.controller";
import { WorkerService } from "./worker.service";

@Module({ controllers: [ReceiptsController], providers: [Mailer, WorkerService] })
export class AppModule {}
