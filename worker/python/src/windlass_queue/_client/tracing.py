"""Decides whether OpenTelemetry spans are wanted, without importing OpenTelemetry."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from .._quantities import comma_separated

if TYPE_CHECKING:
    from .spans import Spans


def current_spans() -> Spans | None:
    """Returns `None` unless the application has set a tracer provider, which it may do at any time."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    if "windlass" in comma_separated([os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "")]):
        return None
    from .spans import of_global_provider

    return of_global_provider()
