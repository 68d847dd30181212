# shellcheck shell=sh
# What several examples share: efctl, a working directory, and servers that end with the script. The script sets
# `here` to its directory and `needs` to the executables that it runs.
efctl="${EFCTL:-${CARGO_TARGET_DIR:-${here:?}/../../../target}/release/efctl}"
PATH="$PATH:/usr/sbin"
for executable in "$efctl" ${needs:?}; do
	command -v "$executable" >/dev/null || {
		echo "$executable is missing; sh deploy/setup.sh test and make build bring all that is needed" >&2
		exit 1
	}
done
export PYTHONPATH="${here:?}/../common" PYTHONDONTWRITEBYTECODE=1
work=$(mktemp -d)
pids=""
# shellcheck disable=SC2086 # several words
trap 'set +e; kill -KILL $pids 2>/dev/null; wait 2>/dev/null; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }

# wait_for WHAT COMMAND…
wait_for() {
	what=$1 left=1500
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

# serve NAME FLAGS…
serve() {
	name=$1
	shift
	mkdir -p "$work/$name"
	(cd "$work/$name" && exec "$efctl" serve --data-dir data --http 127.0.0.1:0 "$@") >"$work/$name.log" 2>&1 &
	pids="$! $pids"
	wait_for "$name" grep -q '^ready' "$work/$name.log"
}
