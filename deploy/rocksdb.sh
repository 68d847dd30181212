#!/bin/sh
# Compiles the RocksDB of the crate librocksdb-sys into DIRECTORY/librocksdb.a, unless that was done for this version. The crate
# compiles each of 340 files alone, and spends most of its time on reading the same headers again. Here they are joined to eight
# files, which RocksDB supports as its "unity build".
# Usage: sh deploy/rocksdb.sh DIRECTORY [LEVEL]
set -eu

mkdir -p "$1"
out=$(cd "$1" && pwd)
packages=$("${CARGO:-cargo}" metadata --format-version 1 --locked --filter-platform "$(rustc --print host-tuple)")
folder() { echo "$packages" | grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*" | cut -d '"' -f 4; }
crate=$(folder librocksdb-sys)
# The definitions are those of the crate's build script for Linux with the feature `lz4`; -O2 is RocksDB's own release level.
flags="-std=c++20 -O${2:-2} -fPIC -ffunction-sections -fdata-sections -w -include cstdint
	-I$crate -I$crate/rocksdb -I$crate/rocksdb/include -I$(folder lz4-sys)/liblz4/lib
	-DNDEBUG -DLZ4 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
	-DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT"
cd "$out"
if [ -e librocksdb.a ] && [ "$(cat flags 2>/dev/null)" = "$flags" ]; then exit 0; fi

echo "Compiling RocksDB into $out"
rm -f flags librocksdb.a part*
# The crate has its own build_version.cc.
sed 's|util/build_version.cc|build_version.cc|' "$crate/rocksdb_lib_sources.txt" |
	awk 'NF { printf "#include \"%s\"\n", $1 > ("part" int((NR - 1) / 43) ".cc") }'
# shellcheck disable=SC2086 # a list of options
printf '%s\n' part*.cc | xargs -n 1 -P "$(nproc)" "${CXX:-c++}" $flags -c
"${AR:-ar}" crs librocksdb.a part*.o
rm part*
echo "$flags" >flags
