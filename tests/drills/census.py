"""Counts the records of a store by region, from its backup. `core/src/store/keys/region.rs` names the regions."""

import collections
import struct

from servers import Node

#: The regions of settings and bounded logs, with the most records that the shop leaves in each. Others must be empty.
PERMANENT = {"m": 20, "q": 4, "p": 20, "6": 20, "s": 3, "n": 6, "y": 630, "u": 10_000, "7": 20, "<": 20, "v": 20}
PERMANENT |= dict.fromkeys("58:;=>?", 20)
_RECORDS = 2


def census(node: Node) -> collections.Counter[str]:
    archive, counts = node.download("/backup"), collections.Counter[str]()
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


def leftovers(counts: collections.Counter[str]) -> list[str]:
    excess = {region: count for region, count in counts.items() if count > PERMANENT.get(region, 0)}
    return [f"{count} records of the region {region} have not expired" for region, count in sorted(excess.items())]
