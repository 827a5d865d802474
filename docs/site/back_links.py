"""Adds a link to the manual to each page of the libraries' references: `back_links.py FOLDER`.

Their generators cannot be given a link that is relative to the root of the site.
"""

import os
import sys
from pathlib import Path

STYLE = "position:fixed;right:1em;bottom:1em;z-index:999;padding:.4em .8em;border-radius:6px;background:#0b6e75;color:#fff"


def main(site: Path) -> None:
    for language in "python", "typescript", "rust":
        for page in (site / "api" / language).rglob("*.html"):
            link = f'<a href="{os.path.relpath(site / "docs/api.html", page.parent)}" style="{STYLE}">Manual</a>'
            page.write_text(page.read_text("utf-8").replace("</body>", f"{link}</body>"), "utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
