#!/usr/bin/env bash
# Runs the manual's examples for SQS, and Amazon's SDKs, against `minimq`. BIN is the folder with that program.
# `sdks.sh build` installs them.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$(realpath "${CARGO_TARGET_DIR:-target}")
BIN=$(realpath "${BIN:-$target/debug}") INSTALLED=$target/sdks PYTHONDONTWRITEBYTECODE=1 \
  exec "$target/sdks/python/bin/python" tests/interop/sdk/sqs.py
