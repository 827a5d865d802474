// @ts-check
/** Gives each submission of a form the key with which the server executes it once, and ignores double clicks. */

/** How long after its answer the same submission still counts as a repetition, in milliseconds. */
const REPEAT_MS = 1000;
/** The latest submission. */
let last = { content: "", key: "", until: 0, isLost: false };

export function start() {
  // An update may have put another button under the pointer by the second click.
  document.addEventListener("click", (event) => {
    const button = /** @type {Element} */ (event.target).closest("button");
    if (event.detail > 1 && button?.form && button.type === "submit") event.preventDefault();
  });
  // Live updates are shared by all viewers, so their forms have no key.
  const pageKey = randomKey();
  document.addEventListener("formdata", (event) => {
    const { formData, target } = /** @type {FormDataEvent} */ (event);
    if (/** @type {HTMLFormElement} */ (target).method === "post" && !formData.has("once")) formData.set("once", pageKey);
  });
}

/**
 * Returns whether these fields repeat a submission that is in flight, or was answered just now.
 * @param {URLSearchParams} fields
 */
export function isRepeated(fields) {
  return String(fields) === last.content && Date.now() <= last.until;
}

/**
 * Sends fields without leaving the page. They get a new key, unless their last submission was not answered.
 * @param {URLSearchParams} fields @param {() => Promise<Response>} send
 */
export async function once(fields, send) {
  const content = String(fields), isResent = content === last.content && last.isLost;
  const submission = (last = { content, key: isResent ? last.key : randomKey(), until: Infinity, isLost: true });
  fields.set("once", `${isResent ? "resent" : "new"}.${submission.key}`);
  try {
    const response = await send();
    // A proxy answers with these codes if it has lost the server, which may have acted.
    submission.isLost = response.status >= 502;
    return response;
  } finally {
    submission.until = submission.isLost ? 0 : Date.now() + REPEAT_MS;
  }
}

function randomKey() {
  return crypto.getRandomValues(new Uint32Array(4)).join("-");
}
