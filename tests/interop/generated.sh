#!/usr/bin/env bash
# Generates HTTP clients for four languages, and runs each against `minimq`. BIN is the folder with that program.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
target=$(realpath "${CARGO_TARGET_DIR:-$here/../../target}")
# This installs the linters and TypeScript's compiler.
"$here/sdks.sh" lint

BIN=$(realpath "${BIN:-$target/debug}") INSTALLED=$target/sdks PYTHONDONTWRITEBYTECODE=1 exec python3 "$here/sdk/generated_clients.py"
