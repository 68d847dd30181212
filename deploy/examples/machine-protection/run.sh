#!/bin/sh
# Half an hour of vibration of five simulated presses, and the times at which one of them shook.
# It needs make, Clang and LLD for the function in shaking.c (Debian: apt install make clang lld).
#
#   sh deploy/examples/machine-protection/run.sh
set -eu

here=$(cd "$(dirname "$0")" && pwd)
efctl="${EFCTL:-${CARGO_TARGET_DIR:-$here/../../../target}/release/efctl}"
[ -x "$efctl" ] || {
	echo "$efctl is missing; make build makes it" >&2
	exit 1
}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# A reading each second. Press n shakes for 15 s from minute 4n on; two single readings over the limit mean nothing.
# Press 5 breaks down and sends nothing more.
awk 'BEGIN {
	for (second = 0; second < 1800; second++) for (press = 1; press <= 5; press++) {
		since = second - 240 * press
		if (press == 5 && since >= 15) continue
		mm_s = 3 + (second * 7 + press * 13) % 20 / 10
		if (since >= 0 && since < 15) mm_s = 8 + since / 10
		if (since == -100 || since == -99) mm_s = 9
		printf "press-%d,2026-03-14 07:%02d:%02d,%.1f\n", press, second / 60, second % 60, mm_s
	}
}' >"$work/readings.csv"

make -s -C "$here" MODULE="$work/shaking.wasm" "$work/shaking.wasm" >&2
"$efctl" run "$here/job.sql" --quiet -D module="$work/shaking.wasm" -D readings="$work/readings.csv"
