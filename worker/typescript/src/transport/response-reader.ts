// Reads one HTTP/1 response from the chunks of a socket.

import type { Reply } from "./request.js";

const HEAD_BYTES_MAX = 64 * 1024;
/** Far more than any page of the API, and less than the longest string. */
const RESPONSE_BYTES_MAX = 256 * 1024 * 1024;

const malformed = (): Error => new Error("the response is not valid HTTP, or is too large");

type Part = "head" | "chunk size" | "chunk end" | "trailer" | "end";

export class ResponseReader {
  /** Whether the connection can carry another request. It is set when the response is complete. */
  isReusable = false;
  #unread: Buffer | undefined;
  #bytes = 0;
  #head = "";
  #status = 0;
  readonly #body: Buffer[] = [];
  /** The bytes of the body that come before `#next`. An infinite number reads to the end of the stream. */
  #missing = 0;
  #next: Part = "head";

  /** Takes the next chunk, or undefined at the end of the stream. Returns the response once it is complete. */
  push(chunk?: Buffer): Reply | undefined {
    if (!chunk && this.#missing !== Infinity) throw new Error("the connection was closed");
    if (chunk) {
      if ((this.#bytes += chunk.length) > RESPONSE_BYTES_MAX) throw malformed();
      const buffer = this.#unread ? Buffer.concat([this.#unread, chunk]) : chunk;
      const end = this.#read(buffer);
      this.#unread = end < buffer.length ? buffer.subarray(end) : undefined;
      if (this.#next !== "end" || this.#missing > 0) return undefined;
      this.isReusable = !this.#unread && !/^http\/1\.0|\nconnection:.*close/.test(this.#head);
    }
    const body = this.#body.length === 1 ? this.#body[0] : Buffer.concat(this.#body);
    return { status: this.#status, text: body.toString() };
  }

  /** Reads as far as it can, and returns the position of the first unread byte. */
  #read(buffer: Buffer): number {
    for (let at = 0; ;) {
      const length = Math.min(this.#missing, buffer.length - at);
      if (length > 0) this.#body.push(buffer.subarray(at, (at += length)));
      this.#missing -= length;
      if (this.#missing > 0 || this.#next === "end") return at;
      const separator = this.#next === "head" ? "\r\n\r\n" : "\r\n";
      const end = buffer.indexOf(separator, at);
      if (end < 0 && buffer.length - at > HEAD_BYTES_MAX) throw malformed();
      if (end < 0) return at;
      const text = buffer.toString("latin1", at, end);
      this.#next = this.#next === "head" ? this.#afterHead(text.toLowerCase()) : this.#afterLine(text);
      at = end + separator.length;
    }
  }

  #afterHead(head: string): Part {
    this.#head = head;
    this.#status = Number(/^http\/1\.[01] (\d{3})\b/.exec(head)?.[1]);
    if (!this.#status) throw malformed();
    if (this.#status < 200) return "head";
    if (/\ntransfer-encoding:.*chunked/.test(head)) return "chunk size";
    if (this.#status === 204 || this.#status === 304) return "end";
    const length = /\ncontent-length:(.*)/.exec(head)?.[1];
    if (length !== undefined && !/^\s*\d+\s*$/.test(length)) throw malformed();
    this.#missing = Number(length ?? Infinity);
    return "end";
  }

  #afterLine(line: string): Part {
    if (this.#next === "trailer") return line ? "trailer" : "end";
    if (this.#next === "chunk end" && line === "") return "chunk size";
    if (this.#next === "chunk end" || !/^[\da-f]{1,16}\s*(;|$)/i.test(line)) throw malformed();
    this.#missing = parseInt(line, 16);
    return this.#missing > 0 ? "chunk end" : "trailer";
  }
}
