// Starts an nginx that ends with its test.

import { existsSync, writeFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { freePort, launch, temporaryFolder, until } from "./server.js";

/** Debian keeps nginx outside a user's PATH. */
export const NGINX = [...process.env.PATH.split(delimiter), "/usr/sbin"]
  .map((folder) => join(folder, "nginx"))
  .find(existsSync);

/** Runs the contents of an `http` block that listens on port 8080 and passes requests to 127.0.0.1:7420. Returns nginx's URL. */
export async function nginx(t, site, block) {
  const folder = temporaryFolder(t);
  const address = `127.0.0.1:${await freePort()}`;
  const own = block.replace("listen 8080", `listen ${address}`).replace("127.0.0.1:7420", new URL(site.url).host);
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    .map((name) => `${name}_temp_path ${folder}/${name};`)
    .join(" ");
  writeFileSync(
    join(folder, "nginx.conf"),
    `daemon off; master_process off; pid ${folder}/pid; events {} http { access_log off; ${paths}\n${own} }`,
  );
  const child = launch(t, NGINX, ["-p", folder, "-c", "nginx.conf", "-e", "stderr"]);
  // nginx writes this file once it listens.
  await until(() => {
    if (child.exitCode !== null) throw new Error(child.errors.join("\n"));
    return existsSync(join(folder, "pid"));
  });
  return `http://${address}`;
}
