#!/bin/sh
# Builds efctl for shipping, in the profile `dist`, and puts it into release/ of the target directory.
# Usage: sh deploy/dist.sh small|full
set -eu

cd "$(dirname "$0")/.."
out="${CARGO_TARGET_DIR:-target}"
# Packed relocations take a fiftieth of the room. The C library reads them from version 2.36 on.
link=$(getconf GNU_LIBC_VERSION 2>/dev/null | awk -F '[ .]' '$2 * 100 + $3 >= 236 { print "-Clink-arg=-Wl,-z,pack-relative-relocs" }')
"${CARGO:-cargo}" rustc --locked --profile dist --package ef-client --bin efctl --no-default-features --features "$1" -- ${link:+"$link"}
mkdir -p "$out/release"
install -m 755 "$out/dist/efctl" "$out/release/efctl"
