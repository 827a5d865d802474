// @ts-check
/** Builds the URLs of this page's namespace. */

/** Returns the URL for a path within the namespace, such as `/jobs`. @param {string} path */
export function url(path) {
  return `${document.body.dataset.base ?? ""}${path}`;
}
