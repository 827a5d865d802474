// Downloads a backup into a file.

import { Unreachable } from "../common.js";
import { nodeFiles } from "../transport.js";
import type { Backend } from "./backend.js";

/** Returns the size of the archive. It gets its name only when it is complete and on disk. */
export async function saveBackup(backend: Backend, path: string, signal: AbortSignal | undefined): Promise<number> {
  const { open, rename, rm, stat } = nodeFiles().promises;
  const existing = await stat(path).catch(() => undefined);
  if (existing?.isDirectory() || /[/\\]$/.test(path))
    throw new TypeError(`${path} is a directory; name a file in it, such as windlass.backup`);
  const partial = `${path}.${crypto.randomUUID().slice(0, 8)}.partial`;
  // Only the owner may read the file, because a backup holds all payloads.
  const file = await open(partial, "ax", 0o600);
  try {
    let size: number;
    try {
      const body = await backend.backup(signal);
      await body.pipeTo(new WritableStream({ write: (chunk) => file.appendFile(chunk) }), { signal }).catch((error) => {
        signal?.throwIfAborted();
        const isFileError = error.syscall !== undefined;
        throw isFileError
          ? error
          : new Unreachable("the download ended before it was complete; see the server's log, and try again", error);
      });
      await file.sync();
      ({ size } = await file.stat());
    } finally {
      await file.close();
    }
    await rename(partial, path);
    return size;
  } catch (error) {
    await rm(partial, { force: true });
    throw error;
  }
}
