#!/usr/bin/env bash
# Runs docs/operate/scale.md under ordered load, with a failover on the way: see sdk/scaling.py.
# BIN is the folder with the servers, mqadmin and minimq-bench (cargo build --workspace --bins).
set -euo pipefail
BIN=$(realpath "${BIN:-$(dirname "$0")/../../target/debug}")
cd "$(dirname "$0")/sdk"

# Offline first, which is quick when everything is there.
(cd java && { mvn -q -B -o compile >/dev/null 2>&1 || mvn -q -B compile; })

# It needs none of the SDKs that sdks.sh installs.
BIN=$BIN INSTALLED='' PYTHONDONTWRITEBYTECODE=1 exec python3 "$PWD/scaling.py"
