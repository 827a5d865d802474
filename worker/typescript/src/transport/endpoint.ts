// Finds the server's addresses and the access token, in the options or in the environment.

import { builtin, messageOf, nameList, quote, variable } from "../common.js";

const URL_DEFAULT = "http://127.0.0.1:7420";
/** A larger token file is probably the wrong file. */
const TOKEN_FILE_BYTES_MAX = 64 * 1024;
/**
 * The whole form is matched, because the configured admin token is arbitrary text, and its end must not reach a row.
 */
const TOKEN_OF_NAMESPACE = /^Bearer wl_[\da-fA-F]{16}_[\da-fA-F]{64}\.([a-zA-Z\d][\w.-]{0,62})$/;

/** The base URL of each node, without a trailing slash, and the headers of every request. */
export interface Endpoint {
  urls: string[];
  headers: Record<string, string>;
  /** The absolute path of the file from which the token was read. */
  tokenFile?: string;
  /** The name of this namespace in `spread`. The file may then list a token for each namespace. */
  spreadName?: string;
}

/**
 * Returns `node:fs`, or throws in a runtime that lacks it.
 * @internal
 */
export function nodeFiles(): typeof import("node:fs") {
  const fs = builtin?.("node:fs");
  if (!fs) throw new Error("this runtime has no file system");
  return fs;
}

/** Reads the options, and for absent ones `WINDLASS_URL`, `WINDLASS_ACCESS_TOKEN_FILE` and `WINDLASS_ACCESS_TOKEN`. */
export function findEndpoint(options: { url?: string | readonly string[]; token?: string }): Endpoint {
  const setting = (name: string): string | undefined => unquote(variable(name) ?? "") || undefined;
  const urls = nameList("url", options.url ?? setting("WINDLASS_URL") ?? URL_DEFAULT).map(baseUrl);
  if (urls.length === 0) throw new TypeError(`the server's URL is empty; write it as ${URL_DEFAULT}`);
  const file = options.token == null ? setting("WINDLASS_ACCESS_TOKEN_FILE") : undefined;
  const token = checkedToken(options.token ?? (file ? readToken(file) : setting("WINDLASS_ACCESS_TOKEN")) ?? "");
  // The working directory may change. Links are not resolved, because a rotation may replace one.
  const tokenFile = file && (builtin?.("node:path").resolve(file) ?? file);
  // `fetch` would ask for compression, which costs more than it saves for these small responses.
  const headers = { "content-type": "application/json", "accept-encoding": "identity" };
  return { urls, headers: token ? { ...headers, authorization: `Bearer ${token}` } : headers, tokenFile };
}

/** Returns the endpoint of one namespace in `spread`. */
export function inNamespace({ urls, headers, tokenFile }: Endpoint, name: string): Endpoint {
  const named = urls.find(namespaceIn);
  if (named)
    throw new TypeError(`spread cannot be combined with the namespace in ${named}; list all namespaces in spread`);
  const token = headers.authorization && {
    authorization: `Bearer ${tokenFor(name, headers.authorization.slice("Bearer ".length))}`,
  };
  return {
    urls: urls.map((url) => `${url}/n/${name}`),
    headers: { ...headers, ...token },
    tokenFile,
    spreadName: name,
  };
}

/** Picks a namespace's token from a list with commas. A token that names no namespace serves all the others. */
function tokenFor(name: string, text: string): string {
  const tokens = nameList("token", text);
  // The configured admin token is arbitrary text, which may contain commas.
  if (tokens.length < 2 || !tokens.every((token) => token.startsWith("wl_"))) return text;
  const of = (wanted: string): string | undefined => tokens.find((token) => token.replace(/^[^.]*\.?/, "") === wanted);
  const token = of(name) ?? of("");
  if (token === undefined) throw new TypeError(`none of the access tokens is for the namespace ${name}`);
  return token;
}

/**
 * Replaces the endpoint's token by the one that is now in its file, if it has a file. Throws if that token cannot be
 * used.
 */
export function reloadToken(endpoint: Endpoint): void {
  const { urls, tokenFile, spreadName } = endpoint;
  if (tokenFile === undefined) return;
  const text = checkedToken(readToken(tokenFile));
  const headers = {
    ...endpoint.headers,
    authorization: `Bearer ${spreadName === undefined ? text : tokenFor(spreadName, text)}`,
  };
  // The ids and leases of this process belong to its namespace, and its jobs must not reach another tenant.
  if (namespaceOf({ urls, headers }) !== namespaceOf(endpoint))
    throw new TypeError("the token file now has a token of another namespace, which needs a restart");
  endpoint.headers = headers;
}

/**
 * Returns the namespace that the URL names, or else the token. A token of `default` names none, because a cluster token
 * has the same form.
 */
export function namespaceOf({ urls, headers }: Endpoint): string | undefined {
  return namespaceIn(urls[0]) ?? TOKEN_OF_NAMESPACE.exec(headers.authorization ?? "")?.[1];
}

/** Returns the namespace that a base URL names, if it names one. */
function namespaceIn(url: string): string | undefined {
  return /\/n\/([^/]+)$/.exec(new URL(url).pathname)?.[1];
}

/** Removes white space, a byte-order mark, and the quotes that some readers of `.env` files leave in a value. */
function unquote(value: string): string {
  return value
    .trim()
    .replace(/^(["'])(.*)\1$/, "$2")
    .trim();
}

function checkedToken(text: string): string {
  const token = unquote(text);
  if (/[^ -~]/.test(token))
    throw new TypeError("the access token contains a line break or a character that is not ASCII");
  return token;
}

function baseUrl(given: string): string {
  // This is checked first, so that no message contains a password.
  if (given.includes("@"))
    throw new TypeError("the server's URL must not contain credentials; set WINDLASS_ACCESS_TOKEN instead");
  const complete = given.includes("://") ? given : `http://${given}`;
  if (!/^https?:\/\/[^?#\s]+$/i.test(complete) || !URL.canParse(complete)) {
    throw new TypeError(`the server's URL is ${quote(given)}; write it as ${URL_DEFAULT}, with commas between several`);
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
