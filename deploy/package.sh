#!/bin/sh
# Packs efctl and the runtimes of DIRECTORY (default: target/release) into target/package: a tarball for any Linux with a C library as
# new as this machine's, and a Debian package. For another processor, it packs efctl-PROCESSOR.
# Usage: sh deploy/package.sh [DIRECTORY [aarch64]]
set -eu

cd "$(dirname "$0")/.."
programs="${1:-target/release}"
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
processor=${2:-$(uname -m)}
efctl="$programs/efctl" tools="" emulator=""
if [ "$processor" != "$(uname -m)" ]; then efctl="$efctl-$processor" tools="$processor-linux-gnu-" emulator="qemu-$processor"; fi
case "$processor" in
	x86_64) architecture=amd64 ;;
	aarch64) architecture=arm64 ;;
	armv7l) architecture=armhf ;;
	*) architecture=$processor ;;
esac
name="edgeflow-$version-linux-$architecture"
out="${CARGO_TARGET_DIR:-target}/package"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
share="$work/$name/share"
mkdir -p "$out" "$work/$name/bin" "$share"

runtimes=$(find "$programs" -maxdepth 1 -type f -name 'ef-runtime-*')
if [ ! -x "$efctl" ] || [ -z "$runtimes" ]; then
	echo "efctl or its runtimes are not in $programs: run \`make package\`, which builds them" >&2
	exit 1
fi
"${tools}strip" -o "$work/$name/bin/efctl" "$efctl"
# One program under three names.
for program in ef-coordinator ef-worker; do ln -s efctl "$work/$name/bin/$program"; done
mkdir -p "$work/$name/lib/edgeflow"
echo "$runtimes" | while read -r runtime; do install -m 644 "$runtime" "$work/$name/lib/edgeflow/"; done
if $emulator "$work/$name/bin/efctl" version | grep -q small; then echo "$efctl is the small build: run \`make package\`" >&2; exit 1; fi
cp README.md LICENSE deploy/async-opcua-notice.txt deploy/*.service "$share/"
cp -r docs deploy/examples deploy/grafana deploy/prometheus deploy/helm deploy/compose "$share/"
tar -C deploy -cf - --exclude=target --exclude='*.wasm' --exclude=Cargo.lock functions | tar -C "$share" -xf -
# The manual's links and commands name these by their paths in the checkout.
mkdir "$share/deploy"
for entry in async-opcua-notice.txt compose examples functions grafana helm prometheus; do ln -s "../$entry" "$share/deploy/"; done
# The manual also links to the other benchmarks and to source files.
grep -rhoE --include='*.md' '\]\(\.\./\.\./[^)#]+' docs | cut -d/ -f3- | sort -u | while read -r linked; do
	if [ ! -e "$share/$linked" ]; then cp -r --parents "$linked" "$share/"; fi
done
# Without a checkout, the examples use the efctl on the PATH, their own copy of the demo's model, and the user's cache.
cp client/demo/pumps.onnx "$share/examples/predictive-maintenance/"
# shellcheck disable=SC2016 # The examples expand these variables.
sed -i -e 's#^efctl="${EFCTL:-.*#efctl="${EFCTL:-$(command -v efctl || echo efctl)}"#' \
	-e 's#${here:?}/\.\./\.\./\.\./target#$HOME/.cache/edgeflow#' \
	-e 's#$root/client/demo/#$here/#' -e 's#\.\./\.\./\.\./client/demo/##' "$share"/examples/*/*.sh "$share"/examples/*/*.yaml
cp LICENSE "$work/$name/"
sh deploy/licenses.sh >"$work/$name/LICENSES-of-libraries"
tar -C "$work" --owner=0 --group=0 -czf "$out/$name.tar.gz" "$name"
echo "$out/$name.tar.gz"

if ! command -v dpkg-deb >/dev/null 2>&1; then echo "no Debian package: dpkg-deb is not on this machine" >&2; exit 0; fi
if ! command -v dpkg-shlibdeps >/dev/null 2>&1; then echo "no Debian package: apt-get install dpkg-dev" >&2; exit 1; fi
package="$work/deb"
documents="$package/usr/share/doc/edgeflow"
mkdir -p "$package/DEBIAN" "$package/usr/bin" "$documents" "$package/usr/share/bash-completion/completions" \
	"$package/usr/lib/systemd/system" "$package/etc/default"
cp -P "$work/$name/bin/"* "$package/usr/bin/"
cp -r "$work/$name/lib/edgeflow" "$package/usr/lib/"
cp -RP "$share/"* "$documents/"
$emulator "$package/usr/bin/efctl" completion bash >"$package/usr/share/bash-completion/completions/efctl"
mv "$documents/"*.service "$package/usr/lib/systemd/system/"
cp deploy/debian/default "$package/etc/default/edgeflow"
for role in coordinator worker; do cp "deploy/debian/default-$role" "$package/etc/default/edgeflow-$role"; done
printf '/etc/default/%s\n' edgeflow edgeflow-coordinator edgeflow-worker >"$package/DEBIAN/conffiles"
for script in postinst prerm postrm; do install -m 755 "deploy/debian/$script" "$package/DEBIAN/$script"; done
{
	echo "EdgeFlow. Copyright the EdgeFlow developers."
	echo
	echo "Licensed under the Apache License, Version 2.0, which is in /usr/share/common-licenses/Apache-2.0 on Debian systems."
	echo "The programs contain the libraries below, each under the licence behind its name."
	echo
	cat "$work/$name/LICENSES-of-libraries"
} >"$documents/copyright"
# The oldest versions of the shared libraries that have all that the programs call.
mkdir "$work/debian"
echo "Source: edgeflow" >"$work/debian/control"
# Debian's folder comes first, because a compiler that is not Debian's has its own libgcc.
debian_libraries="/lib/$(dpkg-architecture --host-arch "$architecture" --query DEB_HOST_MULTIARCH 2>/dev/null)"
depends=$(cd "$work" && DEB_HOST_ARCH="$architecture" dpkg-shlibdeps "-l$debian_libraries" -O "$package/usr/bin/efctl" |
	sed -n 's/^shlibs:Depends=//p')
cat >"$package/DEBIAN/control" <<END
Package: edgeflow
Version: $version
Architecture: $architecture
Maintainer: The EdgeFlow developers <edgeflow@localhost>
Section: net
Priority: optional
Installed-Size: $(du -sk "$package" | cut -f1)
Depends: adduser, ca-certificates, $depends
Suggests: mosquitto, mosquitto-clients
Description: stream processing from the edge to the cloud
 Flink's SQL and semantics over sensors: efctl, which is also
 ef-coordinator and ef-worker, and the runtimes of efctl build.
END
chmod -R u+rwX,go+rX,go-w "$package"
dpkg-deb --root-owner-group --build "$package" "$out/edgeflow_${version}_$architecture.deb" >/dev/null
echo "$out/edgeflow_${version}_$architecture.deb"
