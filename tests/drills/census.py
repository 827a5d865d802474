"""Counts the records of a store by region, from its backup. `core/src/store/keys/region.rs` names the regions."""

import collections
import struct
import subprocess
import tempfile
from pathlib import Path

from servers import Node, Servers

#: The regions of settings and bounded logs, with the most records that the shop leaves in each. Others must be empty.
PERMANENT = {"m": 20, "q": 4, "p": 20, "6": 20, "s": 3, "n": 6, "y": 630, "u": 10_000, "7": 20, "<": 20, "v": 20}
PERMANENT |= dict.fromkeys("58:;=>?", 20)
# The budget has its rules, its shared use, and a chart of 180 minutes that only a new draw shortens.
PERMANENT["b"] = 2 + 180
_RECORDS = 2


def _plain_archive(servers: Servers) -> bytes:
    """The archives of an encrypted store are encrypted too, so this one comes from a server on a decrypted copy."""
    with tempfile.TemporaryDirectory() as directory:
        backup, plain = f"{directory}/backup", f"{directory}/plain"
        servers.succeed("backup", backup, *servers.keys)
        copy = [str(servers.binary), "store", "copy", backup, plain, "--latest", "--decrypt", *servers.keys]
        subprocess.run(copy, check=True, capture_output=True)
        node = Node(servers.binary, Path(directory), "plain", ["--data-dir", plain])
        try:
            return node.download("/backup")
        finally:
            node.kill()


def census(servers: Servers) -> collections.Counter[str]:
    archive, counts = _plain_archive(servers), collections.Counter[str]()
    position = len("WINDLBAK") + 4
    while position < len(archive):
        length, _, kind = struct.unpack_from("<IIB", archive, position)
        position, end = position + 9, position + 8 + length
        while kind == _RECORDS and position < end:
            counts[chr(archive[position + 4])] += 1
            for _ in "key", "value":
                position += 4 + struct.unpack_from("<I", archive, position)[0]
        position = end
    return counts


def leftovers(counts: collections.Counter[str], erasures: int) -> list[str]:
    """Each erasure keeps one record, as evidence."""
    permanent = collections.Counter(PERMANENT) + collections.Counter(m=erasures)
    excess = {region: count for region, count in counts.items() if count > permanent[region]}
    return [f"{count} records of the region {region} have not expired" for region, count in sorted(excess.items())]
