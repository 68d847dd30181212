#!/bin/sh
# Collects a binary, the shared libraries that it needs, and this machine's root certificates into a build context for the
# Containerfile. A binary that is not named efctl is taken as a standalone binary.
# Usage: sh deploy/image/rootfs.sh BINARY CONTEXT
set -eu

binary=$1 context=$2 root=$2/rootfs
roots=/etc/ssl/certs/ca-certificates.crt
if [ ! -x "$binary" ]; then echo "$binary is not an executable file" >&2; exit 2; fi
if [ ! -e "$roots" ]; then echo "$roots is missing: apt-get install ca-certificates" >&2; exit 1; fi
libraries=$(ldd "$binary") || { echo "$binary is for another processor; build its image on such a machine" >&2; exit 2; }

rm -rf "$root" "$context/data"
umask 022
mkdir -p "$root/usr/bin" "$root/usr/lib/ssl" "$root/usr/share/doc/edgeflow" "$context/data"
mkdir -m 1777 "$root/tmp"
if [ "$(basename "$binary")" = efctl ]; then
	install -m 755 "$binary" "$root/usr/bin/efctl"
	for name in ef-coordinator ef-worker; do ln -s efctl "$root/usr/bin/$name"; done
	# ONNX Runtime and LiteRT need it, if a derived image adds them.
	libraries="$libraries $(realpath -s "$(cc -print-file-name=libstdc++.so.6)")"
else
	install -m 755 "$binary" "$root/usr/bin/job"
fi
echo "$libraries" | grep -o '/[^ ]*' | while read -r library; do
	# The image has no ld.so.conf, so its loader searches only the standard folders.
	case "$library" in
		/lib/* | /lib64/* | /usr/lib64/* | /usr/lib/*-linux-*/lib*) installed=$library ;;
		*) installed=/usr/lib/${library##*/} ;;
	esac
	install -D -m 755 "$library" "$root$installed"
done
install -D -m 644 "$roots" "$root$roots"
# OpenSSL, which the Kafka client uses, looks for the roots here.
ln -s "$roots" "$root/usr/lib/ssl/cert.pem"
echo 'edgeflow:x:65532:65532::/tmp:/nonexistent' >"$root/etc/passwd"
echo 'edgeflow:x:65532:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"

documents="$root/usr/share/doc/edgeflow"
cp "$(dirname "$0")/../../LICENSE" "$documents/"
sh "$(dirname "$0")/../licenses.sh" >"$documents/LICENSES-of-libraries"
for package in libc6 libssl3 libstdc++6 ca-certificates; do
	if [ -e "/usr/share/doc/$package/copyright" ]; then cp "/usr/share/doc/$package/copyright" "$documents/copyright-of-$package"; fi
done
