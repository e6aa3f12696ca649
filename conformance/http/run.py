# SPDX-License-Identifier: Apache-2.0
"""The conformance suite of the HTTP head: the plain API, CloudEvents, SQS, SNS, EventBridge and webhooks.

Each file `*_cases.py` beside this file has a function `cases(shared)`, which calls `Shared.cases`.
"""

import contextlib
import importlib
import os
import pathlib
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(1, str(HERE.parent))

from case import selected
from runner import read_arguments, run_or_list
from shared import Shared


def forget_the_users_settings():
    """Every client runs with its defaults, and dials the broker directly."""
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)


if __name__ == "__main__":
    given = read_arguments(__doc__)
    forget_the_users_settings()
    modules = [importlib.import_module(path.stem) for path in sorted(HERE.glob("*_cases.py"))]
    with contextlib.closing(Shared(given)) as shared:
        run_or_list(selected([case for module in modules for case in module.cases(shared)], given.only), given)
