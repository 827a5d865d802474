// Tests of handlers that report progress faster than it can be sent.

import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, it } from "node:test";
import { count } from "./support/incidents.js";
import { launch, proxy, server, until } from "./support/server.js";

describe("progress", { concurrency: 2 }, () => {
  for (const [handler, kind, blockMs] of [
    ["a handler", "act", 0],
    ["an isolated handler", "isolated", 0],
    ["a blocked handler", "act", 600_000],
  ]) {
    it(`of ${handler} uses one request at a time, and ends with the last value`, async (t) => {
      const site = await server(t);
      let open = 0;
      let openMax = 0;
      const { url } = await proxy(t, site, ({ path }, forward) => {
        if (!path.endsWith("/progress")) return forward();
        openMax = Math.max(openMax, ++open);
        return forward().finally(() => open--);
      });
      const handle = await site.client().define(kind).enqueue(["flood", blockMs]);
      const worker = launch(t, process.execPath, [join(import.meta.dirname, "programs/incidents.js"), "{}"], {
        env: { WINDLASS_URL: url },
      });
      await until(async () => openMax > 1 || (await handle.status()).progress?.message === "chunk 2999");
      assert.equal(openMax, 1);
      if (!blockMs) await until(() => count(worker, "settled") === 1);
    });
  }
});
