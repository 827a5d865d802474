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

# These modules import some names at first use, and pdoc looks only at those that are already there.
for module in map(importlib.import_module, ["windlass_queue", "windlass_queue.django"]):
    vars(module).update({name: getattr(module, name) for name in module.__all__})

# Some classes, such as Django's `Task`, are generic only for type checkers. pdoc shows those annotations as written.
warnings.filterwarnings("ignore", "Error parsing type annotation .* is not subscriptable")

# Constructors and attributes without a docstring are internal.
pdoc.render.configure(docformat="markdown", include_undocumented=False, show_source=False)
pdoc.pdoc("windlass_queue", "windlass_queue.testing", "windlass_queue.django", output_directory=Path(sys.argv[1]))
