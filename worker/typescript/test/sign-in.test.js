// Runs the manual's nginx configuration for signing in, with a mock of oauth2-proxy.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import { join } from "node:path";
import { it } from "node:test";
import { NGINX, nginx } from "./support/nginx.js";
import { REPOSITORY } from "./support/project.js";
import { server } from "./support/server.js";

const MANUAL = readFileSync(join(REPOSITORY, "docs/operations/proxy.md"), "utf8");
const GROUPS = { first: "staff,queue-operators", second: "staff,no-queue-operators" };

it("signs people in through a proxy, with the roles of their groups", { skip: !NGINX }, async (t) => {
  const site = await server(t, { env: { WINDLASS_ADMIN_TOKEN: "an-admin-token-for-this-test-alone" } });
  const { secret } = await site.api("POST", "/tokens", { name: "sso", role: "operator", proxy: true });
  const provider = http.createServer(({ url, headers: { cookie } }, response) => {
    if (url === "/oauth2/callback") return response.writeHead(302, { "set-cookie": `s=${"x".repeat(8_000)}` }).end();
    if (!GROUPS[cookie]) return response.writeHead(401).end();
    response.writeHead(202, { "x-auth-request-email": cookie, "x-auth-request-groups": GROUPS[cookie] }).end();
  });
  await once(provider.listen(0, "127.0.0.1"), "listening");
  t.after(() => provider.close());
  const block = /^```nginx\n(map \$groups[^]*?)^```/m.exec(MANUAL)[1].replace(/443 ssl;(\s*ssl_.*)+/, "8080;");
  const url = await nginx(t, site, block.replace("TOKEN", secret).replaceAll(":4180", `:${provider.address().port}`));
  await site.api("POST", "/jobs", { kind: "k" });
  const forged = { "windlass-user": "first", "windlass-role": "operator" };
  const send = (cookie, path, method) =>
    fetch(url + path, { method, redirect: "manual", headers: { cookie, ...forged } });
  const pause = async (cookie) => (await send(cookie, "/api/v1/queues/default/pause", "POST")).status;
  assert.deepEqual([await pause("none"), await pause("second"), await pause("first")], [302, 403, 200]);
  assert.equal((await send("none", "/oauth2/callback")).status, 302);
  assert.match(await (await send("second", "/queues")).text(), /second via sso<\/bdi><\/span>/);
  assert.match(JSON.stringify(await site.api("GET", "/audit")), /first via sso/);
});
