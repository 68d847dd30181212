#!/bin/sh
# Builds a runtime for `efctl build`, and puts it beside efctl: into release/ of the target directory.
# Usage: sh deploy/runtime.sh core|edge|FEATURE,... [x86_64|aarch64|armv7]
set -eu

cd "$(dirname "$0")/.."
name=$(echo "$1" | tr , -)
case "$1" in
	core) features=mqtt,trees ;;
	edge) features=mqtt,trees,avro,geo,http,joins,learning,modbus,patterns,protobuf,ranks,readings,regex,site,spectra,telemetry,tls,zones ;;
	*) features=$1 ;;
esac
own=$(uname -m | sed 's/armv7l/armv7/')
processor=${2:-$own}
case "$processor" in
	x86_64) target=x86_64-unknown-linux-gnu tools=x86_64-linux-gnu ;;
	aarch64) target=aarch64-unknown-linux-gnu tools=aarch64-linux-gnu ;;
	armv7) target=armv7-unknown-linux-gnueabihf tools=arm-linux-gnueabihf ;;
	*) echo "the processor is $processor; x86_64, aarch64 and armv7 are accepted" >&2; exit 2 ;;
esac

# Fixed addresses need no relocations, which would be written at each start. A panic ends the program, so nothing unwinds.
flags="-C relocation-model=static -C force-unwind-tables=no"
# SHA-2 for processors without instructions for it, with its loops not unrolled.
flags="$flags --cfg=sha2_backend_soft=\"compact\""
# The places of panics begin with their crate, not with the directory to which `cargo tree` has downloaded it.
"${CARGO:-cargo}" tree --locked --package ef-client --no-default-features --features lean >/dev/null
for sources in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/; do
	case "$sources" in *" "*) ;; *) flags="$flags --remap-path-prefix=$sources=" ;; esac
done
if [ "$processor" != "$own" ]; then
	flags="$flags -C linker=$tools-gcc"
	if [ ! -d "$(rustc --print target-libdir --target "$target")" ] || ! command -v "$tools-gcc" >/dev/null; then
		sh deploy/setup.sh "$processor"
	fi
fi
# EdgeFlow compresses with levels 1 to 3 of zstd, which use none of these strategies.
c="-Os -fno-asynchronous-unwind-tables -DZSTD_NO_INLINE -DHUF_FORCE_DECOMPRESS_X1 -DZSTD_FORCE_DECOMPRESS_SEQUENCES_SHORT"
for strategy in GREEDY LAZY LAZY2 BTLAZY2 BTOPT BTULTRA; do c="$c -DZSTD_EXCLUDE_${strategy}_BLOCK_COMPRESSOR"; done

out="${CARGO_TARGET_DIR:-target}"
mkdir -p "$out/release"
out=$(cd "$out" && pwd)
{
	# Functions that ordinary jobs call lie side by side: see benches/hot-functions.sh.
	echo "SECTIONS { .hot : {"
	sed 's/^_R.*/&*/; s/.*/*(.text.& .text.unlikely.&)/' deploy/hot-functions.txt
	echo "} } INSERT BEFORE .text;"
	# The standard library brings tables for unwinding all the same. C++ needs them for its exceptions.
	case ",$features," in
		*,rocksdb,* | *,wasm,*) ;;
		*) echo "SECTIONS { /DISCARD/ : { *(.eh_frame .gcc_except_table .gcc_except_table.*) } } INSERT AFTER .text;" ;;
	esac
} >"$out/runtime.ld"
# cargo links again when the name changes.
script="$out/runtime-$(cksum <"$out/runtime.ld" | cut -d ' ' -f 1).ld"
mv "$out/runtime.ld" "$script"
RUSTFLAGS="$flags" TARGET_CFLAGS="$c" HOST_CFLAGS="$c" "${CARGO:-cargo}" rustc --locked --profile runtime --target "$target" \
	--package ef-client --bin ef-runtime --no-default-features --features "lean,$features" -- "-Clink-arg=-Wl,-T,$script"
install -m 755 "$out/$target/runtime/ef-runtime" "$out/release/ef-runtime-$name-$processor"
echo "$out/release/ef-runtime-$name-$processor"
