"""Samples of sinks whose last checkpoint has rows that their server has not received, each with the server's contents."""

import json
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from harness import MODES, REPOSITORY, call, read_rows, settle, take_checkpoints, write_file, write_numbers

NOBODY = {"user": 65534, "group": 65534, "cwd": "/"}
PSQL = ["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", "postgresql://postgres@127.0.0.1:21760/postgres"]
REDIS_PORTS = {"redis": 21770, "slow-redis": 21771}
TABLES = {name: "n integer" for name in ["appended", "committed", "pending"]}
TABLES |= {name: "name text PRIMARY KEY, n integer" for name in ["totals", "rivals", "enriched"]}

# Returns one line for each value in Redis.
REDIS_ROWS = """local rows = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
  local kind = redis.call('TYPE', key).ok
  if kind == 'string' then table.insert(rows, key .. ' ' .. redis.call('GET', key)) end
  if kind == 'hash' then table.insert(rows, key .. ' ' .. table.concat(redis.call('HGETALL', key), ' ')) end
  if kind == 'stream' then
    for _, entry in ipairs(redis.call('XRANGE', key, '-', '+')) do
      table.insert(rows, key .. ' ' .. table.concat(entry[2], ' '))
    end
  end
end
return rows"""


def ask_redis(port, *words):
    return json.loads(call("redis-cli", "-2", "--json", "-p", port, *words))


def list_redis_commands(port):
    """Yields the commands that fill an empty server with the contents of this one."""
    for key in sorted(ask_redis(port, "KEYS", "*")):
        match ask_redis(port, "TYPE", key):
            case "string":
                yield ["SET", key, ask_redis(port, "GET", key)]
            case "hash":
                yield ["HSET", key, *ask_redis(port, "HGETALL", key)]
            case _:
                yield from (["XADD", key, entry, *fields] for entry, fields in ask_redis(port, "XRANGE", key, "-", "+"))


def start_postgres(it):
    binaries = max(Path("/usr/lib/postgresql").glob("*/bin"))
    data = it.scratch / "postgres"
    data.mkdir()
    shutil.chown(data, NOBODY["user"])
    call(binaries / "initdb", "-D", data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync", **NOBODY)
    it.start("postgres", [binaries / "postgres", "-D", data, "-p", "21760", "-k", "", "-F"], 21760, **NOBODY)
    time.sleep(3)

    names = {f"{mode}_{table}": columns for mode in MODES for table, columns in TABLES.items()}
    for name, columns in names.items():
        call(*PSQL, "-c", f"CREATE TABLE {name} ({columns})")
    rows = " UNION ALL ".join(f"SELECT '{name} ' || t::text AS line FROM {name} AS t" for name in names)
    call(*PSQL, "-c", f"CREATE VIEW written AS {rows}")
    call(*PSQL, "-c", "CREATE TABLE readings (id serial PRIMARY KEY, ts timestamptz(3) DEFAULT now() UNIQUE, n integer)")


def write_database_input(first, last):
    write_numbers("in", first, last)
    changes = ({"op": "r", "before": None, "after": {"id": n % 130, "shop": n % 9}} for n in range(first, last + 1, 3))
    write_file(f"in/{first:05}.json", map(json.dumps, changes))
    numbers = f"generate_series({first}, {last}, 5) AS n"
    call(*PSQL, "-c", f"INSERT INTO readings (ts, n) SELECT timestamp '2026-03-14' + n * interval '1 s', n FROM {numbers}")


def read_databases():
    redis = [row for port in REDIS_PORTS.values() for row in ask_redis(port, "EVAL", REDIS_ROWS, "0")]
    return sorted(call(*PSQL, "-c", "SELECT * FROM written").splitlines() + redis + read_rows())


def record_databases(it):
    start_postgres(it)
    os.environ["EDGEFLOW_SECRET_POSTGRES"] = "postgresql://127.0.0.1:21760/postgres"
    for name, port in REDIS_PORTS.items():
        it.start(name, ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], port)
        os.environ["EDGEFLOW_SECRET_" + name.upper().replace("-", "_")] = f"redis://127.0.0.1:{port}"
    write_database_input(1, 100)
    it.start_both_modes("databases.sql", lambda _: "-p 2")
    settle(read=read_databases)

    if it.is_reference:
        write_database_input(101, 200)
        settle(read=read_databases)
        write_database_input(201, 300)
        it.save("databases", settle(read=read_databases))
    else:
        # The exactly-once sinks `pending` and `held` cannot write the rows of the last checkpoint.
        commands = list(list_redis_commands(REDIS_PORTS["slow-redis"]))
        it.processes["slow-redis"].send_signal(signal.SIGSTOP)
        it.start("lock", PSQL, stdin=subprocess.PIPE, text=True)
        print("BEGIN; LOCK serve_pending, run_pending IN SHARE MODE;", file=it.processes["lock"].stdin, flush=True)
        write_database_input(101, 200)
        time.sleep(10)
        take_checkpoints()
        time.sleep(5)
        it.kill(*MODES, "lock")

        write_database_input(201, 300)
        dump = call("pg_dump", "--no-owner", "--rows-per-insert=1000", PSQL[-1]).splitlines()
        write_file("postgres.sql", (line for line in dump if line and not line.startswith(("--", "\\"))))
        write_file("redis.ndjson", map(json.dumps, commands + list(list_redis_commands(REDIS_PORTS["redis"]))))
        write_file("redis-rows.lua", [REDIS_ROWS])
        it.save("databases")
    it.processes["postgres"].send_signal(signal.SIGQUIT)
    it.processes.pop("postgres").wait()


def start_kafka(it):
    settings = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": "1@127.0.0.1:21781",
        "listeners": "PLAINTEXT://127.0.0.1:21780,CONTROLLER://127.0.0.1:21781",
        "controller.listener.names": "CONTROLLER",
        "log.dirs": it.scratch / "kafka",
        "offsets.topic.replication.factor": 1,
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
        "transaction.state.log.num.partitions": 1,
    }
    file = it.scratch / "server.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    jars = os.environ.get("KAFKA_JARS") or max((REPOSITORY / "target/test-servers").glob("kafka-*"))
    java = ["java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*"]
    call(*java, "kafka.tools.StorageTool", "format", "-t", "RWRnZUZsb3dUZXN0cy4wMQ", "-c", file)
    it.start("kafka", [*java, "kafka.Kafka", file], 21780)
    time.sleep(10)


def record_kafka(it):
    import kafka

    def read_topic():
        options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "consumer_timeout_ms": 5000}
        with kafka.KafkaConsumer("stored-11afbfd2", bootstrap_servers="127.0.0.1:21780", **options) as consumer:
            return [record.value.decode() for record in consumer]

    start_kafka(it)
    admin = kafka.KafkaAdminClient(bootstrap_servers="127.0.0.1:21780")
    admin.create_topics({"stored-11afbfd2": {"num_partitions": 1, "replication_factor": 1}})
    it.copy("kafka.sql")
    write_numbers("in", 1, 50)
    it.start("run", "efctl run kafka.sql -D broker=127.0.0.1:21780 --state-dir state --listen 127.0.0.1:21702", 21702)
    write_file("topic.ndjson", settle([21702], read_topic))

    (group,) = (group["group_id"] for group in admin.list_groups())
    (marker,) = admin.list_group_offsets(group)[group].values()
    write_file("marker.json", [json.dumps({"group": group, "offset": marker.offset, "metadata": marker.metadata})])
    admin.close()

    it.crash("kafka")
    for first, last in [(51, 200), (201, 220)]:
        write_numbers("in", first, last)
        time.sleep(5)
        take_checkpoints([21702])
        it.restart("run")
    it.crash("run")

    write_numbers("in", 221, 250)
    it.save("kafka", settle([21702], read_topic) if it.is_reference else None)
