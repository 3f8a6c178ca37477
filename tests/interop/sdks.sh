#!/usr/bin/env bash
# Runs Apache's 5.x SDKs for Java, Python and Node.js against our proxy: sdks.sh [PATTERN], or sdks.sh lint; see README.md.
# `sdks.sh build` only provides the SDKs and their drivers.
set -euo pipefail
cd "$(dirname "$0")/../.."
sdk=$PWD/tests/interop/sdk
installed=$(realpath -m "${CARGO_TARGET_DIR:-target}/sdks")
export PYTHONDONTWRITEBYTECODE=1

if ! cmp -s "$sdk/python/requirements.txt" "$installed/python/requirements.txt"; then
  python3 -m venv --clear "$installed/python"
  "$installed/python/bin/pip" install --quiet --disable-pip-version-check -r "$sdk/python/requirements.txt"
  cp "$sdk/python/requirements.txt" "$installed/python"
fi

# Node.js looks for packages beside a program, so the driver is copied to them.
mkdir -p "$installed/node"
cp "$sdk"/node/*.{json,mjs} "$installed/node"
if ! cmp -s "$sdk/node/package-lock.json" "$installed/node/installed.json"; then
  (cd "$installed/node" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error && cp package-lock.json installed.json)
fi

if [ "${1:-}" = lint ]; then
  cd "$sdk"
  "$installed/python/bin/ruff" check --no-cache
  "$installed/python/bin/ruff" format --no-cache --check
  "$installed/python/bin/mypy" --cache-dir "$installed/mypy" .
  "$installed/node/node_modules/.bin/tsc" --project "$installed/node"
  exit
fi

# Offline first, which is quick when everything is there.
(cd "$sdk/java" && { mvn -q -B -o compile >/dev/null 2>&1 || mvn -q -B compile; })
stock=-Drocketmq.version=5.5.0
(cd "$sdk/../java" && { mvn -q -B -o "$stock" compile >/dev/null 2>&1 || mvn -q -B "$stock" compile; })
[ "${1:-}" != build ] || exit 0

BIN=$(realpath "${BIN:-target/debug}") INSTALLED=$installed exec "$installed/python/bin/python" "$sdk/main.py" "$@"
