#!/usr/bin/env bash
# Checks exactly which messages each kind of consumer gets through restarts, seeks, failovers and restores: positions.sh --help.
# BIN is the folder with the servers and mqadmin. It also needs the driver of our client: cargo build --workspace --bins --example member.
set -euo pipefail
target=$(realpath "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}")
BIN=$(realpath "${BIN:-$target/debug}")
cd "$(dirname "$0")"

(cd go && go build -o target/member ./member)
# Offline first, which is quick when everything is there.
(cd sdk/java && { mvn -q -B -o compile >/dev/null 2>&1 || mvn -q -B compile; })

# It needs none of the SDKs that sdks.sh installs.
BIN=$BIN EXAMPLES=$target/debug/examples INSTALLED='' PYTHONDONTWRITEBYTECODE=1 exec python3 "$PWD/sdk/positions.py" "$@"
