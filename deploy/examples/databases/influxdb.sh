#!/bin/sh
# A job writes points to InfluxDB 1, QuestDB or VictoriaMetrics, and is killed fifty times. VictoriaMetrics must run with
# -dedup.minScrapeInterval=1ms.
#
#   sh deploy/examples/databases/influxdb.sh influxdb http://localhost:8086
set -eu

case "$# ${1:-}" in
	"2 influxdb" | "2 questdb" | "2 victoriametrics") server=$1 url=$2 ;;
	*)
		echo "usage: $0 influxdb|questdb|victoriametrics http://HOST:PORT" >&2
		exit 2
		;;
esac
here=$(cd "$(dirname "$0")" && pwd)
. "$here/kills.sh"

ask() { curl --silent --show-error --fail "$@"; }
database=""
case $server in
	influxdb)
		ask -o /dev/null "$url/query" --data-urlencode "q=CREATE DATABASE edgeflow"
		database=", 'database' = 'edgeflow'"
		totals() {
			ask -G -H 'Accept: application/csv' "$url/query?db=edgeflow" --data-urlencode "q=SELECT count(n), sum(n) FROM $name" |
				awk -F , 'NR == 2 { print $4, $5 }'
		}
		;;
	questdb)
		ask -G -o /dev/null "$url/exec" --data-urlencode "query=CREATE TABLE $name (device SYMBOL, n LONG, ts TIMESTAMP)
			TIMESTAMP(ts) PARTITION BY DAY WAL DEDUP UPSERT KEYS(ts, device)"
		totals() {
			ask -G "$url/exp" --data-urlencode "query=SELECT count(), sum(n) FROM $name" | tr -d '\r' | awk -F , 'NR == 2 { print $1, $2 }'
		}
		;;
	victoriametrics)
		ask -o /dev/null "$url/health"
		totals() {
			ask "$url/internal/force_flush"
			ask "$url/api/v1/export/csv" -d format=__value__ -d "match[]=${name}_n" -d "end=$(($(date +%s) + 3600))" |
				awk '{ sum += $1 } END { printf "%d %.0f\n", NR, sum }'
		}
		;;
esac
write "'connector' = 'influxdb', 'url' = '$url', 'server' = '$server', 'sink.batch.interval' = '20 ms'$database" "device, ts"
