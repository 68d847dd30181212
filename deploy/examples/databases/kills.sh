# shellcheck shell=sh
# What the scripts beside this file share: a job writes numbered readings to a database and is killed fifty times, or KILLS
# times. A script defines the function `totals`, which prints the number of rows in the database and the sum of their numbers,
# and calls `write`.

efctl="${EFCTL:-${CARGO_TARGET_DIR:-$here/../../../target}/release/efctl}"
[ -x "$efctl" ] || {
	echo "$efctl is missing; make build makes it" >&2
	exit 1
}
kills=${KILLS:-50}
rows=60000
# The table, measurement or index. It stays in the database.
name="readings_$(date +%s)_$$"
work=$(mktemp -d)
pid=""
trap '[ -z "$pid" ] || kill -9 "$pid" 2>/dev/null || true; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

fail() {
	echo "$1" >&2
	cat "$work/log" >&2
	exit 1
}

# start ROWS_PER_SECOND: the job continues from its last checkpoint.
start() {
	"$efctl" run "$here/job.sql" --quiet --state-dir "$work/state" -D rate="$1" -D rows="$rows" -D day="$day" \
		-D name="$name" -D key="$key" -D options="$options" >"$work/log" 2>&1 &
	pid=$!
}

# write OPTIONS [KEY]: the options of the database's table, and its PRIMARY KEY.
write() {
	options=$1
	key=${2:+", PRIMARY KEY ($2) NOT ENFORCED"}
	day=$(date -u +%Y-%m-%d)
	# Each kill comes at a random moment within 0.1 s after the database has shown new rows.
	pauses=$(awk -v kills="$kills" 'BEGIN { srand(); while (kills--) printf "%.3f\n", rand() / 10 }')
	for pause in $pauses; do
		before=$(totals)
		start 300
		while now=$(totals); [ "$now" = "$before" ]; do
			kill -0 "$pid" 2>/dev/null || fail "the job has ended before its kill"
			sleep 0.02
		done
		sleep "$pause"
		kill -9 "$pid" 2>/dev/null || fail "the job has ended before its kill"
		wait "$pid" 2>/dev/null || true
	done
	start 1000000
	wait "$pid" || fail "the job has failed"
	pid=""

	# Some databases show a row a moment after they have accepted it.
	expected="$rows $((rows * (rows + 1) / 2))"
	for _ in $(seq 300); do
		found=$(totals)
		if [ "$found" = "$expected" ]; then
			echo "$name: each of $rows rows is there once after $kills kills"
			return
		fi
		sleep 0.1
	done
	fail "$name: found '$found' as the number of rows and their sum, expected '$expected'"
}
