"""Reports the import of a module, because a handler may import its database driver and use it at once."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Collection
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


class ImportWatcher:
    """Calls `notify` after each import of one of the modules. It leaves all other imports alone."""

    def __init__(self, modules: Collection[str], notify: Callable[[], object]) -> None:
        self._modules, self._notify = modules, notify
        self._lock = threading.Lock()

    def start(self) -> None:
        if self not in sys.meta_path:
            with self._lock:
                if self not in sys.meta_path:
                    sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in self._modules:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)) is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _Loader(spec.loader, self._notify)  # type: ignore[assignment]
                return spec
        return None


class _Loader:
    def __init__(self, loader: Any, notify: Callable[[], object]) -> None:
        self._loader, self._notify = loader, notify

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        # Some tools choose their behaviour by the class of a module's loader.
        if module.__spec__.loader is self:
            module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._notify()
