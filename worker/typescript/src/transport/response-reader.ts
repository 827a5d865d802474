// Reads one HTTP/1 response from the chunks of a socket.

import type { Reply } from "./request.js";

const HEAD_BYTES_MAX = 64 * 1024;
/** Far more than any page of the API, and less than the longest string. */
const RESPONSE_BYTES_MAX = 256 * 1024 * 1024;

const malformed = (): Error => new Error("the response is not valid HTTP, or is too large");

export class ResponseReader {
  /** Whether the connection can carry another request. It is set when the response is complete. */
  isReusable = false;
  #unread: Buffer = Buffer.alloc(0);
  #bytes = 0;
  #hasEnded = false;
  readonly #body: Buffer[] = [];
  /** Yields whenever it needs more bytes. */
  readonly #parser = this.#parse();

  /** Takes the next chunk, or undefined at the end of the stream. Returns the response once it is complete. */
  push(chunk?: Buffer): Reply | undefined {
    if (!chunk) this.#hasEnded = true;
    else if ((this.#bytes += chunk.length) > RESPONSE_BYTES_MAX) throw malformed();
    else this.#unread = this.#unread.length > 0 ? Buffer.concat([this.#unread, chunk]) : chunk;
    const { value } = this.#parser.next();
    if (!value && !chunk) throw new Error("the connection was closed");
    return value;
  }

  *#parse(): Generator<undefined, Reply> {
    let head: string, status: number;
    do {
      head = (yield* this.#readUntil("\r\n\r\n")).toLowerCase();
      status = Number(/^http\/1\.[01] (\d{3})\b/.exec(head)?.[1]);
      if (!status) throw malformed();
    } while (status < 200);

    if (/\ntransfer-encoding:.*chunked/.test(head)) {
      yield* this.#readChunks();
    } else if (status !== 204 && status !== 304) {
      const length = /\ncontent-length:(.*)/.exec(head)?.[1];
      if (length !== undefined && !/^\s*\d+\s*$/.test(length)) throw malformed();
      yield* this.#readBody(Number(length ?? Infinity));
    }
    this.isReusable = !this.#hasEnded && this.#unread.length === 0 && !/^http\/1\.0|\nconnection:.*close/.test(head);
    return { status, text: Buffer.concat(this.#body).toString() };
  }

  *#readChunks(): Generator<undefined> {
    for (;;) {
      const line = yield* this.#readUntil("\r\n");
      if (!/^[\da-f]{1,16}\s*(;|$)/i.test(line)) throw malformed();
      const size = parseInt(line, 16);
      if (size === 0) break;
      yield* this.#readBody(size);
      if (yield* this.#readUntil("\r\n")) throw malformed();
    }
    // Skip the trailers, which end with an empty line.
    while (yield* this.#readUntil("\r\n"));
  }

  /** An infinite length reads to the end of the stream. */
  *#readBody(length: number): Generator<undefined> {
    for (;;) {
      const part = this.#unread.subarray(0, length);
      this.#body.push(part);
      this.#unread = this.#unread.subarray(part.length);
      length -= part.length;
      if (length === 0 || (length === Infinity && this.#hasEnded)) return;
      yield;
    }
  }

  *#readUntil(separator: string): Generator<undefined, string> {
    let end: number;
    while ((end = this.#unread.indexOf(separator)) < 0) {
      if (this.#unread.length > HEAD_BYTES_MAX) throw malformed();
      yield;
    }
    const text = this.#unread.toString("latin1", 0, end);
    this.#unread = this.#unread.subarray(end + separator.length);
    return text;
  }
}
