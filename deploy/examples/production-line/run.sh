#!/bin/sh
# Two production lines, each with a PLC, an energy meter and a gateway, and a cloud, all on loopback. The cloud is down while the
# lines produce: the gateways still raise their alarms, and afterwards the cloud has every part and every watt-hour.
#
#   sh deploy/examples/production-line/run.sh
set -eu

here=$(cd "$(dirname "$0")" && pwd)
needs=python3
# shellcheck source=deploy/examples/common/servers.sh
. "$here/../common/servers.sh"
PYTHONPATH="$HOME/.cache/edgeflow/plc/python"
PATH="$PYTHONPATH/bin:$PATH"
python3 -c 'import asyncua, pymodbus' 2>/dev/null || {
	echo "asyncua or pymodbus is missing; sh deploy/setup.sh test-full installs them" >&2
	exit 1
}

cloud="127.0.0.1:$(free_port)"
export EFCTL_COORDINATOR="http://$cloud"
serve cloud --listen "$cloud"
cloud_pid=$!

# start_line NAME WH_PER_PART
start_line() {
	plc=$(free_port)
	meter=$(free_port)
	python3 "$here/line.py" "$plc" "$meter" "$2" "$work/start" >"$work/$1-press.log" 2>&1 &
	pids="$! $pids"
	wait_for "the press of $1" grep -q '^ready' "$work/$1-press.log"
	serve "$1" --listen 127.0.0.1:0 --tier gateway --site "$1" --parent "$EFCTL_COORDINATOR" \
		--label "plc=127.0.0.1:$plc" --label "meter=127.0.0.1:$meter"
}

# Sums the cloud's windows of a line.
print_total() {
	awk -F , -v line="$1" '$1 == line { parts += $3; wh += $4 } END {
		printf "{\"line\":\"%s\",\"parts\":%d,\"wh\":%d,\"wh_per_part\":%g}\n", line, parts, wh, wh / parts
	}' "$work"/cloud/energy/part-*
}
# has_total LINE PARTS WH
has_total() { print_total "$1" | grep -F "\"parts\":$2,\"wh\":$3,"; }
has_window() { grep "^$1," "$work"/cloud/energy/part-*; }
print_alarms() { cat "$work/$1"/alarms/part-*; }

start_line line-1 25
start_line line-2 31
"$efctl" submit "$here/job.sql" >&2
for line in line-1 line-2; do wait_for "the first window of $line" has_window "$line"; done

echo "The cloud fails, and the lines start. Their gateways raise these alarms:" >&2
kill -KILL "$cloud_pid"
touch "$work/start"
for line in line-1 line-2; do
	wait_for "the alarm of $line" print_alarms "$line"
	print_alarms "$line"
done

echo "The cloud is back, and gets these totals:" >&2
serve cloud --listen "$cloud"
wait_for "the total of line-1" has_total line-1 40 1000
wait_for "the total of line-2" has_total line-2 40 1240
print_total line-1
print_total line-2
