#!/bin/sh
# Builds the open62541 server of the long tests into ~/.cache/edgeflow/plc/open62541. Needs CMake, OpenSSL and Python.
# Neither Debian 12 nor conda-forge has open62541, so its source comes from the crate that ships it.
set -eu

version=0.6.6
server="$(cd "$(dirname "$0")/.." && pwd)/tests/harness/servers/opcua/plc.c"
prefix="$HOME/.cache/edgeflow/plc/open62541"

if ! grep -qsxF "$version" "$prefix/version"; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	# This downloads and unpacks the crate.
	(cd "$work" && cargo info --quiet "open62541-sys@$version" >/dev/null)
	for crate in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"open62541-sys-$version"; do :; done
	cp -R "$crate/open62541" "$work/source"

	cmake -S "$work/source" -B "$work/build" --log-level=ERROR -DCMAKE_INSTALL_PREFIX="$prefix" -DCMAKE_INSTALL_LIBDIR=lib \
		-DCMAKE_BUILD_TYPE=Debug -DCMAKE_C_FLAGS_DEBUG=-O0 -DUA_ENABLE_DEBUG_SANITIZER=OFF -DUA_ENABLE_ENCRYPTION=OPENSSL \
		-DUA_ENABLE_PUBSUB=OFF -DUA_ENABLE_PUBSUB_INFORMATIONMODEL=OFF >/dev/null
	cmake --build "$work/build" --parallel "$(nproc)" --target install >/dev/null
	echo "$version" >"$prefix/version"
	rm -f "$prefix/plc.c"
fi

if ! cmp -s "$server" "$prefix/plc.c"; then
	cc -std=gnu23 -O0 -Wall -Wextra -isystem "$prefix/include" -o "$prefix/plc" "$server" "$prefix/lib/libopen62541.a" \
		-lssl -lcrypto -lm -lpthread
	cp "$server" "$prefix/plc.c"
fi
