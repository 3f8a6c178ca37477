#!/usr/bin/env bash
# Runs the SDKs through Debian's nginx and HAProxy, with the configurations of docs/reference/proxy.md: balancers.sh [PATTERN].
# `balancers.sh unpack` only provides the two programs.
set -euo pipefail
cd "$(dirname "$0")/../.."
unpacked=$(realpath -m "${CARGO_TARGET_DIR:-target}/balancers")

runs() { "$unpacked/usr/sbin/nginx" -v && "$unpacked/usr/sbin/haproxy" -v; }

# The packages are only unpacked. Installing them would start their services, now or at the next boot.
if ! runs >/dev/null 2>&1; then
  packages=$(mktemp -d)
  trap 'rm -rf "$packages"' EXIT
  apt-get update -qq
  (cd "$packages" && apt-get download -qq nginx haproxy)
  mkdir -p "$unpacked"
  for package in "$packages"/*.deb; do
    libraries=$(dpkg-deb --field "$package" Depends | tr , '\n' | grep '^ *lib' | paste -sd,)
    DEBIAN_FRONTEND=noninteractive apt-get satisfy -y -qq --no-install-recommends "$libraries"
    dpkg-deb --extract "$package" "$unpacked"
  done
  runs
fi

[ "${1:-}" = unpack ] || BALANCERS=$unpacked/usr/sbin tests/interop/sdks.sh "$@"
