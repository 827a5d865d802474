import { Injectable } from "@nestjs/common";

/** Stands for any service that a handler needs. */
@Injectable()
export class Mailer {
  async sendReceipt(order: number): Promise<string> {
    return `sent receipt ${order}`;
  }
}
