# SPDX-License-Identifier: Apache-2.0
"""The broker that the cases share, and the `Fixture` that each case gets.

Must not know: any case.
"""

import contextlib
import functools
import itertools

from broker import Broker
from case import Case, Skip

REGION = "us-east-1"
# An ordinary user without tags, and the secret of that user's access key.
USER, SECRET = "shop", "wJalr/secret+of/the+shop"


class Polylog(Broker):
    """Has the user `USER`, who may use every name. Webhooks may call loopback only if `settings` say so."""

    protocol = "web"

    def __init__(self, settings=None, arguments=()):
        super().__init__(settings, arguments=arguments)
        self.add_user(USER)

    def add_user(self, name, configure=".*", write=".*", read=".*"):
        """`SECRET` is the user's access key, which also serves as a password."""
        self.operate("PUT", f"users/{name}", {})
        self.operate("PUT", f"users/{name}/keys/key", {"secret": SECRET})
        self.operate("PUT", f"permissions/{name}", {"configure": configure, "write": write, "read": read})

    @property
    def url(self):
        return f"http://{self.address}"


class Fixture:
    """A broker, a `name` that no other case uses, and the `path` of the case's installed client."""

    def __init__(self, broker, name, path):
        self.broker, self.name, self.path = broker, name, path
        self.url = broker.url

    def sqs(self, user=USER, secret=SECRET, **more):
        return self.aws("sqs", user, secret, **more)

    def aws(self, service, user=USER, secret=SECRET, **more):
        """Returns boto3's client with default settings."""
        keys = {"aws_access_key_id": user, "aws_secret_access_key": secret}
        return aws_session().client(service, **{"endpoint_url": self.url, "region_name": REGION, **keys, **more})


@functools.cache
def aws_session():
    """One session reads AWS's model once."""
    import boto3

    return boto3.Session()


class Shared:
    def __init__(self, given):
        self.is_quick = given.quick
        self.paths, self.absent = (dict(it.split("=", 1) for it in pairs) for pairs in (given.paths, given.absent))
        self.numbers = itertools.count()
        self.broker = None

    def cases(self, client, version, functions, installed=None, settings=None, is_long=False):
        """Makes a case of each function, which takes a `Fixture`. The docstring's first line is the row on the page.

        `installed` names a client of suite.json. With `settings`, each case gets a broker of its own, and may kill that
        broker. Only the full run has the cases with `is_long`.
        """
        if (is_long and self.is_quick) or (installed and installed not in self.paths | self.absent):
            return []
        run = functools.partial(self.run, installed=installed, settings=settings)
        case = functools.partial(Case, lane="all", retries=False)
        return [
            case(f"http/{client}/{it.__name__}", client, version, title(it), functools.partial(run, it))
            for it in functions
        ]

    def run(self, function, installed, settings):
        if installed in self.absent:
            raise Skip(self.absent[installed])
        if settings is None and not (self.broker and self.broker.alive()):
            self.broker = Polylog()
        with contextlib.nullcontext(self.broker) if settings is None else Polylog(settings) as broker:
            return function(Fixture(broker, f"case{next(self.numbers)}", self.paths.get(installed)))

    def close(self):
        if self.broker:
            self.broker.stop()


def title(function):
    return function.__doc__.strip().splitlines()[0].rstrip(".")
