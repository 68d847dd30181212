#!/bin/sh
# Installs what a fresh Debian 12 with rustup lacks. Does nothing where all of it is there; elsewhere it names what is missing.
#
#   sh deploy/setup.sh          for `make demo` and `make test`: a C compiler and make
#   sh deploy/setup.sh build    also for `make build`: a C++ compiler and libclang (RocksDB), protoc (the raft crate's
#                               messages), OpenSSL (the Kafka client)
#   sh deploy/setup.sh lint     also for `make lint`: the packages of the web UI, ShellCheck, pip
#   sh deploy/setup.sh test-full  also for `make test-full`: ip and nft (broken networks), openssl, Maven (for servers),
#                               Mosquitto, PostgreSQL, PgBouncer, Redis, InfluxDB, VictoriaMetrics, Prometheus, curl, Clang and
#                               Rust's target for WebAssembly (user-defined functions), DuckDB, Valgrind, systemd-analyze,
#                               and for PLC sources mbpoll, pymodbus, asyncua and node-opcua
#   sh deploy/setup.sh test     all of these, and for `make test-long` and the examples: Chromium, SUMO, containerd,
#                               open62541 and, if micromamba is there, Kubernetes, Helm and RabbitMQ from conda-forge
#   sh deploy/setup.sh vision   for cameras: ffmpeg, and ONNX Runtime and LiteRT from their makers' Python packages. `test-full`
#                               includes it and, if micromamba is there, the RTSP server MediaMTX
#   sh deploy/setup.sh aarch64  for `make runtime FOR=aarch64` (or armv7): Rust's library for that processor,
#                               a C compiler for it, and QEMU to try the programs
#   sh deploy/setup.sh aarch64-package  also for `make package FOR=aarch64`: a C++ compiler and OpenSSL for that processor
#
# The recipes that need more than the first stage call it themselves. Node.js 26 and Java 25 are checked, but not installed.
set -eu

stage="${1:-demo}"
PATH="$PATH:/usr/sbin:/sbin"
missing=""
servers=""
lacks() { ! command -v "$1" >/dev/null 2>&1; }
includes() { [ "$stage" = "$1" ] || [ "$stage" = test ]; }
need() { if lacks "$1"; then missing="$missing $2"; fi; }
# check_version EXECUTABLE NAME MAJOR: for tools of which Debian 12 has only an older version.
check_version() {
	major=$("$1" --version 2>/dev/null | grep -oE '[0-9]+' | head -n 1)
	if [ "${major:-0}" -lt "$3" ]; then echo "Lints and tests need $2 $3 or newer, found ${major:-none}: please install it" >&2; fi
}

need cc gcc
need make make
# Headers of the C library: a bare `gcc` package does not bring them.
if [ ! -e /usr/include/stdlib.h ] && ! echo '#include <stdlib.h>' | cc -E - >/dev/null 2>&1; then missing="$missing libc6-dev"; fi

architecture=""
case "$stage" in
	aarch64 | aarch64-package) architecture=arm64 tools=aarch64-linux-gnu target=aarch64-unknown-linux-gnu ;;
	armv7) architecture=armhf tools=arm-linux-gnueabihf target=armv7-unknown-linux-gnueabihf ;;
esac
if [ -n "$architecture" ]; then
	need "$tools-gcc" "gcc-$tools libc6-dev-$architecture-cross"
	need qemu-aarch64 qemu-user
	if [ ! -d "$(rustc --print target-libdir --target "$target")" ]; then rustup --quiet target add "$target"; fi
	if [ "$stage" = aarch64-package ]; then
		need "$tools-g++" "g++-$tools"
		if [ ! -e "/usr/lib/$tools/libssl.so" ]; then missing="$missing libssl-dev:$architecture"; fi
		if [ ! -e "/usr/lib/$tools/libstdc++.so.6" ]; then missing="$missing libstdc++6:$architecture"; fi
	fi
elif [ "$stage" != demo ] && [ "$stage" != vision ]; then
	need c++ g++
	need protoc protobuf-compiler
	need pkg-config pkg-config
	if [ -z "${OPENSSL_DIR:-}" ] && ! pkg-config --exists libssl 2>/dev/null; then missing="$missing libssl-dev"; fi
	found=""
	# Not libclang-cpp.so, which is another library.
	for lib in /usr/lib/llvm-*/lib/libclang.so* /usr/lib/llvm-*/lib/libclang-[0-9]*.so* /usr/lib/*/libclang.so* /usr/lib/*/libclang-[0-9]*.so* /usr/lib64/libclang.so*; do
		if [ -e "$lib" ]; then found=yes; fi
	done
	if [ -z "$found" ] && [ -z "${LIBCLANG_PATH:-}" ]; then missing="$missing libclang-dev"; fi
fi
libraries=/usr/local/lib/edgeflow
lacks_runtimes() { [ ! -e "$libraries/libonnxruntime.so" ] || [ ! -e "$libraries/libLiteRt.so" ]; }
for_cameras() {
	need ffmpeg ffmpeg
	if lacks_runtimes; then need pip3 python3-pip; fi
}
if [ "$stage" = vision ]; then for_cameras; fi
required="$missing"
sudo=""
if [ "$(id -u)" != 0 ]; then sudo="sudo"; fi

if includes lint; then
	check_version node Node.js 26
	need shellcheck shellcheck
	need pip3 python3-pip
fi
if [ "$stage" = test ]; then
	need chromium chromium
	need sumo sumo
	need cmake cmake
	if lacks containerd; then servers="$servers containerd"; fi
fi
if includes test-full; then
	for_cameras
	need ip iproute2
	need nft nftables
	if ! lacks dpkg; then need dpkg-shlibdeps dpkg-dev; fi
	need openssl openssl
	need curl curl
	need python3 python3
	check_version javac Java 25
	need mvn maven
	need clang clang
	need wasm-ld lld
	need mosquitto_pub mosquitto-clients
	need systemd-analyze systemd
	need valgrind valgrind
	need avro python3-avro
	need mbpoll mbpoll
	if [ "$stage" = test-full ]; then check_version node Node.js 26; fi
	need pip3 python3-pip
	duckdb="$HOME/.cache/edgeflow/duckdb"
	if lacks mosquitto; then servers="$servers mosquitto"; fi
	if lacks redis-server; then servers="$servers redis-server"; fi
	if lacks prometheus; then servers="$servers prometheus"; fi
	if lacks influxd; then servers="$servers influxdb"; fi
	if lacks victoria-metrics; then servers="$servers victoria-metrics"; fi
	if ! ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 && lacks initdb; then servers="$servers postgresql"; fi
	if lacks pgbouncer; then servers="$servers pgbouncer"; fi
	missing="$missing$servers"
fi
# What no package of Debian has.
runtimes() {
	wheels=$(mktemp -d)
	# Only the shared libraries are used, so any Python can fetch them. There are no packages for 3.15 yet.
	pip3 install --quiet --root-user-action=ignore --no-deps --only-binary :all: --python-version 3.14 --target "$wheels" \
		onnxruntime==1.32.0 ai-edge-litert==2.5.1 &&
		$sudo install -D -m 644 "$wheels"/onnxruntime/capi/libonnxruntime.so.* "$libraries/libonnxruntime.so" &&
		$sudo install -m 644 "$wheels/ai_edge_litert/libLiteRt.so" "$libraries/libLiteRt.so" &&
		rm -r "$wheels"
}
# Their lists of versions are written last, so that an interrupted or outdated installation is repeated.
plc_servers() {
	plc="$HOME/.cache/edgeflow/plc"
	python_packages="pymodbus==3.17.0 pyserial==3.5 asyncua==3.0.1"
	node_package="node-opcua@2.193.0"
	interpreter=$(python3 -c 'import sys; print(sys.executable)')
	if ! grep -qsxF "$interpreter $python_packages" "$plc/python/versions"; then
		rm -rf "$plc/python"
		# shellcheck disable=SC2086 # a list of package names
		pip3 install --quiet --root-user-action=ignore --target "$plc/python" $python_packages || return
		# Their compiled parts fit only this interpreter, and .python-version does not apply outside the checkout.
		mkdir -p "$plc/python/bin" && ln -s "$interpreter" "$plc/python/bin/python3"
		echo "$interpreter $python_packages" >"$plc/python/versions"
	fi
	if ! grep -qsxF "$node_package" "$plc/node/versions"; then
		mkdir -p "$plc/node"
		npm install --silent --no-audit --no-fund --save-exact --prefix "$plc/node" "$node_package" || return
		echo "$node_package" >"$plc/node/versions"
	fi
}
others() {
	if [ "$stage" = vision ] && lacks_runtimes; then runtimes; fi
	ui="$(dirname "$0")/../coordinator/ui"
	if includes lint && ! lacks npm && [ -d "$ui" ] && ! cmp -s "$ui/package-lock.json" "$ui/node_modules/installed.json"; then
		(cd "$ui" && npm ci --silent && cp package-lock.json node_modules/installed.json) ||
			echo "Tests of the web page need the packages of coordinator/ui (npm ci) and will say so" >&2
	fi
	if ! includes test-full; then return; fi
	if lacks_runtimes; then runtimes || echo "Tests of image models need ONNX Runtime and LiteRT and will say so" >&2; fi
	plc_servers || echo "Tests of PLC sources need pymodbus, asyncua and node-opcua and will say so" >&2
	if [ "$stage" = test ]; then
		sh "$(dirname "$0")/open62541.sh" || echo "Tests of a second OPC UA server need open62541 and will say so" >&2
	fi
	mediamtx="$HOME/.cache/edgeflow/mediamtx"
	if lacks mediamtx && [ ! -x "$mediamtx/bin/mediamtx" ] && ! lacks micromamba; then
		micromamba create --yes --quiet --prefix "$mediamtx" --channel conda-forge mediamtx ||
			echo "Tests of RTSP cameras need MediaMTX from conda-forge and will say so" >&2
	fi
	if ! lacks rustup; then rustup --quiet target add wasm32-unknown-unknown; fi
	kubernetes="$HOME/.cache/edgeflow/kubernetes"
	if [ "$stage" = test ] && [ ! -x "$kubernetes/lib/podman/netavark" ] && ! lacks micromamba; then
		micromamba create --yes --quiet --prefix "$kubernetes" --channel conda-forge kubernetes-helm kubernetes-client=1.34 \
			kubernetes-server=1.34 etcd crun cni-plugins coredns buildah netavark ||
			echo "Tests of the Helm chart need Kubernetes from conda-forge and will say so" >&2
	fi
	rabbitmq="$HOME/.cache/edgeflow/rabbitmq"
	if [ "$stage" = test ] && [ ! -x "$rabbitmq/bin/rabbitmq-server" ] && ! lacks micromamba; then
		micromamba create --yes --quiet --prefix "$rabbitmq" --channel conda-forge rabbitmq-server ||
			echo "Tests of a second MQTT broker need RabbitMQ from conda-forge and will say so" >&2
	fi
	if lacks duckdb && [ ! -x "$duckdb/duckdb_cli/duckdb" ]; then
		pip3 install --quiet --root-user-action=ignore --no-deps --target "$duckdb" duckdb-cli==2.0.1 ||
			echo "Tests of random queries need DuckDB (pip3 install duckdb-cli) and will say so" >&2
	fi
}
if [ -z "$missing" ]; then
	others
	exit 0
fi

if ! command -v apt-get >/dev/null 2>&1; then
	if [ -n "$required" ]; then
		echo "EdgeFlow needs these packages (Debian's names):$required. Please install them with your system's tool." >&2
		exit 1
	fi
	echo "Tests that lack these packages (Debian's names) will fail:$missing" >&2
	exit 0
fi
echo "installing$missing"
if [ -n "$architecture" ]; then $sudo dpkg --add-architecture "$architecture"; fi
$sudo apt-get update -qq
# shellcheck disable=SC2086 # a list of package names
DEBIAN_FRONTEND=noninteractive $sudo apt-get install -y -qq --no-install-recommends $missing

# Tests start the servers themselves, on free ports. The services that came with the packages are stopped; those that ran
# before are left as they are.
for server in $servers; do
	if [ -d /run/systemd/system ]; then
		$sudo systemctl disable --now --quiet "$server"
	else
		$sudo service "$server" stop >/dev/null 2>&1 || true
		$sudo update-rc.d "$server" disable >/dev/null 2>&1 || true
	fi
done
others
