"""Lists the public items that a checkout adds to a release, and fails if one of them is hidden.

Usage: new_items.py RELEASE-FOLDER CHECKOUT-FOLDER

Each folder has rustdoc's JSON for every crate, as `packaging/check-api` prepares it. There, only the modules that no release
promises, such as `internal`, are still `#[doc(hidden)]`. Every other hidden item has the tag HIDDEN in its documentation.
"""

import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HIDDEN = "@hidden"
# Each new key is a new field of a configuration type, and the key is promised anyway.
CONFIGURATION = "@configuration"
# New members of released types and traits, which other crates need and which cannot move to `internal`.
ALLOWED_HIDDEN = {
    # Part of the wire format. The struct is `non_exhaustive`.
    "minimq_protocol::body::AttachedFilter::mismatches",
    # Servers in other crates override this provided method.
    "minimq_remoting::Service::trusts_gateway",
    "minimq_remoting::service::Service::trusts_gateway",
    # Provided methods in which the real and the simulated disk differ. The store calls them through trait objects.
    "minimq_store::io::Disk::create_private_folder",
    "minimq_store::io::Disk::file_caches",
    "minimq_store::io::DiskFile::read_at_uncached",
    "minimq_store::io::DiskFile::start_writeback",
    "minimq_store::io::DiskFile::trailing_hole",
}

Json = dict[str, Any]


@dataclass(frozen=True)
class Export:
    """One path by which a program can name an item."""

    path: str
    item_id: int
    is_hidden: bool


def has_tag(item: Json, tag: str) -> bool:
    return tag in (item["docs"] or "")


def members(index: Json, item: Json) -> Iterator[Json]:
    """The public items of a module, type, variant or trait. Those of trait implementations belong to the trait."""
    ((kind, inner),) = item["inner"].items()
    if kind not in ("module", "struct", "enum", "variant", "trait"):
        return
    ids = inner.get("items", []) + inner.get("variants", [])
    shape = inner.get("kind")
    if isinstance(shape, dict) and not has_tag(item, CONFIGURATION):
        (fields,) = shape.values()
        ids += fields if isinstance(fields, list) else fields["fields"]
    candidates = [index[str(member_id)] for member_id in ids]
    for impl_id in inner.get("impls", []):
        block = index[str(impl_id)]
        if block["inner"]["impl"]["trait"] is None:
            inherited = {"docs": HIDDEN} if has_tag(block, HIDDEN) else {}
            candidates += [index[str(member_id)] | inherited for member_id in block["inner"]["impl"]["items"]]
    for member in candidates:
        if member["visibility"] in ("public", "default") and "doc(hidden)" not in str(member["attrs"]):
            yield member


def exports(index: Json, parent: Json, parent_path: str, parent_is_hidden: bool) -> Iterator[Export]:
    for member in members(index, parent):
        use = member["inner"].get("use")
        # The index lacks the items of other crates. Their members are checked with their own crate.
        item = index.get(str(use["id"]), member) if use else member
        if use and use["is_glob"]:
            yield from exports(index, item, parent_path, parent_is_hidden or has_tag(member, HIDDEN))
            continue
        is_hidden = parent_is_hidden or has_tag(member, HIDDEN) or has_tag(item, HIDDEN)
        path = f"{parent_path}::{(use or member)['name']}"
        yield Export(path, item["id"], is_hidden)
        yield from exports(index, item, path, is_hidden)


def read_exports(file: Path) -> list[Export]:
    crate = json.loads(file.read_text(encoding="utf-8"))
    return list(exports(crate["index"], crate["index"][str(crate["root"])], file.stem, parent_is_hidden=False))


def main(release: Path, checkout: Path) -> int:
    released = {export.path for file in release.glob("*.json") for export in read_exports(file)}
    visible: set[str] = set()
    hidden: set[str] = set()
    for file in checkout.glob("*.json"):
        current = read_exports(file)
        visible_ids = {export.item_id for export in current if not export.is_hidden}
        visible |= {export.path for export in current if not export.is_hidden}
        hidden |= {export.path for export in current if export.item_id not in visible_ids}
    print("-- new visible items, which the next release will promise", *sorted(visible - released), sep="\n")
    if new_hidden := sorted(hidden - released - ALLOWED_HIDDEN):
        print("-- error: new hidden items. Make each one private, or move it to `internal`", *new_hidden, sep="\n")
        return 1
    return 0


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2])))
