#!/bin/sh
# A gateway learns to switch the lights of a crossing that SUMO simulates. The script then prints the seconds that a car loses
# with SUMO's fixed plan, with a rule of one line, with the learned table, and after the cloud has lowered the longest green.
#
#   sh deploy/examples/traffic-lights/run.sh [PICTURE.svg]      HOURS=30 simulated hours of learning; SEEDS='101 102 103'
set -eu

here=$(cd "$(dirname "$0")" && pwd)
needs="mosquitto mosquitto_pub netgenerate python3 sumo"
# shellcheck source=deploy/examples/common/servers.sh
. "$here/../common/servers.sh"

broker=$(free_port)
printf 'listener %s 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n' "$broker" >"$work/mosquitto.conf"
mosquitto -c "$work/mosquitto.conf" 2>"$work/mosquitto.log" &
pids=$!
netgenerate --grid --grid.number 1 --grid.attach-length 200 --tls.set A0 --no-turnarounds --xml-validation never \
	-o "$work/crossing.net.xml" >/dev/null

port=$(free_port)
cloud() { "$efctl" --coordinator "http://127.0.0.1:$port" "$@"; }
is_connected() { cloud get sites | grep CONNECTED; }
serve cloud --listen "127.0.0.1:$port"
serve gateway --listen 127.0.0.1:0 --tier gateway --site main-street --parent "http://127.0.0.1:$port"
wait_for "the gateway" is_connected

submit() { cloud submit "$here/job.sql" -D street="mqtt://127.0.0.1:$broker" -D office="mqtt://127.0.0.1:$broker" "$@" >&2; }
set_limit() { mosquitto_pub -h 127.0.0.1 -p "$broker" -q 1 -r -t limits -m "{\"site\": \"main-street\", \"longest_green\": $1}"; }
# Debian's SUMO has its module only for Debian's Python.
python=python3
"$python" -c 'import libsumo' 2>/dev/null || python=/usr/bin/python3
street() { "$python" "$here/street.py" "$work" "$broker" "$@"; }
# measure NAME CONTROL
measure() {
	# shellcheck disable=SC2086 # several seeds
	street measure "$1" "$2" ${SEEDS:-101 102 103}
}

set_limit 60
submit -D rate=0.1 -D explore=0.1 --name lights
street await 60 0.1
street learn "${HOURS:-30}"

# A street is no place to explore. The new revision keeps the learned table.
submit -D rate=0 -D explore=0 --replace lights
street await 60 0
measure "fixed plan" plan
measure "rule" by_rule
measure "Q-learning" learned

set_limit 10
street await 10 0
measure "Q-learning, 10 s of green at most" learned
if [ $# -gt 0 ]; then python3 "$here/draw.py" "$work" >"$1"; fi
