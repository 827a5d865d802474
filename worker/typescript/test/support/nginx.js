// Starts an nginx that ends with its test.

import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY } from "./project.js";
import { freePort, launch, systemProgram, temporaryFolder, until } from "./server.js";

export const NGINX = systemProgram("nginx");

/** The manual's configuration, which serves the prefix `/queue`. */
export const [, MANUAL] = /^```nginx\n([^]*?)^```/m.exec(
  readFileSync(join(REPOSITORY, "docs/operations/proxy.md"), "utf8"),
);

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
