// Writes names into the paths of the HTTP API, so that they survive URL parsers and proxies.

/** Proxies decode these characters or give them a meaning. nginx, for example, turns `%2F` into `/`. */
const FRAGILE = /[/\\%;?#]|^\+/;
const BASE64_NAME = /\/\+base64\/([\w-]+)/g;

/** Encodes a name for a path. URL parsers would remove `.` and `..`, so the API has other spellings. */
export function segment(name: string): string {
  const encoded = encodeURIComponent(name);
  if (!FRAGILE.test(name)) return name === "." || name === ".." ? `+${name}` : encoded;
  const bytes = encoded.replace(/%(..)/g, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
  return `+base64/${btoa(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "")}`;
}

/** Returns a path with its Base64 names percent-encoded instead, for servers that do not know that spelling. */
export function withoutBase64(path: string): string {
  return path.replace(BASE64_NAME, (_, base64: string) => {
    const bytes = atob(base64.replaceAll("-", "+").replaceAll("_", "/"));
    const name = decodeURIComponent(
      Array.from(bytes, (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`).join(""),
    );
    return `/${encodeURIComponent(name)}`;
  });
}
