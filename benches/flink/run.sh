#!/bin/sh
# Runs a file of SQL with config.yaml in Apache Flink, and prints one line of figures.
# Usage: run.sh FILE [NAME=VALUE]…: ${NAME} in the file becomes VALUE. The last statement is the job; its input is there, and it
# ends where the input ended when it began. With BOOTSTRAP and IN_TOPIC the rows are those of the topic, else ROWS says how many.
# With - as FILE, each line of standard input names a file, and all of them run in one JVM.
# Needs Java 25 and, for the first run, Maven. JAVA_OPTS wins over the options here, and FLINK_CONF_DIR names another
# folder for config.yaml.
set -eu

if [ $# = 0 ]; then
	echo "usage: $0 FILE [NAME=VALUE]…" >&2
	exit 2
fi
here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
built="$here/../../target/flink"
java="${JAVA_HOME:+$JAVA_HOME/bin/}java"

if [ ! -e "$built/bench.jar" ] || [ -n "$(find "$here/pom.xml" "$here/src" -newer "$built/bench.jar")" ]; then
	mvn -q -B -Dstyle.color=never -f "$here/pom.xml" clean package >&2
fi

# Flink's own files and the checkpoints.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
# A background process would get /dev/null as its standard input.
exec 3<&0
# shellcheck disable=SC2086 # several options
"$java" -Xms2g -Xmx2g -XX:+UseParallelGC -Djava.io.tmpdir="$scratch" -Dorg.slf4j.simpleLogger.defaultLogLevel=error \
	--enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow \
	${JAVA_OPTS:-} -cp "$built/bench.jar:$built/lib/*" edgeflow.bench.Main "${FLINK_CONF_DIR:-$here}" "$@" <&3 &
pid=$!
trap 'kill "$pid"; wait "$pid" || exit 1' INT TERM
wait "$pid"
