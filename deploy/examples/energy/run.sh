#!/bin/sh
# Two days of a house's meter, heat pump and solar inverter go through Mosquitto on loopback. The script prints the job's days and
# alarms, and fails unless the days are those that the house has counted itself.
#
#   sh deploy/examples/energy/run.sh [PICTURE.svg]
set -eu

here=$(cd "$(dirname "$0")" && pwd)
efctl="${EFCTL:-${CARGO_TARGET_DIR:-$here/../../../target}/release/efctl}"
PATH="$PATH:/usr/sbin"
for program in "$efctl" mosquitto python3; do
	command -v "$program" >/dev/null || {
		echo "$program is missing; sh deploy/setup.sh test and make build bring all that is needed" >&2
		exit 1
	}
done
work=$(mktemp -d)
pids=""
# After SIGTERM a job whose broker has ended first would wait for it.
# shellcheck disable=SC2086 # several words
trap 'set +e; kill -KILL $pids 2>/dev/null; wait 2>/dev/null; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

# wait_for WHAT COMMAND…
wait_for() {
	what=$1 left=600
	shift
	until "$@" >/dev/null 2>&1; do
		left=$((left - 1))
		[ "$left" -gt 0 ] || {
			echo "$what does not come" >&2
			tail "$work"/*.log >&2
			exit 1
		}
		sleep 0.2
	done
}

port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
broker="mqtt://127.0.0.1:$port"
printf 'listener %s 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nlog_type all\n' "$port" >"$work/mosquitto.conf"
mosquitto -c "$work/mosquitto.conf" 2>"$work/mosquitto.log" &
pids=$!
wait_for Mosquitto grep -q running "$work/mosquitto.log"

"$efctl" run "$here/job.sql" --quiet --state-dir "$work/state" -D broker="$broker" -D out="$work" 2>"$work/job.log" &
pids="$! $pids"
wait_for "the job's subscription" grep -q SUBACK "$work/mosquitto.log"

# A second job plays the devices. One more message, of the third day, lets the second day end.
python3 "$here/house.py" messages >"$work/messages"
echo '{"device": "solar", "ts": "2026-03-16T07:00:00+01:00"}' >>"$work/messages"
"$efctl" run - --quiet -p 1 -D broker="$broker" -D messages="$work/messages" <<'SQL'
CREATE TABLE messages (device STRING, ts STRING, registers ARRAY<INT>, yield_today_kwh DOUBLE)
WITH ('connector' = 'filesystem', 'path' = '${messages}', 'format' = 'json');
CREATE TABLE devices WITH ('connector' = 'mqtt', 'url' = '${broker}', 'topic' = 'house/{device}', 'format' = 'json') AS
SELECT * FROM messages;
SQL

rows() { cat "$work/$1"/part-* 2>/dev/null | sort; }
has_two() { [ "$(rows "$1" | wc -l)" -ge 2 ]; }
wait_for "the second day" has_two days
wait_for "the second alarm" has_two alarms
rows days
rows alarms
if [ $# -gt 0 ]; then rows quarters | python3 "$here/house.py" draw >"$1"; fi
[ "$(rows days)" = "$(python3 "$here/house.py" truth)" ] || {
	echo "the house has counted other days:" >&2
	python3 "$here/house.py" truth >&2
	exit 1
}
