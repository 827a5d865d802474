"""The parsers of the package."""

import base64
import itertools
import json
import random
import re
from datetime import timedelta

import pytest

from windlass_queue._declarations.handlers import topic_matches, topics_overlap
from windlass_queue._quantities import comma_separated, milliseconds, size_bytes, start_rate
from windlass_queue._transport import Secret
from windlass_queue._transport.parsing import UNREADABLE_PAYLOAD, parse_response
from windlass_queue._transport.settings import Settings
from windlass_queue._worker.options import WorkerOptions


def test_durations_sizes_rates_and_lists_are_read_as_people_type_them():
    durations = [1.1, timedelta(minutes=2), "90", " 1h 30m\n", "250ms", "2 days", "0.5s", 0.0001]
    expected = [1_100, 120_000, 90_000, 5_400_000, 250, 172_800_000, 500, 1]
    assert [milliseconds(value, "delay") for value in durations] == expected
    assert {size_bytes(text, "size") for text in ["512MiB", "512 mb", "0.5G", "536870912"]} == {512 << 20}
    assert start_rate("100/min") == start_rate(" 100 / 60s ") == {"starts": 100, "per_ms": 60_000}
    assert comma_separated(["a, b,", "a"]) == ["a", "b"]


@pytest.mark.parametrize("value", ["5M", "", "soon", "-1s", -1, float("nan"), float("inf"), True, None, "1h30"])
def test_invalid_duration_names_the_option(value):
    with pytest.raises((TypeError, ValueError), match="^timeout "):
        milliseconds(value, "timeout")


def test_random_text_is_parsed_or_refused_with_a_value_error():
    rng = random.Random(1)
    pieces = [*"0159./=,: -[%?", "ms", "m", "h", "M", "iB", "G", "e9", "²", "秒", "\n", "http://", "9" * 20]
    parsers = [
        lambda text: milliseconds(text, "value"),
        lambda text: size_bytes(text, "value"),
        start_rate,
        lambda text: Settings.resolve(text, Secret(""), None, 5),
        lambda text: WorkerOptions.parse(
            [text],
            False,
            1,
            (),
            1,
            None,
            False,
            "",
            name=None,
            release_on_stop=False,
            stop_unconfirmed=False,
            patches=True,
        ),
    ]
    for parse in parsers:
        accepted = 0
        for _ in range(3_000):
            try:
                parse("".join(rng.choices(pieces, k=rng.randint(1, 4))))
                accepted += 1
            except ValueError:
                pass
        assert 0 < accepted < 3_000


def test_patterns_overlap_if_a_topic_matches_both():
    def joined(words, lengths):
        return [".".join(it) for length in lengths for it in itertools.product(words, repeat=length)]

    topics = joined("ab", range(1, 6))
    matched = {it: {topic for topic in topics if topic_matches(it, topic)} for it in joined("ab*#", range(1, 4))}
    for first, second in itertools.product(matched, repeat=2):
        assert topics_overlap(first, second) == bool(matched[first] & matched[second]), (first, second)


def test_topic_patterns_agree_with_a_regular_expression():
    rng = random.Random(2)
    for _ in range(2_000):
        pattern, topic = rng.choices("ab*#", k=rng.randint(1, 4)), rng.choices("ab", k=rng.randint(1, 4))
        expression = "".join({"*": ".", "#": ".*"}.get(word, word) for word in pattern)
        assert topic_matches(".".join(pattern), ".".join(topic)) == bool(re.fullmatch(expression, "".join(topic)))


def test_unreadable_payload_leaves_the_other_jobs_of_a_fetch_intact():
    rng = random.Random(3)
    texts = ["payload", "lease", '"payload":', ',"lease":', "\\", '\\"', "[{", "}]", "订单"]

    def value(depth):
        children = [value(depth - 1) for _ in range(rng.randint(0, 3) if depth else 0)]
        return rng.choice([rng.choice(texts), children, {rng.choice(texts): child for child in children}])

    for _ in range(300):
        jobs = [{"kind": rng.choice(texts), "payload": value(3), "lease": "l", "tags": texts} for _ in range(3)]
        bad = rng.randrange(3)
        jobs[bad]["payload"] = "BAD"
        data = json.dumps({"jobs": jobs}, separators=(",", ":")).replace('"BAD"', "9" * 5_000)
        parsed = parse_response(data.encode())["jobs"]
        assert "digits" in parsed[bad].pop(UNREADABLE_PAYLOAD)
        jobs[bad]["payload"] = {"content_type": "application/json", "base64": base64.b64encode(b"9" * 5_000).decode()}
        assert parsed == jobs
