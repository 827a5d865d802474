// Starts a PostgreSQL server that has the outbox table and ends with its test.

import { execFileSync } from "node:child_process";
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import pg from "pg";
import { defer, freePort, launch, temporaryFolder, until } from "./server.js";

/** Debian keeps the server's programs outside the PATH. */
const DEBIAN = "/usr/lib/postgresql";

export async function postgres(t) {
  const folder = temporaryFolder(t);
  const programs = existsSync(DEBIAN) ? join(DEBIAN, String(Math.max(...readdirSync(DEBIAN))), "bin") : "";
  // PostgreSQL refuses to run as root.
  const account =
    process.getuid() === 0 ? ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups"] : [];
  if (account.length > 0) execFileSync("chown", ["postgres", folder]);
  const run = (program, ...args) => {
    const [command, ...rest] = [...account, join(programs, program), "-D", join(folder, "data"), ...args];
    return launch(t, command, rest, { cwd: folder, killSignal: "SIGQUIT" });
  };
  const initdb = run("initdb", "-U", "app", "-A", "trust", "-E", "UTF8", "--no-sync");
  if ((await initdb.ended)[0] !== 0) throw new Error(initdb.errors.join("\n"));
  const port = await freePort();
  const database = run("postgres", "-p", port, "-h", "127.0.0.1", "-F", "-c", "unix_socket_directories=");
  await until(() => database.errors.some((line) => line.includes("ready to accept connections")));
  const url = `postgres://app@127.0.0.1:${port}/postgres?sslmode=disable`;
  const pool = new pg.Pool({ connectionString: url }).on("error", () => {});
  defer(t, () => pool.end());
  await pool.query(execFileSync(process.env.WINDLASS_BINARY, ["outbox", "sql"], { encoding: "utf8" }));
  return { url, pool };
}
