"""Checks that every local link, anchor and picture in the pages of a built site exists: `links.py FOLDER`."""

import functools
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

#: The tools that generate these check their own links.
GENERATED = ("api/python/", "api/typescript/", "api/rust/", "404.html")


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.targets: list[str] = []
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if name == "id" and value)
        self.targets += [value for name, value in attrs if name in ("href", "src", "srcset") and value]


read = functools.cache(Page)


def is_broken(page: Path, target: str) -> bool:
    url = urlsplit(target)
    if url.scheme or url.netloc:
        return False
    file = (page.parent / unquote(url.path)).resolve() if url.path else page
    return not file.is_file() or bool(url.fragment) and unquote(url.fragment) not in read(file).anchors


def main(site: Path) -> None:
    pages = [page for page in site.rglob("*.html") if not page.relative_to(site).as_posix().startswith(GENERATED)]
    broken = [f"{page.relative_to(site)}: {it}" for page in pages for it in read(page).targets if is_broken(page, it)]
    if broken or not pages:
        raise SystemExit("\n".join(["the site has no pages, or these links are broken:", *sorted(set(broken))]))
    print(f"checked the links of {len(pages)} pages")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
