#!/usr/bin/env bash
# Runs stock clients against a node of which they reach only one mapped port: gateway.sh [short | all | spring | go | node]; see README.md.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
part=${1:-short}

tests/interop/balancers.sh unpack
CLIENTS="java4 java5 go" bash tests/interop/run.sh build
# CLIENTS_ARE_BUILT does not cover the driver of the Java SDK.
[[ -n ${CLIENTS_ARE_BUILT:-} && $part != all ]] || tests/interop/sdks.sh build
case $part in
  go) (cd tests/interop/recipes/go && go build -o target/recipe .) ;;
  spring) (cd tests/interop/recipes/spring && { mvn -q -B -o compile >/dev/null 2>&1 || mvn -q -B compile; }) ;;
esac

# In namespaces of its own, the test reaches no network and leaves no process behind.
BIN=$(realpath "${BIN:-$target/debug}") INSTALLED=$target/sdks BALANCERS=$target/balancers/usr/sbin PYTHONDONTWRITEBYTECODE=1 \
  exec unshare --user --map-root-user --net --pid --fork --mount-proc --kill-child python3 "$PWD/tests/interop/sdk/gateway.py" "$part" "${@:2}"
