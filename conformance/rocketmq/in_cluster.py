# SPDX-License-Identifier: Apache-2.0
"""The cases that need three nodes. The clients know all nodes, and keep their default intervals and retries.

Only the timeouts of requests are longer, for a busy machine.
"""

import concurrent.futures
import functools
import subprocess
import time

import cluster
import grpc_clients
import grpc_features
import remoting_clients
from case import Case, equal, expect, until
from wire import Wire

# Three rounds through four queues under three names.
LATER_SENDS = 36


def remoting(shared):
    """Takes up to two minutes, because a stopping node waits until its clients have read new routes."""
    command = remoting_clients.java(shared.program("java-5"), "Trial", "Cases5")
    with shared.kind({"rocketmq.stop_delay_ms": "35s"}) as broker:
        with Wire(broker.address) as wire:
            wire.create_topic("rolling", 4)
        command += [";".join(broker.addresses), "", "rolling"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
            expect("SENDING\n" in program.stdout, "the program ended before its first message arrived")
            for node in broker.nodes:
                cluster.restart(broker, node)
            printed, _ = program.communicate(timeout=remoting_clients.RUN_S_MAX)
        expect("CASE rolling passed" in printed, printed)


def death(shared, client, main):
    """Kills the owner of the vhost. No send that begins after the take-over fails, though the client's route is old."""
    command = remoting_clients.java(shared.program(client), "Trial", main)
    with shared.kind() as broker:
        with Wire(broker.address) as wire:
            wire.create_topic("outcomes", 4)
        command += [";".join(broker.addresses), "", "outcomes"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
            expect("SENDING\n" in program.stdout, "the program ended before its first send")
            dead = cluster.owners(broker.nodes[0])[0]
            broker.nodes[dead].process.kill()
            killed_ms = round(time.time() * 1000)
            survivors = [node for number, node in enumerate(broker.nodes) if number != dead]
            until(lambda: not any({dead, -1} & set(cluster.owners(node)) for node in survivors), 120, "the take-over")
            # The new owner answers only after the old owner's lease has ended.
            with Wire(broker.addresses[dead - 1]) as wire:
                wire.create_topic("successor")
            served_ms, failed_ms, later = round(time.time() * 1000), [killed_ms], []
            for line in program.stdout:
                if line.startswith(("SENT ", "FAILED ")):
                    outcome, began_ms, ended_ms, *_ = line.split()
                    failed_ms += [int(ended_ms)] if outcome == "FAILED" else []
                    later += [line] if int(began_ms) > served_ms else []
                if len(later) == LATER_SENDS:
                    break
            program.communicate(timeout=remoting_clients.RUN_S_MAX)
        equal([line.split()[0] for line in later], ["SENT"] * LATER_SENDS, f"the sends after the take-over: {later}")
        return {
            "take_over_ms": served_ms - killed_ms,
            "failed_sends": len(failed_ms) - 1,
            "last_failure_ms": max(failed_ms) - killed_ms,
        }


def grpc(shared):
    """No send, receive or acknowledgement fails. A poll is open nearly all the time."""
    command = grpc_clients.java(shared.program("grpc-java"))
    with shared.kind() as broker, grpc_clients.Driver("rolling", command) as driver:
        trial = grpc_clients.Trial(broker, driver, grpc_features.fields)
        consumer, producer = (trial.open(kind) for kind in ("simple", "producer"))
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            polls = [pool.submit(consumer.take, 1)]

            def exchange(is_last=False):
                sent = producer.ask("send", body="next")["message_id"]
                equal([message["message_id"] for message in polls.pop().result()], [sent], "the received messages")
                if not is_last:
                    polls.append(pool.submit(consumer.take, 1))

            cluster.rolling_restart(broker, exchange)
            exchange(is_last=True)


def cases(shared):
    runs = {"java-5": remoting, "grpc-java": grpc} if cluster.IS_ON else {}
    deaths = [
        Case(f"rocketmq/cluster/death of a node/{name}", name, "", "", functools.partial(death, shared, name, main))
        for name, main in {"java-5": "Cases5", "java-4": "Cases49"}.items()
        if cluster.IS_ON and shared.includes(name)
    ]
    return deaths + [
        Case(f"rocketmq/cluster/rolling restart/{name}", name, "", "", lambda run=run: run(shared))
        for name, run in runs.items()
    ]
