"""A preprocessor for mdBook, which gives the pages outside docs/ a place in the site.

Links are written so that they work in the repository. This points them to the pages' places in the site.
"""

import json
import posixpath
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

LINK = re.compile(r"\[([^\[\]]*)\]\(([^)#:\s]+)(#[^)\s]*)?\)")


def chapters(items: list[Any]) -> Iterator[Any]:
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def in_repository(chapter: Any) -> str:
    return posixpath.normpath(f"docs/{chapter['source_path']}")


def in_site(path: str) -> str:
    return path.removeprefix("docs/").replace("README.md", "index.md")


def place(chapter: Any, pages: set[str], root: Path) -> None:
    source = in_repository(chapter)

    def relink(link: re.Match[str]) -> str:
        text, file, anchor = link.groups("")
        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), file))
        if not (root / target).exists():
            sys.exit(f"{source}: there is no {file}")
        if target not in pages and not target.startswith("docs/"):
            # The site has no source files.
            return text
        folder = posixpath.dirname(in_site(source)) or "."
        return f"[{text}]({posixpath.relpath(in_site(target), folder)}{anchor})"

    chapter["content"] = LINK.sub(relink, chapter["content"])
    chapter["path"] = in_site(source)


def main() -> None:
    # mdBook first asks whether we support its renderer.
    if sys.argv[1:2] == ["supports"]:
        return
    context, book = json.load(sys.stdin)
    every = list(chapters(book["items"]))
    pages = {in_repository(chapter) for chapter in every}
    for chapter in every:
        place(chapter, pages, Path(context["root"]))
    json.dump(book, sys.stdout)


main()
