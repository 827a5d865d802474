// Starts an HAProxy that ends with its test.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { freePort, launch, systemProgram, temporaryFolder, until } from "./server.js";

export const HAPROXY = systemProgram("haproxy");

/** Passes HTTP requests to `site`, and returns HAProxy's URL. */
export async function haproxy(t, site) {
  const file = join(temporaryFolder(t), "haproxy.cfg");
  const address = `127.0.0.1:${await freePort()}`;
  writeFileSync(
    file,
    `global
      maxconn 100
    listen windlass
      bind ${address}
      mode http
      http-reuse always
      timeout connect 1m
      timeout client 1m
      timeout server 1m
      server only ${new URL(site.url).host}\n`,
  );
  const child = launch(t, HAPROXY, ["-db", "-f", file]);
  await until(() => {
    if (child.exitCode !== null) throw new Error(child.errors.join("\n"));
    return fetch(`http://${address}/healthz`).then(
      (response) => response.text().then(() => true),
      () => false,
    );
  });
  return `http://${address}`;
}
