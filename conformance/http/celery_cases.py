# SPDX-License-Identifier: Apache-2.0
"""Celery over SQS, with a real worker. The worker signs and sends its polls itself, past botocore's client."""

import os
import pathlib
import subprocess
import tempfile
import urllib.parse

from broker import Served
from case import equal, until
from shared import SECRET, USER

TASK_COUNT = 22


def worker(fixture):
    """A worker runs plain, delayed and retried tasks once, and empties its queue"""
    url = f"sqs://{USER}:{urllib.parse.quote(SECRET, safe='')}@{fixture.broker.address}"
    place = {"cwd": os.path.dirname(os.path.abspath(__file__)), "env": {**os.environ, "CELERY_BROKER_URL": url}}
    sqs = fixture.sqs()

    def is_empty():
        queue = sqs.get_queue_url(QueueName="celery")["QueueUrl"]
        counts = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        return set(sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=counts)["Attributes"].values()) == {"0"}

    with tempfile.TemporaryDirectory(dir=os.path.abspath(Served.scratch)) as folder:
        done, log = pathlib.Path(folder), pathlib.Path(Served.scratch, f"celery-{fixture.name}.log")
        with log.open("wb") as output:
            command = [fixture.path, "-m", "celery", "--app", "celery_app", "worker", "--concurrency", "2"]
            process = subprocess.Popen(command, stdout=output, stderr=output, **place)
        try:
            subprocess.run([fixture.path, "-c", f"import celery_app; celery_app.send({folder!r})"], check=True, **place)
            until(lambda: len(os.listdir(done)) == TASK_COUNT and is_empty(), 180, log.read_text)
        finally:
            process.terminate()
            process.wait(60)
        equal([path.read_text() for path in done.iterdir()], ["x"] * TASK_COUNT, "the runs of each task")


def cases(shared):
    yield from shared.cases("Celery", "5.7.0", [worker], "applications", settings={})
    yield from shared.cases("Celery with Query", "5.3.4", [worker], "query-protocol", settings={})
