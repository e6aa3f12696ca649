# SPDX-License-Identifier: Apache-2.0
"""Turns every Polylog broker of a run into three nodes over MinIO, if $CONFORMANCE_MINIO names that program.

The cases keep their assertions and their expected failures, so a clean run equals the result of one node.
"""

import atexit
import concurrent.futures
import functools
import os
import shutil
import socket
import subprocess
import threading

from case import Skip, equal, until
from node_process import DIRECT, READY_S_MAX, Node

MINIO = os.environ.get("CONFORMANCE_MINIO")
IS_ON = bool(MINIO)
ZONES = ["a", "b", "c"]
BUCKET, KEY, SECRET = "conformance", "conformance", "conformance-secret"
# A busy machine must not look like a dead node.
SETTINGS = {"cluster.balance_delay_ms": "0", "cluster.dead_after_ms": "20s", "rocketmq.stop_delay_ms": "0"}
STORE_LOCK = threading.Lock()


def needs_one_node(reason):
    if IS_ON:
        raise Skip(f"{reason}, so {Skip.BY_DESIGN}")


@functools.cache
def store(scratch, program=MINIO):
    """Starts the run's only MinIO, and returns its endpoint."""
    folder = os.path.join(scratch, f"store-{os.getpid()}")
    os.makedirs(os.path.join(folder, BUCKET), exist_ok=True)
    # No outgoing connection uses this address, so the port stays free until MinIO binds it.
    with socket.create_server(("127.0.0.9", 0)) as server:
        address = "{}:{}".format(*server.getsockname())
    switches = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    with open(f"{folder}.log", "wb") as log:
        command = [program, "server", folder, "--address", address, "--quiet"]
        process = subprocess.Popen(command, stdout=log, stderr=log, env={"HOME": scratch, "MINIO_SCANNER_SPEED": "slowest", **switches})
    atexit.register(lambda: (process.kill(), process.wait(), shutil.rmtree(folder, ignore_errors=True)))

    def is_ready():
        try:
            with DIRECT.open(f"http://{address}/minio/health/cluster", timeout=READY_S_MAX):
                return True
        except OSError:
            return False

    until(is_ready, READY_S_MAX, f"MinIO is ready; its log is {folder}.log")
    return f"http://{address}"


def nodes(command, data_dir, log_path):
    """Three nodes on a prefix of their own. Each node will own one shard."""
    with STORE_LOCK:
        endpoint = store(os.path.dirname(log_path))
    environment = {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "NO_PROXY": "127.0.0.0/8"}
    bucket = ["--storage", "bucket", "--bucket", f"s3://{BUCKET}/{os.path.basename(data_dir)}", "--shards", "3"]
    for number, zone in enumerate(ZONES):
        own = ["--node-id", str(number), "--zone", zone]
        yield Node([*command, *bucket, *own], f"{data_dir}/{zone}", f"{log_path}.{zone}", environment)
        # Only the first node can have a fixed port.
        environment = {**environment, "POLYLOG_AMQP_MANAGEMENT_BIND": "off"}


def owners(node):
    """The id of each shard's serving node, or -1."""
    return [shard["node"] if shard["state"] == "serving" else -1 for shard in node.operate("GET", "shards")["shards"]]


def await_balance(all_nodes):
    def is_balanced():
        first = owners(all_nodes[0])
        return sorted(first) == [0, 1, 2] and all(owners(node) == first for node in all_nodes[1:])

    until(is_balanced, READY_S_MAX, lambda: f"each node serves one shard: {[owners(node) for node in all_nodes]}")


def restart(broker, node):
    node.process.terminate()
    equal(node.process.wait(2 * READY_S_MAX), 0, "the exit code of a stopped node")
    node.launch(broker.settings)
    node.await_ready()
    await_balance(broker.nodes)


def rolling_restart(broker, step):
    """Restarts each node in turn. Meanwhile calls `step` about every 20 ms, until the last node is back."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        step()
        rolling = pool.submit(lambda: [restart(broker, node) for node in broker.nodes])
        while concurrent.futures.wait([rolling], 0.02).not_done:
            step()
        rolling.result()
        step()
