#!/usr/bin/env bash
# Runs the manual's examples for HTTP, and schemathesis, against `minimq`. BIN is the folder with that program.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")
BIN=$(realpath "${BIN:-$target/debug}")
cd "$(dirname "$0")/sdk"

installed=$target/schemathesis
if ! cmp -s schemathesis.txt "$installed/schemathesis.txt"; then
  python3 -m venv --clear "$installed"
  "$installed/bin/pip" install --quiet --disable-pip-version-check -r schemathesis.txt
  cp schemathesis.txt "$installed"
fi

BIN=$BIN INSTALLED=$installed PYTHONDONTWRITEBYTECODE=1 exec python3 "$PWD/plain_http.py"
