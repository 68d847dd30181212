#!/bin/sh
# Builds efctl for shipping, in the profile `dist`, and puts it into release/ of the target directory. For another processor,
# the file is named efctl-aarch64.
# Usage: sh deploy/dist.sh small|full [aarch64]
set -eu

cd "$(dirname "$0")/.."
out="${CARGO_TARGET_DIR:-target}"
mkdir -p "$out/release"
out=$(cd "$out" && pwd)
features=$1 processor=${2:-$(uname -m)} target="" name=efctl
if [ "$processor" != "$(uname -m)" ]; then
	if [ "$processor" != aarch64 ]; then echo "the processor is $processor; efctl is cross-compiled only for aarch64" >&2; exit 2; fi
	sh deploy/setup.sh aarch64-package
	target=aarch64-unknown-linux-gnu tools=aarch64-linux-gnu name=efctl-aarch64
	# librdkafka's configure script reads only the variables without a target in their names.
	export CC="$tools-gcc" CXX="$tools-g++" AR="$tools-ar" HOST_CC=cc HOST_CXX=c++ HOST_AR=ar
	export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER="$tools-gcc"
	export PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_LIBDIR="/usr/lib/$tools/pkgconfig"
	export ROCKSDB_LIB_DIR="$out/$target/rocksdb" ROCKSDB_STATIC=1
	sh deploy/rocksdb.sh "$ROCKSDB_LIB_DIR"
fi
# Packed relocations take a fiftieth of the room. The C library reads them from version 2.36 on.
link=$(getconf GNU_LIBC_VERSION 2>/dev/null | awk -F '[ .]' '$2 * 100 + $3 >= 236 { print "-Clink-arg=-Wl,-z,pack-relative-relocs" }')
# Debian 12's linker packs relocations only for x86.
if [ -n "$target" ]; then link=""; fi
# RocksDB's C++ library is linked statically, because the compiler may be newer than the gateways' libstdc++.
mkdir -p "$out/$target/static"
archive=$("${CXX:-c++}" -print-file-name=libstdc++.a 2>/dev/null || true)
if [ -f "$archive" ]; then ln -sf "$archive" "$out/$target/static/"; fi
"${CARGO:-cargo}" rustc --locked --profile dist ${target:+--target "$target"} --package ef-client --bin efctl \
	--no-default-features --features "$features" -- -L "native=$out/$target/static" ${link:+"$link"}
install -m 755 "$out/$target/dist/efctl" "$out/release/$name"
