#!/bin/sh
# A job writes documents to a new index of Elasticsearch or OpenSearch, and is killed fifty times.
#
#   sh deploy/examples/databases/elasticsearch.sh http://localhost:9200
set -eu

[ $# = 1 ] || {
	echo "usage: $0 http://HOST:PORT" >&2
	exit 2
}
url=$1
here=$(cd "$(dirname "$0")" && pwd)
. "$here/kills.sh"

ask() { curl --silent --show-error --fail -H 'Content-Type: application/json' "$@"; }
totals() {
	ask -o /dev/null -X POST "$url/$name/_refresh"
	# The answer is {"aggregations":{"n":{"count":3,"sum":6.0}}}.
	ask "$url/$name/_search?size=0&filter_path=aggregations.n.count,aggregations.n.sum" -d '{"aggs":{"n":{"stats":{"field":"n"}}}}' |
		awk -F '[:,}]' '{ printf "%d %.0f\n", $4, $6 }'
}

ask -o /dev/null -X PUT "$url/$name"
write "'connector' = 'elasticsearch', 'hosts' = '$url', 'index' = '$name', 'sink.bulk-flush.interval' = '20 ms'" "device, ts"
