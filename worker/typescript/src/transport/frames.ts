// The frames of an upgraded connection. Each begins with the length of its rest, as a little-endian u32.

import type { Reply } from "./request.js";

const LENGTH_BYTES = 4;
const STATUS_BYTES = 2;
/** The server's limit for the JSON in one frame. */
const REQUEST_BYTES_MAX = 16 * 1024;
/** Far more than the response to the largest request. */
const RESPONSE_BYTES_MAX = 4 * 1024 * 1024;

/**
 * Returns undefined if the body is too large for a frame.
 * @internal
 */
export function requestFrame(body: string): Buffer | undefined {
  const bytes = Buffer.byteLength(body);
  if (bytes > REQUEST_BYTES_MAX) return undefined;
  const frame = Buffer.allocUnsafe(LENGTH_BYTES + bytes);
  frame.write(body, frame.writeUInt32LE(bytes));
  return frame;
}

/**
 * Decodes a response: its length, the HTTP status as a u16, and the body. Returns undefined while it is incomplete, and
 * throws if the bytes are not those of one response.
 * @internal
 */
export function responseIn(bytes: Buffer): Reply | undefined {
  if (bytes.length < LENGTH_BYTES) return undefined;
  const length = bytes.readUInt32LE();
  if (length < STATUS_BYTES || length > RESPONSE_BYTES_MAX || bytes.length > LENGTH_BYTES + length)
    throw new Error("the response is not a valid frame");
  if (bytes.length < LENGTH_BYTES + length) return undefined;
  return { status: bytes.readUInt16LE(LENGTH_BYTES), text: bytes.toString("utf8", LENGTH_BYTES + STATUS_BYTES) };
}
