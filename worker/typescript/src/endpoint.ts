// Finds the server's addresses and the access token, in the options or in the environment.

import { nameList } from "./check.js";
import { messageOf } from "./errors.js";
import { builtin, variable as rawVariable } from "./runtime.js";

const URL_DEFAULT = "http://127.0.0.1:7420";
/** A larger token file is probably the wrong file. */
const TOKEN_FILE_BYTES_MAX = 64 * 1024;

/** The base URL of each node, without a trailing slash, and the headers of every request. */
export interface Endpoint {
  urls: string[];
  headers: Record<string, string>;
}

/**
 * Returns `node:fs`, or throws in a runtime that lacks it.
 * @internal
 */
export function nodeFiles(): typeof import("node:fs") {
  const fs = builtin("node:fs");
  if (!fs) throw new Error("this runtime has no file system");
  return fs;
}

/** Reads the options, and for absent ones `WINDLASS_URL`, `WINDLASS_ACCESS_TOKEN_FILE` and `WINDLASS_ACCESS_TOKEN`. */
export function findEndpoint(options: { url?: string | readonly string[] | undefined; token?: string | undefined }): Endpoint {
  const variable = (name: string): string | undefined => unquote(rawVariable(name) ?? "") || undefined;
  const urls = nameList("url", options.url ?? variable("WINDLASS_URL") ?? URL_DEFAULT).map(baseUrl);
  if (urls.length === 0) throw new TypeError(`the server's URL is empty; write it as ${URL_DEFAULT}`);
  const file = variable("WINDLASS_ACCESS_TOKEN_FILE");
  const token = unquote(options.token ?? (file ? readToken(file) : variable("WINDLASS_ACCESS_TOKEN")) ?? "");
  if (/[^ -~]/.test(token)) throw new TypeError("the access token contains a line break or a character that is not ASCII");
  // `fetch` would ask for compression, which costs more than it saves for these small responses.
  const headers = { "content-type": "application/json", "accept-encoding": "identity" };
  return { urls, headers: token ? { ...headers, authorization: `Bearer ${token}` } : headers };
}

/** Removes white space, a byte-order mark, and the quotes that some readers of `.env` files leave in a value. */
function unquote(value: string): string {
  return value.trim().replace(/^(["'])(.*)\1$/, "$2").trim();
}

function baseUrl(given: string): string {
  // This is checked first, so that no message contains a password.
  if (given.includes("@")) throw new TypeError("the server's URL must not contain credentials; set WINDLASS_ACCESS_TOKEN instead");
  const complete = given.includes("://") ? given : `http://${given}`;
  if (!/^https?:\/\/[^?#\s]+$/i.test(complete) || !URL.canParse(complete)) {
    throw new TypeError(`the server's URL is ${JSON.stringify(given)}; write it as ${URL_DEFAULT}, with commas between several`);
  }
  return new URL(complete).href.replace(/(\/api\/v1)?\/*$/, "");
}

function readToken(file: string): string {
  try {
    const fs = nodeFiles();
    if (fs.statSync(file).size > TOKEN_FILE_BYTES_MAX) throw new Error("it is too large for a token");
    const token = fs.readFileSync(file, "utf8").trim().split("\n")[0];
    if (token === "") throw new Error("it is empty");
    if (token.startsWith("{")) throw new Error("it contains JSON; write only the value of the key `secret` into it");
    return token;
  } catch (error) {
    throw new TypeError(`cannot use the file in WINDLASS_ACCESS_TOKEN_FILE: ${messageOf(error)}`, { cause: error });
  }
}
