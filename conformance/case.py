# SPDX-License-Identifier: Apache-2.0
"""Test cases and their results.

Owns: the list of cases, skips, assertions, polling with a deadline, the results file.
Must not know: any client, any broker.

A case is a named function that passes by returning. The results file has one JSON object per line: {"case", "client",
"version", "feature", "outcome": passed | failed | skipped, "reason", "took_ms", "note"}. The note is the case's return
value, which the page shows next to the outcome.
"""

import concurrent.futures
import json
import select
import threading
import time
import traceback


class Skip(Exception):
    """The case cannot be run here, because of `reason`."""

    # Ends the reason of a skip by design. The nightly record leaves such skips out, because another step has the case.
    BY_DESIGN = "only the whole suite against one node runs it"


class Retried:
    """The return value of a case that runs a client's own tests, and retries those that fail.

    `retried` maps each retried test to the outputs of its failures. Their number and the first output become the case's
    reason, which the run reports like the retry of a whole case. An occasional hang of the broker would otherwise pass
    unseen.
    """

    def __init__(self, note, retried):
        self.note = note
        self.reason = "\n".join(f"{test} at try {len(outputs) + 1}; the first: {outputs[0]}" for test, outputs in retried.items())


class Refused(Exception):
    """The broker returned the protocol error `code`."""

    def __init__(self, code, text=""):
        super().__init__(f"error {code} {text}".rstrip())
        self.code = code


def expect(condition, what):
    """Like `assert`, but never optimised away and always with a message."""
    if not condition:
        raise AssertionError(what() if callable(what) else what)


def equal(seen, wanted, what):
    expect(seen == wanted, lambda: f"{what}: {shown(seen)}, and not {shown(wanted)}")


def refused_with(code, call, what):
    """`call` must be refused with exactly this error."""
    try:
        answer = call()
    except Refused as refused:
        equal(refused.code, code, f"{what} is refused with error")
        return
    raise AssertionError(f"{what} is not refused with {code}: {shown(answer)}")


def shown(value):
    text = repr(value)
    return text if len(text) <= 300 else f"{text[:300]}… ({len(text)} characters)"


def until(probe, deadline_s, what):
    """Polls `probe` until it returns a true value, and returns that value.

    Use only for external state that emits no event, such as a file's size or a process's memory.
    """
    end = time.monotonic() + deadline_s
    while True:
        answer = probe()
        if answer:
            return answer
        expect(time.monotonic() < end, lambda: f"not within {deadline_s} s: {what() if callable(what) else what}")
        select.select([], [], [], 0.02)


# Nothing listens here, so a client with this address first in its list must try the next address.
DEAD_ADDRESS = "127.0.0.1:1"


def selected(cases, only):
    """The cases whose names contain one of the comma-separated parts of `only`."""
    return [case for case in cases if any(part in case.name for part in (only or "").split(","))]


# Cases in this lane run alone, because they measure memory, open very many sockets, or must get their ports back.
ALONE = "alone"


class Case:
    """Cases in one `lane` run in sequence; lanes run in parallel. With `peer`, the case also runs against Apache Kafka.
    """

    def __init__(self, name, client, version, feature, run, lane="", peer=True, retries=True):
        self.name = name
        self.client = client
        self.version = version
        self.feature = feature
        self.run = run
        self.lane = lane or client
        self.peer = peer
        self.retries = retries

    def outcome(self):
        """Runs the case and returns its line for the results file.

        A failed case with a third-party client is retried once, and the result says so. Some clients lose events on a
        busy machine, such as kafka-python's assignments. Raw-wire cases get no retry.
        """
        result = self.once()
        if result["outcome"] == "failed" and self.client and self.retries:
            again = self.once()
            if again["outcome"] == "passed":
                return {**again, "reason": f"at the second try; the first: {result['reason']}"}
        return result

    def once(self):
        began = time.monotonic()
        reason, note = "", None
        try:
            note = self.run()
            if isinstance(note, Retried):
                reason = note.reason
                note = note.note
            outcome = "passed"
        except Skip as skip:
            outcome, reason = "skipped", str(skip)
        except Exception:  # noqa: BLE001  Whatever goes wrong in a case is that case's outcome.
            outcome, reason = "failed", traceback.format_exc()
        return {
            "case": self.name,
            "client": self.client,
            "version": self.version() if callable(self.version) else self.version,
            "feature": self.feature,
            "outcome": outcome,
            "reason": reason,
            "took_ms": round((time.monotonic() - began) * 1000),
            "note": note if isinstance(note, dict) else None,
        }


def run_all(cases, results_path, lanes_max):
    """Runs `lanes_max` lanes at a time, then the ALONE lane. Results keep the order of the cases."""
    results = {}
    lock = threading.Lock()

    def run_lane(lane):
        for case in lane:
            result = case.outcome()
            with lock:
                results[case] = result
                with open(results_path, "w", encoding="utf-8") as file:
                    file.writelines(json.dumps(results[each]) + "\n" for each in cases if each in results)
                last = result["reason"].strip().splitlines()[-1:]
                because = "".join(", because " + line for line in last)
                count = f"{len(results):3}/{len(cases)}"
                print(f"{count} {result['outcome']:8} {result['took_ms']:6} ms  {case.name}{because}", flush=True)

    lanes = {}
    for case in cases:
        lanes.setdefault(case.lane, []).append(case)
    alone = lanes.pop(ALONE, [])
    with open(results_path, "w", encoding="utf-8"), concurrent.futures.ThreadPoolExecutor(lanes_max) as pool:
        for done in [pool.submit(run_lane, lane) for lane in lanes.values()]:
            done.result()
    run_lane(alone)
