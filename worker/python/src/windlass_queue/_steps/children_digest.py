"""Describes the jobs of a `run_all` in parts, so that a later run detects other jobs but accepts a harmless change.

A digest is a list of `name:value` pairs, and only the names that two digests share are compared. A deployment can
therefore add or remove a parameter, rename a kind or change a queue. The server compares in the same way.
"""

import collections
import hashlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from .._core import OutgoingJob, sorted_json

#: The numbers of payload paths and of headers that get a pair. With the nine other pairs, they fill the 2,048
#: bytes that the server accepts.
_PATHS_MAX, _HEADERS_MAX = 60, 59
#: The libraries of other languages may encode the same jobs differently. The salt gives their pairs other
#: names, so that they are not compared with these.
_SALT = b"py"

#: The location of a scalar in the payloads: the index of the job's kind in order of first appearance,
#: followed by the names of the members that lead to the scalar.
_Path = tuple[object, ...]


def digest_of(jobs: Sequence[OutgoingJob[Any]], parent: str) -> str:
    ranks: dict[str, int] = {}
    by_path: dict[_Path, hashlib._Hash] = {}
    for index, job in enumerate(jobs):
        root = (ranks.setdefault(job.kind, len(ranks)),)
        stored = _texts(root, job.payload)
        for path, texts in (stored if (passed := job._passed()) is job.payload else _texts(root, passed)).items():
            # A value that is serialised differently each time, as by encryption, has a pair with another name.
            # The parent's id keeps equal values of different parents from being recognised.
            name, found = (path, texts) if stored.get(path) == texts else ((*path, None), [parent, *texts])
            if name in by_path or len(by_path) < _PATHS_MAX:
                by_path.setdefault(name, hashlib.sha256(_SALT)).update(sorted_json([index, found]))
    queues, groups, subjects = ([getattr(job, name) for job in jobs] for name in ("queue", "group", "subject"))
    pairs = {
        _hash(["count"])[:6]: _hash(len(jobs)),
        _hash(["kinds", sorted(ranks)])[:6]: _hash([job.kind for job in jobs]),
        _hash(["queues", sorted({*queues})])[:6]: _hash(queues),
        _hash(["groups", any(groups)])[:6]: _hash(groups),
        _hash(["subjects", any(subjects)])[:6]: _hash([parent, subjects]),
        **dict(_orders(jobs, parent)),
        **{_hash(path)[:6]: value.hexdigest() for path, value in by_path.items()},
    }
    return ",".join(f"{name}:{value[:8]}" for name, value in pairs.items())


def _orders(jobs: Sequence[OutgoingJob[Any]], parent: str) -> Iterator[tuple[str, str]]:
    """Yields pairs that detect only another order of the same values.

    The sorted values are part of the name, so values that differ in each run, such as trace ids, are not compared.
    """
    headers = sorted({name for job in jobs for name in job.headers})[:_HEADERS_MAX]
    columns: dict[str, Iterable[Any]] = {
        # The whole payload also covers the paths without a pair, and the order within arrays.
        "payloads": (job._passed() for job in jobs),
        "tags": (sorted(job.tags) for job in jobs),
        "needs": (sorted(job.needs) for job in jobs),
        "priorities": (job.priority for job in jobs),
        **{f"header {name}": [job.headers.get(name) for job in jobs] for name in headers},
    }
    for name, values in columns.items():
        hashes = [hashlib.sha256(sorted_json(value)).hexdigest() for value in values]
        if len({*hashes}) > 1:
            yield _hash([name, parent, sorted(hashes)])[:6], _hash([parent, hashes])


def digests_agree(stored: str | None, new: str) -> bool:
    """Whether the two digests have the same values for the names that they share.

    A stored batch without a digest, or with one that has no pairs, agrees with any digest.
    """
    values = _pairs(stored or "")
    return all(values.get(name, value) == value for name, value in _pairs(new).items())


def _pairs(digest: str) -> dict[str, str]:
    return dict(pair.split(":", 1) for pair in digest.split(",") if ":" in pair)


def _hash(value: object) -> str:
    return hashlib.sha256(_SALT + sorted_json(value)).hexdigest()


def _texts(root: _Path, payload: Any) -> dict[_Path, list[str]]:
    texts: dict[_Path, list[str]] = collections.defaultdict(list)
    for path, scalar in _scalars(root, _with_named_arguments(payload)):
        texts[path].append(sorted_json(scalar).decode())
    # An array may come from a set, whose order differs between processes.
    return {path: sorted(found) for path, found in texts.items()}


def _with_named_arguments(payload: Any) -> Any:
    """Turns the positional arguments of a Django task into a dict.

    The digest ignores the order within an array, but the order of these arguments matters.
    """
    match payload:
        case {"args": list(args), "kwargs": dict()}:
            return {**payload, "args": dict(enumerate(args))}
    return payload


def _scalars(path: _Path, value: Any) -> Iterator[tuple[_Path, Any]]:
    if isinstance(value, dict):
        for name in sorted(value):
            yield from _scalars((*path, name), value[name])
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _scalars(path, item)
    else:
        yield path, value
