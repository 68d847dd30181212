# shellcheck shell=sh
# A single Apache Kafka broker on loopback. The script sets `here` to its directory and `work` to a temporary one, and kills `pids`
# when it ends. Without KAFKA_HOME, Maven fetches Kafka once.

jars="${KAFKA_HOME:+$KAFKA_HOME/libs}"
if [ -z "$jars" ]; then
	kafka_pom="${here:?}/../predictive-maintenance/pom.xml"
	# A changed POM gets a folder of its own, so that two versions never share a class path.
	jars="${CARGO_TARGET_DIR:-${here:?}/../../../target}/example-kafka-$(cksum <"$kafka_pom" | cut -d ' ' -f 1)"
	if [ ! -e "$jars/complete" ]; then
		echo "fetching Apache Kafka"
		mvn -q -B -Dstyle.color=never -f "$kafka_pom" dependency:copy-dependencies -DoutputDirectory="$jars" -DincludeScope=runtime >&2
		touch "$jars/complete"
	fi
fi

kafka_java="java -Xmx384m -XX:+UseSerialGC --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow -Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
kafka() { $kafka_java -cp "$jars/*" "$@"; }

# start_kafka ADDRESS CONTROLLER_PORT
start_kafka() {
	kafka=$1 controller_port=$2
	cat >"${work:?}/kafka.properties" <<P
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller_port
listeners=PLAINTEXT://$kafka,CONTROLLER://127.0.0.1:$controller_port
advertised.listeners=PLAINTEXT://$kafka
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
log.dirs=$work/kafka
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
offsets.topic.num.partitions=4
transaction.state.log.num.partitions=4
group.initial.rebalance.delay.ms=0
auto.create.topics.enable=false
P
	kafka kafka.tools.StorageTool format -t "MkU3OEVBNTcwNTJENDM2Qg" -c "$work/kafka.properties" >"$work/kafka.log" 2>&1
	$kafka_java -cp "$jars/*" kafka.Kafka "$work/kafka.properties" >>"$work/kafka.log" 2>&1 &
	pids="$pids $!"
}

topic() { kafka org.apache.kafka.tools.TopicCommand --bootstrap-server "$kafka" --create --if-not-exists --partitions 3 --topic "$1"; }
