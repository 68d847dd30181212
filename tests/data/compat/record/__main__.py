"""Records the samples of a release: python3 tests/data/compat/record FOLDER [SAMPLE…].

FOLDER has the SQL files, and gets the archives and the expected rows. The release's efctl, ef-coordinator and ef-worker must
be first on the PATH. It needs root, the servers of `make test-full`, and the Python packages kafka-python and lz4. Kafka's jars
are in KAFKA_JARS, or in target/test-servers. Everything runs in private namespaces, for the samples' fixed ports and paths.
"""

import os
import socket
import sys
from functools import partial
from pathlib import Path

import jobs
import sinks
import sources
from harness import Recording, call

SAMPLES = {
    "run-memory": partial(jobs.record_operators, backend="memory", parallelism=16),
    "run-rocksdb": partial(jobs.record_operators, backend="rocksdb", parallelism=2),
    "parts": jobs.record_parts,
    "videos": jobs.record_videos,
    "cluster": jobs.record_cluster,
    "fleet": jobs.record_fleet,
    "bridge": jobs.record_bridge,
    "mqtt": sources.record_mqtt,
    "intake": sources.record_intake,
    "databases": sinks.record_databases,
    "kafka": sinks.record_kafka,
}


def isolate():
    os.unshare(os.CLONE_NEWNET | os.CLONE_NEWNS | os.CLONE_NEWUTS)
    call("mount", "--make-rslave", "/")
    call("mount", "-t", "tmpfs", "samples", "/srv")
    call("ip", "link", "set", "lo", "up")
    socket.sethostname("localhost")


def main():
    folder = Path(sys.argv[1]).resolve()
    isolate()
    for name in sys.argv[2:] or SAMPLES:
        for is_reference in [True, False]:
            with Recording(folder, is_reference) as recording:
                SAMPLES[name](recording)
        print(f"{name} is recorded", flush=True)


main()
