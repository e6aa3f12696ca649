# SPDX-License-Identifier: Apache-2.0
"""Talks to a client's driver program in JSON lines. An answer with "error" raises `Refused`."""

import json
import select
import subprocess
import time

from case import Refused, expect

CALL_S_MAX = 60


class Program:
    """One driver process."""

    def __init__(self, command, name):
        self.name = name
        self.inner = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    def ask(self, do, deadline_s=CALL_S_MAX, **fields):
        try:
            self.inner.stdin.write(json.dumps({"do": do, **fields}).encode() + b"\n")
            self.inner.stdin.flush()
        except BrokenPipeError:
            raise AssertionError(f"{self.name} ended before it was asked to {do}") from None
        end = time.monotonic() + deadline_s
        line = b""
        while not line.endswith(b"\n"):
            left = end - time.monotonic()
            expect(left > 0, f"{self.name} does not answer {do} within {deadline_s} s")
            if select.select([self.inner.stdout], [], [], left)[0]:
                piece = self.inner.stdout.read1(1 << 20)
                expect(piece, f"{self.name} ended while asked to {do}")
                line += piece
        answer = json.loads(line)
        if "error" in answer:
            raise Refused(answer["code"], answer["error"])
        return answer

    def close(self):
        self.inner.stdin.close()
        try:
            self.inner.wait(CALL_S_MAX)
        except subprocess.TimeoutExpired:
            self.kill()
        self.inner.stdout.close()

    def kill(self):
        self.inner.kill()
        self.inner.wait(CALL_S_MAX)
