#!/usr/bin/env python3
"""collect.py [TARGET]: prints the licences and copyright notices of all code in the programs that is not ours.

The texts are those that the crates and the toolchains bring along, so it needs no network once cargo has the crates.
"""

import html
import importlib.util
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
COPYRIGHT_LINE = re.compile(r"Copyright (?:\([cC]\)|©|\d{4}).*")
SOURCE_SUFFIXES = {".c", ".h", ".rs", ".S"}


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def linked_crates(target: str) -> list[Any]:
    # `cargo metadata` alone would add what only tests and other features need.
    tree = output("cargo", "tree", "--locked", "--package", "minimq", "--edges", "normal", "--prefix", "none", "--target", target)
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(output("cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], f"v{crate['version']}") in linked]


def standard_text(licence: str, rust_documents: Path, user: str) -> str:
    path = rust_documents / "licenses" / f"{licence}.txt"
    if not path.exists():
        sys.exit(f"{user} brings no text of its licence {licence}, and there is no {path}")
    return read(path)


def texts_of_crate(crate: Any, rust_documents: Path) -> Iterator[tuple[str, str]]:
    name, folder = f"{crate['name']} {crate['version']}", Path(crate["manifest_path"]).parent
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    # Those in subfolders belong to code that the crate has taken from others, such as a C library.
    licences = [path for path in files if LICENCE_FILE.match(path.name) and path.suffix not in SOURCE_SUFFIXES]
    for path in licences:
        yield f"{name}: {path.relative_to(folder)}", read(path)

    has_licence = any(path.parent == folder for path in licences)
    if not has_licence:
        for licence in re.findall(r"[\w.-]+", crate["license"]):
            if licence not in ("AND", "OR", "WITH"):
                yield f"{name}: the standard text of {licence}", standard_text(licence, rust_documents, name)
    # A standard text names no holder, and C libraries name theirs file by file.
    if not has_licence or crate["links"]:
        sources = (read(path) for path in files if path.suffix in SOURCE_SUFFIXES)
        lines = {line.rstrip(" */") for source in sources for line in COPYRIGHT_LINE.findall(source)}
        if holders := [f"Author: {author}" for author in crate["authors"]] + sorted(lines):
            yield f"{name}: authors, and the copyright lines of the source", "\n".join(holders)


def texts_of_rust(rust_documents: Path) -> Iterator[tuple[str, str]]:
    name, page = "Rust's standard library", rust_documents / "COPYRIGHT-library.html"
    if not page.exists():
        sys.exit(f"there is no {page}: use a toolchain of rustup")
    yield f"{name}: {page.name}", re.sub(r"\n\s*\n", "\n\n", html.unescape(re.sub(r"<[^>]*>", "", read(page))))
    # For the library's own files, the page only names the licences.
    for licence in ("Apache-2.0", "LLVM-exception", "MIT", "Unicode-3.0"):
        yield f"{name}: the standard text of {licence}", standard_text(licence, rust_documents, name)


def texts_of_zig() -> Iterator[tuple[str, str]]:
    """Zig links its own copies of these libraries into the static programs."""
    package = importlib.util.find_spec("ziglang")
    if not package or not package.origin:
        sys.exit("ziglang is missing: pip install -r packaging/archive/requirements.txt")
    for name, file in {"musl": "lib/libc/musl/COPYRIGHT", "libunwind": "lib/libunwind/LICENSE.TXT", "Zig's runtime": "LICENSE"}.items():
        yield f"{name}: {file}", read(Path(package.origin).parent / file)


def main() -> None:
    target = sys.argv[1] if sys.argv[1:] else output("rustc", "--print", "host-tuple").strip()
    rust_documents = Path(output("rustc", "--print", "sysroot").strip()) / "share/doc/rust"
    crates = linked_crates(target)
    texts = [text for crate in crates for text in texts_of_crate(crate, rust_documents)]
    texts += texts_of_rust(rust_documents)
    if target.endswith("-musl"):
        texts += texts_of_zig()
    titles_by_text: dict[str, list[str]] = {}
    for title, text in texts:
        titles_by_text.setdefault(text.strip("\n"), []).append(title)

    lines = [f"The programs of mini-MQ for {target} are built from the crates below, and from libraries of the toolchain.", ""]
    lines += [f"{crate['name']} {crate['version']} ({crate['license']}) {crate['repository'] or ''}".rstrip() for crate in crates]
    for text, titles in titles_by_text.items():
        lines += ["", "=" * 100, *titles, "=" * 100, "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


main()
