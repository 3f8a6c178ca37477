#!/usr/bin/env bash
# Checks what `mqadmin cluster health` says of stock consumers that are slow, hung, failing, stopped, paused or without a topic.
# BIN is the folder with the servers and mqadmin.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")
BIN=$(realpath "${BIN:-$target/debug}")
cd "$(dirname "$0")"

# Offline first, which is quick when everything is there.
(cd sdk/java && { mvn -q -B -o compile >/dev/null 2>&1 || mvn -q -B compile; })

BIN=$BIN EXAMPLES=$target/debug/examples INSTALLED='' PYTHONDONTWRITEBYTECODE=1 exec python3 "$PWD/sdk/findings.py"
