#!/bin/sh
# Learns good parts from their images, inspects a shift's parts, sends a reject signal for each defect to Mosquitto, and writes
# the defect rate beside the mould's temperature to InfluxDB, both on loopback. The script draws the parts itself, and fails
# unless exactly those with a defect are rejected.
#
#   sh deploy/examples/quality-inspection/run.sh [PICTURE.svg]
#
# For your own images, name a directory of good parts, one of parts to inspect, and optionally a network of features:
#
#   GOOD=DIR PARTS=DIR BACKBONE=resnet18_layer2.onnx sh deploy/examples/quality-inspection/run.sh
set -eu

here=$(cd "$(dirname "$0")" && pwd)
needs="curl influxd mosquitto mosquitto_sub python3"
# shellcheck source=deploy/examples/common/servers.sh
. "$here/../common/servers.sh"

port=$(free_port)
printf 'listener %s 127.0.0.1\nallow_anonymous true\nlog_type all\n' "$port" >"$work/mosquitto.conf"
mosquitto -c "$work/mosquitto.conf" 2>"$work/mosquitto.log" &
pids=$!
influxdb="127.0.0.1:$(free_port)"
cat >"$work/influxdb.conf" <<E
reporting-disabled = true
bind-address = "127.0.0.1:$(free_port)"
meta.dir = "$work/influxdb/meta"
data.dir = "$work/influxdb/data"
data.wal-dir = "$work/influxdb/wal"
http.bind-address = "$influxdb"
E
influxd -config "$work/influxdb.conf" >"$work/influxdb.log" 2>&1 &
pids="$! $pids"
query() { curl --silent --fail --noproxy '*' -H 'Accept: application/csv' "http://$influxdb/query?db=plant" --data-urlencode "q=$1"; }

python3 "$here/belt.py" make "$work"
wait_for InfluxDB query 'CREATE DATABASE plant'
wait_for Mosquitto grep -q running "$work/mosquitto.log"
mosquitto_sub -h 127.0.0.1 -p "$port" -q 1 -t line/reject >"$work/rejects" &
pids="$! $pids"
wait_for "the gate's subscription" grep -q SUBACK "$work/mosquitto.log"

run() { "$efctl" run --quiet --registry "$work/registry" "$@"; }
run "$here/learn.sql" -D good="${GOOD:-$work/good}" -D backbone="${BACKBONE:-$work/backbone.onnx}"
limit=$(run "$here/limit.sql" -D good="${GOOD:-$work/good}" | tail -n 1 | sed 's/.*"limit":\([^,}]*\).*/\1/')
echo "a part is rejected above a score of $limit" >&2
run "$here/inspect.sql" -D parts="${PARTS:-$work/shift}" -D limit="$limit" -D work="$work" -D broker="mqtt://127.0.0.1:$port" \
	-D influxdb="http://$influxdb"

has_all_rejects() { [ "$(wc -l <"$work/rejects")" -ge "$(find "$work/snapshots" -name '*.jpg' | wc -l)" ]; }
wait_for "the last reject signal" has_all_rejects
cat "$work/rejects"
query 'SELECT parts, defect_rate, celsius FROM quality' | tee "$work/quality.csv"
if [ $# -gt 0 ]; then python3 "$here/belt.py" draw "$work/snapshots" <"$work/quality.csv" >"$1"; fi
[ -n "${PARTS:-}" ] || [ "$(cut -d '"' -f 4 "$work/rejects" | sort)" = "$(python3 "$here/belt.py" truth)" ] || {
	echo "other parts have a defect:" >&2
	python3 "$here/belt.py" truth >&2
	exit 1
}
