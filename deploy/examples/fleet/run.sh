#!/bin/sh
# A cloud and three gateways on this machine, each a process of its own, and one SQL text over all of them. One gateway loses its
# link for a while: its alerts go on, its readings wait, and in the end the cloud has counted each of them once. Three devices
# below one gateway, each a small program, send the readings of their motors through it.
#
#   sh deploy/examples/fleet/run.sh
#
# It takes about a minute. Everything lives in one temporary directory and ends with the script (Ctrl-C, too).
set -eu

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../../.." && pwd)
efctl="${EFCTL:-${CARGO_TARGET_DIR:-$root/target}/release/efctl}"
seconds=30
[ -x "$efctl" ] || {
	echo "$efctl is missing; make build makes it" >&2
	exit 1
}
command -v perl >/dev/null 2>&1 || {
	echo "perl is missing; it plays the link that is cut" >&2
	exit 1
}

work=$(mktemp -d)
pids=""
finish() {
	trap - EXIT INT TERM
	for pid in $pids; do kill "$pid" 2>/dev/null || true; done
	for pid in $pids; do wait "$pid" 2>/dev/null || true; done
	rm -rf "$work"
}
trap finish EXIT
trap 'finish; exit 130' INT TERM

# wait_for WHAT COMMAND…
wait_for() {
	what=$1 left=120
	shift
	until "$@" >/dev/null 2>&1; do
		left=$((left - 1))
		[ "$left" -gt 0 ] || {
			echo "$what did not come. The last lines of each process:" >&2
			tail -n 5 "$work"/*/log >&2
			exit 1
		}
		sleep 0.5
	done
}

# serve NAME FLAGS…: starts `efctl serve` in a directory of its own; its address is in NAME/address then.
serve() {
	name=$1
	shift
	mkdir -p "$work/$name/readings"
	(cd "$work/$name" && exec "$efctl" serve --data-dir data --listen 127.0.0.1:0 --http 127.0.0.1:0 --memory 128mb "$@" >out 2>log) &
	pids="$pids $!"
	wait_for "$name" grep -q '^ready ' "$work/$name/out"
	sed -n 's/^ready .*grpc=\([^ ]*\).*/\1/p' "$work/$name/out" >"$work/$name/address"
}

# at NAME ARGUMENTS…: asks the coordinator of the cloud, or of a gateway.
at() {
	name=$1
	shift
	EFCTL_COORDINATOR="http://$(cat "$work/$name/address")" "$efctl" "$@"
}

# link PORT ADDRESS: stands for the network between a gateway and the cloud. It ends when it is killed, and all connections
# with it. Port 0 takes a free one; `link` has the port.
link() {
	perl -MIO::Socket::INET -MIO::Select -e '
		my ($port, $to) = @ARGV;
		$SIG{PIPE} = "IGNORE";
		my $listener = IO::Socket::INET->new(LocalAddr => "127.0.0.1", LocalPort => $port, Listen => 16, ReuseAddr => 1) or die "$!";
		$| = 1;
		print $listener->sockport, "\n";
		my ($open, %other) = IO::Select->new($listener);
		while (1) {
			for my $from ($open->can_read) {
				if ($from == $listener) {
					my $down = $listener->accept or next;
					my $up = IO::Socket::INET->new($to) or next;
					@other{$down, $up} = ($up, $down);
					$open->add($down, $up);
				} elsif (my $to = $other{$from}) {
					my $read = sysread $from, my $bytes, 65536;
					my $sent = 0;
					while ($read && $sent < $read) { $sent += syswrite($to, $bytes, $read - $sent, $sent) || last }
					next if $read && $sent == $read;
					$open->remove($from, $to);
					delete @other{$from, $to};
					close $_ for $from, $to;
				}
			}
		}' "$1" "$2" >"$work/link" 2>>"$work/cloud/log" &
	link=$!
	pids="$pids $link"
	wait_for "the link" test -s "$work/link"
}

# pumps GATEWAY NUMBER: three pumps that write a hundred readings a second; now and then one runs hot.
pumps() {
	mkdir "$work/pumps-$1"
	(cd "$work/pumps-$1" && exec "$efctl" run - --quiet --state-dir state -D number="$2" -D to="$work/$1/readings" -D rows=$((seconds * 100)) >out 2>log) <<-'SQL' &
		SET 'execution.checkpointing.interval' = '1 s';
		CREATE TABLE simulated (seq BIGINT, ts TIMESTAMP(3), noise DOUBLE) WITH (
		  'connector' = 'datagen', 'seed' = '${number}', 'rows-per-second' = '100', 'number-of-rows' = '${rows}',
		  'fields.seq.kind' = 'sequence', 'fields.seq.start' = '0', 'fields.seq.end' = '1000000',
		  'fields.ts.event-time.start' = '2026-03-14 06:00:00', 'fields.ts.event-time.step' = '10 ms',
		  'fields.noise.min' = '0', 'fields.noise.max' = '10'
		);
		CREATE TABLE readings (pump STRING, ts TIMESTAMP(3), temperature DOUBLE)
		WITH ('connector' = 'filesystem', 'path' = '${to}', 'format' = 'json');
		INSERT INTO readings
		SELECT 'pump-${number}' || CAST(MOD(seq, 3) AS STRING), ts, noise + CASE WHEN MOD(seq, 200) = 50 THEN 90.5E0 ELSE 60E0 END
		FROM simulated;
	SQL
	pids="$pids $!"
	sources="${sources:-} $!"
}

alerts() { cat "$work/$1"/alerts/* 2>/dev/null | wc -l; }
more_alerts() { [ "$(alerts "$1")" -gt "$2" ]; }
sites() { at cloud get sites; }
# What waits at line-2 for the cloud, as its own coordinator says.
waiting() { at line-2 describe job fleet | sed -n '/^Backlog for the parent/{n;s/^ *//p;}'; }
waits() { waiting | grep -q ' rows '; }
say() { printf '\n== %s\n' "$*"; }

say "a cloud and three gateways"
serve cloud
cloud=$(cat "$work/cloud/address")
link 0 "$cloud"
port=$(cat "$work/link")
serve line-1 --tier gateway --site plant-a/line-1 --parent "http://$cloud"
serve line-2 --tier gateway --site plant-a/line-2 --parent "http://127.0.0.1:$port"
serve line-3 --tier gateway --site plant-a/line-3 --parent "http://$cloud"
all_connected() { [ "$(sites | grep -c CONNECTED)" = 3 ]; }
wait_for "the gateways' connections" all_connected

say "one job for all of them: efctl submit fleet.sql"
at cloud submit "$here/fleet.sql"
runs() { at cloud get jobs | grep -q ' 3/3$'; }
wait_for "the job at all gateways" runs
at cloud get jobs
pumps line-1 1
pumps line-2 2
pumps line-3 3
wait_for "the first alerts" more_alerts line-2 0

say "the link of line-2 is cut"
kill "$link"
away() { sites | grep -q AWAY; }
wait_for "line-2 to be away" away
before=$(alerts line-2)
wait_for "alerts without the cloud" more_alerts line-2 $((before + 3))
wait_for "results that wait for the cloud" waits
sites
echo "line-2 had written $before alerts, and has written $(alerts line-2) now. The last one:"
cat "$work/line-2"/alerts/* | sort -t , -k 2 | tail -n 1
echo "its own coordinator answers: efctl get jobs"
at line-2 get jobs
echo "and knows what waits for the cloud: $(waiting)"

say "the link is back, and what has waited at line-2 follows"
: >"$work/link"
link "$port" "$cloud"
connected() { ! away; }
wait_for "line-2 to be connected" connected
sites

say "three devices below line-1, each the same program: efctl build motors.sql"
"$efctl" build "$here/motors.sql" --output-file "$work/motors" --tier device 2>&1
for number in 1 2 3; do
	mkdir "$work/motor-$number"
	(cd "$work/motor-$number" && exec "$work/motors" --state-dir data -D seed="$number" --site "plant-a/line-1/motor-$number" \
		--parent "http://$(cat "$work/line-1/address")" >out 2>log) &
	pids="$pids $!"
	# What it is to send, by the same text in one process.
	(cd "$work/motor-$number" && sed "s/'200'/'100000'/" "$here/motors.sql" | "$efctl" run - --quiet -D seed="$number")
done
devices() { [ "$(at line-1 get sites | grep -c CONNECTED)" = 3 ] && at cloud get sites -o json | grep -q '"device"'; }
wait_for "the devices' connections" devices
at cloud submit "$here/motors.sql" -D seed=0
cut -d , -f 2- "$work"/motor-?/shaking/* | sort >"$work/expected-motors"
shaking() { cut -d , -f 2- "$work"/cloud/shaking/* | sort | cmp -s - "$work/expected-motors"; }
wait_for "the readings of the motors" shaking
at line-1 get sites
echo "the cloud has each of the $(wc -l <"$work/expected-motors") readings that shake once"

say "the pumps stop after $seconds seconds"
for pid in $sources; do wait "$pid"; done
written=$(cat "$work"/line-?/readings/* | wc -l)
read_all() {
	for line in line-1 line-2 line-3; do
		at "$line" get jobs -o json | grep -q "\"rows_in\": $(cat "$work/$line"/readings/* | wc -l),\{0,1\}\$" || return 1
	done
}
wait_for "all $written readings to be read at the gateways" read_all
sites
echo "the gateways send their last results, then the windows in the cloud close"
at cloud stop fleet --drain --wait

say "the same SQL in one process, over the readings of all gateways: efctl run"
mkdir -p "$work/one/readings"
for line in line-1 line-2 line-3; do
	for file in "$work/$line"/readings/*; do cp "$file" "$work/one/readings/$line-${file##*/}"; done
done
# Without following the files it ends with them.
(cd "$work/one" && grep -v monitor-interval "$here/fleet.sql" | "$efctl" run - --quiet >log 2>&1) || {
	cat "$work/one/log" >&2
	exit 1
}
sort "$work"/one/totals/* >"$work/expected"
sort "$work"/cloud/totals/* >"$work/found"
sort "$work"/one/alerts/* >"$work/expected-alerts"
sort "$work"/line-?/alerts/* >"$work/found-alerts"
if cmp -s "$work/expected" "$work/found" && cmp -s "$work/expected-alerts" "$work/found-alerts"; then
	echo "equal: $(wc -l <"$work/found") totals of $written readings, and $(wc -l <"$work/found-alerts") alerts"
	head -n 3 "$work/found"
else
	echo "NOT equal: < in one process, > cloud and gateways" >&2
	diff "$work/expected" "$work/found" >&2 || true
	diff "$work/expected-alerts" "$work/found-alerts" >&2 || true
	exit 1
fi
