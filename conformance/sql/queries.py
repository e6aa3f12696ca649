# SPDX-License-Identifier: Apache-2.0
"""Queries over HTTP, and `polylog sql`. In a cluster, each request goes to the next node."""

import base64
import json
import os
import pty
import select
import signal
import subprocess
import urllib.request

from broker import Broker
from case import equal, expect, until
from node_process import DIRECT
from served import ENDLESS, PASSWORD, WAIT_S, case, children, shared


def ask(broker, method, path, body=None):
    login = base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
    headers = {"Content-Type": "application/json", "Authorization": f"Basic {login}"}
    request = urllib.request.Request(f"http://{broker.http_address}/v1/sql/{path}", json.dumps(body).encode(), headers, method=method)
    with DIRECT.open(request, timeout=WAIT_S) as response:
        return json.loads(response.read() or "null")


def pages(broker, statement):
    found = [ask(broker, "POST", "queries", {"statement": statement})]
    while found[-1]["next_page"] is not None:
        found.append(ask(broker, "POST", f"queries/{found[0]['id']}/fetch", {"page": found[-1]["next_page"]}))
    return found


def over_http():
    broker = shared()
    found = pages(broker, "SELECT city, sum(amount) AS total FROM orders GROUP BY city ORDER BY city")
    equal([row for page in found for row in page["rows"]], [["Bern", 20.0], ["Oslo", 24.0], ["Rome", 28.0]], "the rows")
    equal((found[-1]["tag"], found[-1]["progress"]["offsets_read"]), ("SELECT 3", 12), "the last page")
    equal(pages(broker, "SELECT * FROM salaries")[-1]["failure"]["code"], "42501", "the error for a foreign topic")
    found = pages(broker, "SELECT value, repeat('x', 1000) FROM generate_series(1, 1000) ORDER BY value")
    expect(len(found) > 3, "a large result has several pages")
    equal([row[0] for page in found for row in page["rows"]], list(range(1, 1001)), "the rows of all pages")
    running = ask(broker, "POST", "queries", {"statement": ENDLESS, "wait_ms": 0})
    ask(broker, "DELETE", f"queries/{running['id']}")


def command_line():
    broker = shared()
    command = [Broker.program, "sql", "--data-dir", broker.nodes[0].data_dir]

    def run(*arguments):
        ended = subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=WAIT_S)
        return ended.returncode, ended.stdout

    equal(run("--csv", "SELECT id, city FROM orders WHERE id < 2 ORDER BY id"), (0, "id,city\n0,Bern\n1,Oslo\n"), "CSV")
    equal(run("--as", "ann", "SELECT * FROM salaries"), (1, ""), "the rights of another user")

    keyboard, terminal = pty.openpty()
    process = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal)

    def see(text):
        screen = b""
        while text.encode() not in screen:
            expect(select.select([keyboard], [], [], WAIT_S)[0], f"the prompt shows {screen!r}, but not {text!r}")
            screen += os.read(keyboard, 1)

    try:
        see("sql> ")
        for keys, text in [("SELECT count(*) * 100\n", "...> "), ("FROM orders;\n", "1200"), ("\\d\n", "salaries")]:
            os.write(keyboard, keys.encode())
            see(text)
        see("sql> ")
        os.write(keyboard, f"{ENDLESS};\n".encode())
        see("Ctrl-C cancels")
        busy = set(children(broker.worker_id))
        process.send_signal(signal.SIGINT)
        see("cancelled")
        until(lambda: busy - set(children(broker.worker_id)), WAIT_S, "the query's process ends")
        os.write(keyboard, b"\\q\n")
        equal(process.wait(WAIT_S), 0, "the exit code")
    finally:
        process.kill()
        os.close(keyboard)
        os.close(terminal)


def cases(programs, absent):
    yield case("queries", "pages over HTTP", over_http, "urllib", "")
    yield case("queries", "polylog sql and its prompt", command_line, "polylog", "")
