import { Controller, HttpCode, Param, ParseIntPipe, Post } from "@nestjs/common";
import { sendReceipt } from "./jobs";

@Controller("orders/:order/receipt")
export class ReceiptsController {
  @Post()
  @HttpCode(202)
  async send(@Param("order", ParseIntPipe) order: number): Promise<{ job: string }> {
    const { id } = await sendReceipt.enqueue({ order }, { idempotencyKey: `receipt-${order}` });
    return { job: id };
  }
}
