"""Writes the HTML reference of the package to a directory: `python build-reference.py DIRECTORY`.

It needs Python 3.12 or later with pdoc 16, pydantic and Django 6.
"""

import importlib
import sys
import warnings
from pathlib import Path

import pdoc
import pdoc.render

if len(sys.argv) != 2:
    sys.exit(__doc__)
sys.path.insert(0, str(Path(__file__).parent / "src"))

# This module imports its names at first use, and pdoc looks only at those that are already there.
application = importlib.import_module("windlass_queue.django")
vars(application).update({name: getattr(application, name) for name in application.__all__})

# Some classes, such as Django's `Task`, are generic only for type checkers. pdoc shows those annotations as written.
warnings.filterwarnings("ignore", "Error parsing type annotation .* is not subscriptable")

# Constructors and attributes without a docstring are internal.
pdoc.render.configure(docformat="markdown", include_undocumented=False, show_source=False)
pdoc.pdoc("windlass_queue", "windlass_queue.testing", "windlass_queue.django", output_directory=Path(sys.argv[1]))
