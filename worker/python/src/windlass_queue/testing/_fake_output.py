"""The output of one job in the fake. The caller holds the lock of the store."""

from typing import Any


class FakeOutput:
    def __init__(self) -> None:
        #: The events have the form of the HTTP API.
        self.events: list[dict[str, Any]] = []
        self.offset = 0
        #: The values of each unsaved step or turn, and under `None` those of the handler itself.
        self._parts: dict[str | None, list[dict[str, Any]]] = {}
        #: The values of earlier runs that this run has not repeated yet.
        self._earlier: dict[str | None, list[dict[str, Any]]] = {}
        #: The values that this run has repeated ahead of their turn.
        self._early: dict[str | None, list[dict[str, Any]]] = {}
        self._steps: set[str] = set()
        self._is_new_run = self._has_steps = False
        self._compensations = 0
        #: The offset at which a step or turn with values was last saved.
        self._last_saved = 0

    def start_run(self, has_steps: bool, compensates: bool) -> None:
        if self._compensations == 1:
            # A later run of the compensation must not supersede the handler's values either.
            self._begin()
            self._earlier = {}
        self._is_new_run, self._has_steps = True, has_steps
        self._compensations += compensates

    def _begin(self) -> None:
        """A run supersedes nothing until it emits or saves something."""
        if self._is_new_run:
            self._is_new_run = False
            self._earlier |= {name: it + self._earlier.get(name, []) for name, it in self._parts.items()}
            self._parts, self._early = {}, {}
            for name in [it for it in self._earlier if it in self._steps or not self._has_steps]:
                self._end_replay(name)

    def add(self, event: dict[str, Any] | None) -> None:
        self._begin()
        if event is None:
            self._append("dropped", reason="the worker could not send it")
        elif "log" in event:
            self._append("log", text=event["log"])
        elif "discard" in event:
            self._discard(self._parts.pop(event["discard"], []))
        elif "progress" in event:
            self.events = [it for it in self.events if it["type"] != "progress"]
            self._append("progress", **event["progress"])
        else:
            if name := event.get("step"):
                self._steps.add(name)
            self._add_value(name or event.get("loop"), event["value"])

    def _add_value(self, name: str | None, value: Any) -> None:
        part, earlier = self._parts.setdefault(name, []), self._earlier.get(name, [])
        early = self._early.setdefault(name, [])
        movable = [it for it in earlier if it["offset"] <= self._last_saved] or earlier[:1]
        if same := next((it for it in movable if it["value"] == value and it not in early), None):
            early.append(same)
            if all(it in early for it in earlier[: len(early)]):
                part.extend(earlier.pop(0) for _ in self._early.pop(name))
        else:
            self._end_replay(name)
            part.append(self._append("output", name, value=value))

    def close(self, name: str | None) -> None:
        """Makes the values of a saved step or turn final, or with `None` those of a handler that has succeeded."""
        self._begin()
        self._end_replay(name)
        if self._parts.pop(name, None):
            self._last_saved = self.offset

    def _end_replay(self, name: str | None) -> None:
        earlier, early = self._earlier.pop(name, []), self._early.pop(name, [])
        # The first run of a compensation does not repeat the handler's work.
        if self._compensations != 1:
            self._discard(earlier)
            self._parts.get(name, []).extend(self._append("output", name, value=it["value"]) for it in early)

    def _discard(self, values: list[dict[str, Any]]) -> None:
        if values:
            self._append("discard", values[0].get("step"), since=values[0]["offset"])

    def _append(self, type: str, step: str | None = None, **members: Any) -> dict[str, Any]:
        self.offset += type != "progress"
        self.events.append({"type": type, "offset": self.offset, **members} | ({"step": step} if step else {}))
        return self.events[-1]
