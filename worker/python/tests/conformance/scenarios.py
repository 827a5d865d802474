"""Reads the scenarios and the list of known differences."""

import json
from pathlib import Path

FOLDER = Path(__file__).parents[3] / "conformance"
DIFFERENCES = json.loads((FOLDER / "differences.json").read_bytes())


def milliseconds(duration):
    return int(duration[:-1]) * {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}[duration[-1]]


def parse(instruction):
    """Returns the operation, the arguments, the options and the body of an instruction or incident."""
    operation, *rest = instruction
    arguments = [part for part in rest if not isinstance(part, (dict, list))]
    options = next((part for part in rest if isinstance(part, dict)), {})
    return operation, arguments, options, [part for part in rest if isinstance(part, list)]


class Scenario:
    def __init__(self, title, case, template, values):
        self._text = json.dumps(template)
        for placeholder, value in values.items():
            self._text = self._text.replace(json.dumps(placeholder), json.dumps(value))
        self._title, self.name = title, f"{title}: {case}" if case else title
        self.data = json.loads(self._text)

    def uses(self, *operations):
        return any(f'["{operation}"' in self._text for operation in operations)

    def difference(self, target):
        listed = (it for it in DIFFERENCES if target in it["in"] and {self._title, self.name} & {*it["scenarios"]})
        return next(listed, None)


def read_scenarios():
    for file in sorted(FOLDER.glob("scenarios/*.json")):
        for title, template in json.loads(file.read_bytes()).items():
            for case, values in template.pop("cases", {"": {}}).items():
                yield Scenario(title, case, template, values)
