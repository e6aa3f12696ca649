# SPDX-License-Identifier: Apache-2.0
"""A Celery application without settings. `CELERY_BROKER_URL` names the broker, and each task leaves a file."""

import pathlib

from celery import Celery

app = Celery("celery_app")


@app.task(bind=True)
def note(self, path, failures=0):
    if self.request.retries < failures:
        raise self.retry(countdown=1)
    with pathlib.Path(path).open("a") as file:
        file.write("x")


def send(folder):
    for number in range(20):
        note.delay(f"{folder}/plain-{number}")
    note.apply_async([f"{folder}/delayed"], countdown=2)
    note.delay(f"{folder}/retried", failures=2)
