"""Fails unless each link and image of a built site leads to a file and an anchor that exist: check_links.py FOLDER."""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and (tag, name) in (("a", "href"), ("img", "src")):
                self.links.append(value)


def main() -> None:
    site = Path(sys.argv[1]).resolve()
    pages = {path: Page(path) for path in site.rglob("*.html")}
    links = [(path, urlsplit(link)) for path, page in pages.items() for link in page.links]
    links = [(path, link) for path, link in links if not link.scheme]
    broken = []
    for path, link in links:
        target = (path.parent / unquote(link.path)).resolve() if link.path else path
        has_anchor = not link.fragment or (target in pages and unquote(link.fragment) in pages[target].anchors)
        if not (target.is_relative_to(site) and target.is_file() and has_anchor):
            broken.append(f"{path.relative_to(site)}: broken link {link.geturl()}")
    if broken or not links:
        sys.exit("\n".join(broken) or f"{site} has no links")
    print(f"{len(links)} links in {len(pages)} pages work")


main()
