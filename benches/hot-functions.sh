#!/bin/sh
# Writes deploy/hot-functions.txt: the functions of a runtime that ordinary jobs call. Those of a running job come
# first, then those of its start and its end. deploy/runtime.sh links them in this order: the kernel maps code in pieces of 64 kB,
# so scattered functions would keep the whole file in memory. A list that has become old costs memory and nothing else.
# It needs Mosquitto and qemu-user:
#
#   CARGO_PROFILE_RUNTIME_STRIP=false make runtime WITH=core
#   sh benches/hot-functions.sh target/release/efctl target/release/ef-runtime-core-x86_64
set -eu

efctl=$(realpath "$1") runtime=$(realpath "$2")
list="$(cd "$(dirname "$0")/.." && pwd)/deploy/hot-functions.txt"
work=$(mktemp -d)
trap 'kill $broker; rm -rf "$work"' EXIT
cd "$work"
port=$((20000 + $$ % 10000))
printf 'listener %s 127.0.0.1\nallow_anonymous true\n' "$port" >broker.conf
PATH="$PATH:/usr/sbin" mosquitto -c broker.conf 2>broker.log &
broker=$!

mqtt="'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:$port', 'format' = 'json', 'topic' ="
files="'connector' = 'filesystem', 'format' = 'json', 'path' ="

# readings OPTIONS: writes three seconds of readings, which cover a minute of event time.
readings() {
	"$efctl" run - --quiet <<-SQL
		CREATE TABLE made (n INT, ts TIMESTAMP(3), v DOUBLE) WITH ('connector' = 'datagen', 'rows-per-second' = '2000',
		  'number-of-rows' = '6000', 'fields.n.min' = '0', 'fields.n.max' = '99', 'fields.v.min' = '-5', 'fields.v.max' = '105',
		  'fields.ts.event-time.start' = '2026-03-14 06:00:00', 'fields.ts.event-time.step' = '10 ms');
		CREATE TABLE t (device STRING, ts TIMESTAMP(3), ms BIGINT, v DOUBLE, unread DOUBLE) WITH ($1);
		INSERT INTO t SELECT 'device-' || CAST(n AS STRING), ts, UNIX_TIMESTAMP(CAST(ts AS STRING)) * 1000, v, v FROM made;
	SQL
}

# job TIME SOURCE SINK: builds a filter with windows, whose event time is the column `t` that TIME declares.
job() {
	cat >job.sql <<-SQL
		SET 'execution.checkpointing.interval' = '1 s';
		CREATE TABLE readings (device STRING, v DOUBLE, $1, WATERMARK FOR t AS t - INTERVAL '2' SECOND) WITH ($2);
		CREATE TABLE windows (device STRING, at TIMESTAMP(3), n BIGINT, mean DOUBLE, low DOUBLE, high DOUBLE, total DOUBLE, sd DOUBLE)
		WITH ($3);
		INSERT INTO windows SELECT device, window_start, COUNT(*), AVG(v), MIN(v), MAX(v), SUM(v), STDDEV_POP(v)
		FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(t), INTERVAL '5' SECOND)) WHERE v >= 0 AND v <= 100
		GROUP BY device, window_start, window_end;
	SQL
	"$efctl" build job.sql --runtime "$runtime"
}

# QEMU logs each piece of code when it first meets it, and again after the code was writable. SIGUSR1 makes it so.
# shellcheck disable=SC2046 # two addresses
set -- $(nm -n "$runtime" | sed -n 's/^\([0-9a-f]*\)... [tT] .*/0x\1000/p' | sed -n '1p; $p')
cc -shared -fPIC -o forget.so -x c - <<-C
	#include <signal.h>
	#include <sys/mman.h>
	static void forget(int signal) { mprotect((void *)$1, $2 - $1, PROT_READ | PROT_WRITE | PROT_EXEC); }
	__attribute__((constructor)) static void listen(void) { signal(SIGUSR1, forget); }
C

runs=0
start() {
	runs=$((runs + 1))
	"qemu-$(uname -m)" -E LD_PRELOAD=./forget.so -d in_asm -D "all-$runs" ./job --quiet "$@" >out &
}

live() {
	start "$@"
	sleep 5
	started=$(wc -l <"all-$runs")
	kill -USR1 $!
	readings "$mqtt 'readings'"
	sleep 1
	tail -n "+$started" "all-$runs" >"running-$runs"
	kill $!
	wait $! || [ $? = 130 ]
}

job "ts TIMESTAMP(3), t AS ts" "$mqtt '\${topic}'" "$mqtt 'windows'"
live -D topic=readings --state-dir state
live -D topic=readings --state-dir state --summary-json summary
job "ms BIGINT, t AS TO_TIMESTAMP_LTZ(ms, 3)" "$mqtt 'readings'" "$files '\${to}'"
live -D to=windows --state-dir other-state
readings "$files 'readings'"
job "ts TIMESTAMP_LTZ(3), t AS ts" "$files '\${from}'" "'connector' = 'print'"
start -D from=readings
wait $!

# Addresses have one width, so they are compared as texts. Hashes in names change with each build, and become wildcards.
nm -n "$runtime" | awk '
	NR == FNR {
		if ($2 !~ /^[tT]$/) next
		address = "x" substr($1, length($1) - 7)
		if (address != start[count]) start[++count] = address
		if ($3 ~ /^_R/) {
			sub(/[.].*/, "", $3)
			while (match($3, /Cs[0-9A-Za-z]+_[0-9]/)) {
				$3 = substr($3, 1, RSTART + 1) substr("???????????", 1, RLENGTH - 4) substr($3, RSTART + RLENGTH - 2)
			}
		}
		names[count] = names[count] " " $3
		next
	}
	first && length($1) == 11 {
		address = "x" substr($1, 3, 8)
		low = 1
		for (high = count; low < high;) {
			middle = int((low + high + 1) / 2)
			if (start[middle] <= address) low = middle; else high = middle - 1
		}
		if (low < count && !met[low]++) {
			for (at = split(names[low], all, " "); at > 0; at--) if (!told[all[at]]++) print all[at]
		}
	}
	{ first = $1 == "IN:" }' - running-* all-* >"$list"
wc -l "$list"
