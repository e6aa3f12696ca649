# SPDX-License-Identifier: Apache-2.0
"""Runs every case against the real broker. `cargo xtask conformance mqtt` installs the clients and calls this file."""

import argparse
import contextlib
import dataclasses
import functools
import itertools
import os
import shutil
import threading

import bridged
import features
import in_cluster
import moving
import programs
from broker import Broker, Served
from brokers import Mosquitto, Polylog
from case import ALONE, Case, Skip, run_all, selected
from client import Client
from paho_client import Paho
from program import Program

LANES_MAX = 3


@dataclasses.dataclass(frozen=True)
class Library:
    name: str
    version: str
    levels: tuple
    # The client's name in suite.json, and the command for its installed path. Paho Python needs neither.
    installed: str = ""
    command: object = None
    lacks: tuple = ()


def java(library):
    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
    return lambda path: ["java", *options, "-cp", f"{path}/classes:{path}/jars/*", "Client", library]


LIBRARIES = [
    Library("Paho Python", "2.2.0", (4, 5), lacks=(features.addresses,)),
    Library("MQTT.js", "5.18.1", (4, 5), "mqtt.js", lambda path: ["node", path]),
    Library("Paho Java", "1.2.5", (4,), "java", java("paho")),
    Library("HiveMQ", "1.4.2", (5,), "java", java("hivemq"), (features.addresses,)),
    Library("Paho Go", "1.5.2", (4,), "paho-go", lambda path: [path]),
    Library(
        "rumqttc", "0.25.1", (4,), "rumqttc", lambda path: [path], (features.tls, features.websocket, features.addresses)
    ),
]


class Run:
    """The shared broker and the driver processes. The cases of one library run in sequence."""

    def __init__(self, kind, paths, absent, is_quick):
        self.kind = kind
        self.is_quick = is_quick
        self.paths = {"": "", **paths}
        self.absent = absent
        self.drivers = {}
        self.numbers = itertools.count()
        self.lock = threading.Lock()
        self.shared = None

    def path(self, installed):
        if installed in self.absent:
            raise Skip(self.absent[installed])
        return self.paths[installed]

    @contextlib.contextmanager
    def fixture(self, has_own_broker=False):
        """Yields a connected Paho client and an unused name."""
        with self.lock:
            self.shared = self.shared or self.kind().demoted()
        name = f"case{next(self.numbers)}"
        with self.kind().demoted() if has_own_broker else contextlib.nullcontext(self.shared) as broker:
            other = Client(Paho(), 5, broker, f"{name}other")
            try:
                other.connect()
                yield other, name
            finally:
                other.disconnect()

    def feature(self, library, level, feature):
        path = self.path(library.installed)
        driver = self.drivers.pop(library, None) or (Program(library.command(path), library.name) if path else Paho())
        try:
            with self.fixture(feature is features.kill) as (other, name):
                feature(Client(driver, level, other.broker, name), other, name)
                driver.ask("disconnect")
        except Exception:
            driver.kill()
            raise
        self.drivers[library] = driver

    def program(self, installed, case):
        path = self.path(installed)
        with self.fixture() as (other, name):
            case(path, other, name)

    def cases(self):
        """Leaves out the clients that are neither installed nor reported missing."""
        known = self.paths | self.absent
        for library in (library for library in LIBRARIES if library.installed in known):
            for level, feature in itertools.product(library.levels, features.ALL):
                if feature not in library.lacks and (level == 5 or feature not in features.ONLY_MQTT_5):
                    protocol = "5" if level == 5 else "3.1.1"
                    name, version = f"mqtt/{library.name}/{protocol}/{feature.__name__}", f"{library.version} ({protocol})"
                    run = functools.partial(self.feature, library, level, feature)
                    yield Case(name, library.name, version, feature.__doc__, run)
        for installed, title, cases in programs.ALL:
            for case in cases if installed in known else []:
                run = functools.partial(self.program, installed, case)
                yield Case(f"mqtt/programs/{case.__name__}", title, "", case.__doc__, run)
        for name, run in bridged.cases(self.is_quick) if self.kind is Polylog else []:
            yield Case(name, "", "", "", run, "bridge")
        for name, run in moving.cases() if self.kind is Polylog and not self.is_quick else []:
            yield Case(name, "", "", "", run, name)
        for case in in_cluster.ALL:
            name = f"mqtt/cluster/{case.__name__}"
            yield Case(name, "Paho Python", "", "", functools.partial(self.alone, case), ALONE)

    def alone(self, case):
        with self.kind().demoted() as broker:
            case(broker)

    def close(self):
        for driver in self.drivers.values():
            driver.kill()
        if self.shared:
            self.shared.stop()


def main():
    arguments = argparse.ArgumentParser()
    arguments.add_argument("--polylog", required=True, help="the broker's program")
    arguments.add_argument("--results", required=True, help="file to write, with one JSON object for each case")
    arguments.add_argument("--scratch", required=True, help="folder for data directories and logs")
    arguments.add_argument("--with", dest="paths", action="append", default=[], help="client=program")
    arguments.add_argument("--without", dest="absent", action="append", default=[], help="client=reason")
    arguments.add_argument("--only", default="", help="parts of the names of the cases to run, separated by commas")
    arguments.add_argument("--quick", action="store_true", help="leave out the bridges to Mosquitto")
    arguments.add_argument("--peer", action="store_true", help="run against Mosquitto")
    arguments.add_argument("--list", action="store_true")
    given = arguments.parse_args()
    Broker.program, Served.scratch = os.path.abspath(given.polylog), os.path.abspath(given.scratch)
    shutil.rmtree(Served.scratch, ignore_errors=True)
    os.makedirs(Served.scratch)
    paths, absent = (dict(pair.split("=", 1) for pair in pairs) for pairs in (given.paths, given.absent))
    with contextlib.closing(Run(Mosquitto if given.peer else Polylog, paths, absent, given.quick)) as run:
        cases = selected(run.cases(), given.only)
        if given.list:
            print("\n".join(case.name for case in cases))
        else:
            run_all(cases, given.results, LANES_MAX)


if __name__ == "__main__":
    main()
