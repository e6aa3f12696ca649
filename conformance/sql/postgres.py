# SPDX-License-Identifier: Apache-2.0
"""A throw-away PostgreSQL server, in UTC and with the collation C. Its user `postgres` needs no password."""

import glob
import os
import shutil
import signal
import subprocess
import tempfile

import psycopg

from case import Skip, expect, until
from ports import free_port
from served import WAIT_S


def program(name):
    """Debian keeps the server's programs off the path, in one folder for each version."""
    found = shutil.which(name) or max(glob.glob(f"/usr/lib/postgresql/*/bin/{name}"), default=None)
    if not found:
        raise Skip("PostgreSQL's server is missing: install the package postgresql")
    return found


class Postgres:
    """Use as `with Postgres({"wal_level": "logical"}) as server`."""

    def __init__(self, settings=None):
        create = [program("initdb"), "--username=postgres", "--auth=trust", "--no-sync", "--encoding=UTF8"]
        # PostgreSQL refuses to run as root, and another user may not reach the suite's scratch folder.
        self.folder = tempfile.mkdtemp(prefix="polylog-postgres-")
        options = {"cwd": self.folder, "env": {**os.environ, "PGDATA": "data"}}
        if os.geteuid() == 0:
            shutil.chown(self.folder, "nobody")
            options["user"] = "nobody"
        subprocess.run([*create, "--locale=C", "--lc-ctype=C.UTF-8"], check=True, stdout=subprocess.DEVNULL, **options)
        self.host = "127.0.0.1"
        self.port = free_port()
        usual = {"listen_addresses": self.host, "port": self.port, "unix_socket_directories": "", "fsync": "off", "timezone": "UTC"}
        flags = [f"--{name}={value}" for name, value in {**usual, **(settings or {})}.items()]
        with open(os.path.join(self.folder, "log"), "wb") as log:
            self.process = subprocess.Popen([program("postgres"), *flags], stdout=log, stderr=log, **options)
        try:
            until(self.is_ready, WAIT_S, "PostgreSQL accepts a connection")
        except BaseException:
            self.stop()
            raise

    def connect(self, **options):
        return psycopg.connect(host=self.host, port=self.port, user="postgres", **{"autocommit": True, **options})

    def is_ready(self):
        expect(self.process.poll() is None, lambda: f"PostgreSQL ended: {self.log()}")
        try:
            self.connect().close()
            return True
        except psycopg.OperationalError:
            return False

    def log(self):
        with open(os.path.join(self.folder, "log"), encoding="utf-8", errors="replace") as file:
            return file.read()

    def stop(self):
        # The immediate shutdown waits for no client and no replica.
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait(WAIT_S)
        shutil.rmtree(self.folder)

    def __enter__(self):
        return self

    def __exit__(self, kind, value, trace):
        self.stop()
