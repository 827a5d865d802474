// Keeps the last lines that a handler has logged, and appends them to the error of a failed attempt.

import type { Logger } from "../common.js";

/** Separates an error from the log lines that follow it. */
const MARK = "\n--- log ---\n";
/** The server's limit for an error with its log lines, and the part of it that the lines may use. */
const ERROR_BYTES_MAX = 16 * 1024;
const LOG_BYTES_MAX = 4 * 1024;
/** A longer message loses its middle, so that it does not displace all other lines. */
const MESSAGE_BYTES_MAX = 2 * 1024;
const CUT = "\n  … (cut) …\n  ";

export class AttemptLog {
  readonly #entries: string[] = [];
  /** The size of the entries, with a line break after each. */
  #bytes = 0;

  /**
   * Adds and returns an entry with the current time. The further lines of a message are indented, so that
   * they cannot be mistaken for entries.
   */
  add(level: keyof Logger, message: string): string {
    const text = clip(message.trimEnd().toWellFormed().replaceAll("\n", "\n  "), MESSAGE_BYTES_MAX);
    const entry = `${new Date().toISOString()} ${level.toUpperCase()} ${text}`;
    this.#entries.push(entry);
    this.#bytes += Buffer.byteLength(entry) + 1;
    while (this.#bytes > LOG_BYTES_MAX) this.#bytes -= Buffer.byteLength(this.#entries.shift() as string) + 1;
    return entry;
  }

  /** Returns the error followed by the lines, within the server's limit. */
  appendTo(error: string): string {
    const lines = MARK + this.#entries.join("\n");
    // An error may quote the error of another job, including its `MARK`. That copy is indented, so that
    // readers do not split the text there.
    return (
      clip(error.replaceAll("\n--- log ---", "\n --- log ---"), ERROR_BYTES_MAX - Buffer.byteLength(lines)) + lines
    );
  }
}

/** Keeps a quarter of `bytesMax` from the beginning of a longer text, and the rest from its end. */
function clip(text: string, bytesMax: number): string {
  if (Buffer.byteLength(text) <= bytesMax) return text;
  const data = Buffer.from(text);
  const room = bytesMax - Buffer.byteLength(CUT);
  const isInsideCharacter = (at: number): boolean => (data[at] & 0xc0) === 0x80;
  let head = room >> 2;
  let tail = data.length - (room - head);
  while (isInsideCharacter(head)) head--;
  while (isInsideCharacter(tail)) tail++;
  return data.toString("utf8", 0, head) + CUT + data.toString("utf8", tail);
}
