// Writes names into the paths of the HTTP API, so that they survive URL parsers and proxies.

/** Proxies decode these characters or give them a meaning. nginx, for example, turns `%2F` into `/`. */
const FRAGILE = /[/\\%;?#]|^\+/;

/** Encodes a name for a path. URL parsers would remove `.` and `..`, so the API has other spellings. */
export function segment(name: string): string {
  const encoded = encodeURIComponent(name);
  if (!FRAGILE.test(name)) return name === "." || name === ".." ? `+${name}` : encoded;
  const bytes = encoded.replace(/%(..)/g, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
  return `+base64/${btoa(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "")}`;
}
