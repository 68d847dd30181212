#!/bin/sh
# A shop with recommendations, on loopback: clicks go through Kafka, and each customer's proposals are kept in Redis. Simulated
# shoppers click first, and the script fails unless new customers then get fitting proposals. In a terminal, the shop stays open.
#
#   sh deploy/examples/recommender/run.sh
set -eu

here=$(cd "$(dirname "$0")" && pwd)
needs="java mvn python3 redis-cli redis-server"
# shellcheck source=deploy/examples/common/servers.sh
. "$here/../common/servers.sh"
# shellcheck source=deploy/examples/common/kafka.sh
. "$here/../common/kafka.sh"

start_kafka "127.0.0.1:$(free_port)" "$(free_port)"
redis=$(free_port)
redis-server --port "$redis" --bind 127.0.0.1 --save '' --dir "$work" >"$work/redis.log" 2>&1 &
pids="$! $pids"
wait_for Redis redis-cli -p "$redis" ping
wait_for Kafka topic clicks

collector=$(free_port)
"$efctl" run "$here/job.sql" --state-dir "$work/state" -D collector="127.0.0.1:$collector" -D kafka="$kafka" \
	-D redis="redis://127.0.0.1:$redis" >"$work/job.log" 2>&1 &
pids="$! $pids"
listens() { python3 -c 'import socket, sys; socket.create_connection(("127.0.0.1", int(sys.argv[1])))' "$1"; }
wait_for "the job" listens "$collector"
shop=$(free_port)
python3 "$here/shop.py" "$shop" "127.0.0.1:$collector" "$redis" 2>"$work/shop.log" &
pids="$! $pids"
wait_for "the shop" listens "$shop"

python3 "$here/shoppers.py" "http://127.0.0.1:$shop"
if [ -t 0 ]; then
	echo "The shop is open at http://127.0.0.1:$shop/ until you press Enter."
	read -r _
fi
