"""Runs new_items.py on small crates, which the installed rustdoc describes. Its JSON changes between versions."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

RELEASE = """
#[doc = "@hidden"] pub mod wire { pub struct Frame { pub code: u8, /*field*/ } pub enum Kind { Old, /*variant*/ } /*wire*/ }
#[doc = "@hidden @configuration"] pub struct Config { /*key*/ }
#[doc(hidden)] pub mod internal { /*internal*/ }
pub struct Client;
/*root*/
"""


def check(**additions: str) -> subprocess.CompletedProcess[str]:
    """Compares RELEASE with a copy in which each addition replaces the comment of its name."""
    checkout = RELEASE
    for comment, code in additions.items():
        checkout = checkout.replace(f"/*{comment}*/", code)
    rustdoc = "rustdoc - --crate-name a --edition 2024 -Z unstable-options --output-format json"
    options = "--document-private-items --document-hidden-items --cap-lints allow"
    with tempfile.TemporaryDirectory() as old, tempfile.TemporaryDirectory() as new:
        for folder, source in ((old, RELEASE), (new, checkout)):
            command = [*rustdoc.split(), *options.split(), "-o", folder]
            subprocess.run(command, input=source, text=True, check=True, env=os.environ | {"RUSTC_BOOTSTRAP": "1"})
        script = Path(__file__).with_name("new_items.py")
        return subprocess.run([sys.executable, script, old, new], capture_output=True, text=True, check=False)


class NewItems(unittest.TestCase):
    def test_each_new_hidden_item_fails_by_name(self) -> None:
        result = check(
            field="pub flags: u8",
            variant="New",
            wire="impl Frame { pub fn len() {} } mod inner { pub fn parse() {} } pub use inner::*;",
            root='#[doc = "@hidden"] impl Client { pub fn peek() {} }',
        )
        self.assertEqual(result.returncode, 1)
        self.assertEqual(
            result.stdout.splitlines()[2:],
            ["a::Client::peek", "a::wire::Frame::flags", "a::wire::Frame::len", "a::wire::Kind::New", "a::wire::parse"],
        )

    def test_private_internal_and_visible_items_pass(self) -> None:
        result = check(
            field="flags: u8",
            key="pub port: u16",
            internal="pub use crate::inner::Parser;",
            wire="pub struct Error; pub(crate) fn helper() {}",
            root="mod inner { pub struct Parser; } pub use wire::Error; impl Client { pub fn send() {} fn retry() {} }",
        )
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        self.assertEqual(result.stdout.splitlines()[1:], ["a::Client::send", "a::Error"])


if __name__ == "__main__":
    unittest.main()
