#!/bin/sh
# A job writes to a new table in PostgreSQL exactly once, and is killed fifty times. The table has no key that could hide a
# repeated row. A password is taken from PGPASSWORD.
#
#   sh deploy/examples/databases/postgres.sh postgresql://localhost:5432/postgres USER
set -eu

[ $# = 2 ] || {
	echo "usage: $0 postgresql://HOST:PORT/DATABASE USER" >&2
	exit 2
}
url=$1 user=$2
here=$(cd "$(dirname "$0")" && pwd)
. "$here/kills.sh"

ask() { psql -X -q -A -t -F ' ' -U "$user" -d "$url" -c "$1"; }
totals() { ask "SELECT count(*), sum(n) FROM $name"; }

ask "CREATE TABLE $name (device text, n bigint, ts timestamp)"
export EDGEFLOW_SECRET_PASSWORD="${PGPASSWORD:-none}"
write "'connector' = 'postgres', 'url' = '$url', 'table-name' = '$name', 'username' = '$user',
	'password' = '\${secret:password}'"
