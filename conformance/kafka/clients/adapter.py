# SPDX-License-Identifier: Apache-2.0
"""The common interface of all clients under test, with one adapter file per client.

An adapter only translates: it adds no retries, no checks and no defaults that change the client's requests.
"""

from abc import ABC, abstractmethod


# Long by default. Cases that wait for session expiry shorten it.
SESSION_MS = 30_000
# Short, so that a member notices a rebalance quickly.
HEARTBEAT_MS = 500
# Some clients commit the records of a poll only after the next poll.
DEFAULT_POLLS = 2
# The features that need a `Writer`.
TRANSACTIONS = ("transaction_ends", "transaction_fencing", "transaction_timeout", "transaction_offsets", "transaction_restart")


class Client(ABC):
    """One client library at one broker address."""

    name = ""
    # Features that the library lacks: feature name -> reason. The page shows "cannot" instead of a skip.
    cannot = {}
    # Protocol distinctions that a library's API may be unable to express.
    says_null_headers = True
    says_empty_apart_from_null = True
    says_neither_key_nor_value = True
    # The admin client can only replace all of a topic's configs; omitted configs revert to their defaults.
    alters_all = False
    # Members support only auto-commit, which runs periodically and on leaving.
    commits_itself = False
    # A `Writer` sends an offset when the offset is staged, and not only with the commit.
    stages_at_once = True

    def __init__(self, address):
        self.address = address

    @classmethod
    @abstractmethod
    def version(cls):
        """The library's version."""

    @abstractmethod
    def producer(self, *, compression="none", idempotent=False, acks=-1, linger_ms=5, record_bytes_max=1_000_000):
        """A `Producer`."""

    def writer(self, name, timeout_ms=None):
        """An initialised `Writer` with the transactional id `name`, and otherwise the library's default settings."""
        raise NotImplementedError

    def with_defaults(self, addresses, topic, group):
        """Produces and consumes in a group with the library's default settings, and then closes both.

        A default consumer may start at the end, so the producer sends until `DEFAULT_POLLS` polls have brought records.
        """
        raise NotImplementedError

    @abstractmethod
    def reader(self, topic, partition, start, *, wait_ms=500, isolation="read_uncommitted"):
        """A `Reader`. `start` is ("earliest",), ("latest",), ("offset", n) or ("time", ms), fixed when this returns."""

    @abstractmethod
    def offsets(self, topic, partition):
        """(earliest, latest) as the broker lists them."""

    @abstractmethod
    def offset_at(self, topic, partition, timestamp_ms):
        """The first offset at or after a time; None when there is none."""

    def max_timestamp_offset(self, topic, partition):
        """The offset of the record with the largest time."""
        raise NotImplementedError

    def create_topic(self, topic, partitions=1, settings=None):
        raise NotImplementedError

    def delete_topic(self, topic):
        raise NotImplementedError

    @abstractmethod
    def topics(self):
        """Names of all topics."""

    def describe_configs(self, kind, name):
        """{key: (value, source)} for a "topic" or "broker". The source is the protocol's number, or None if
        unavailable.
        """
        raise NotImplementedError

    def alter_configs(self, kind, name, settings):
        """Sets some keys and keeps the rest. None resets a key to its default."""
        raise NotImplementedError

    def create_partitions(self, topic, count):
        raise NotImplementedError

    def delete_records(self, topic, partition, before):
        """Deletes records and returns the new start offset."""
        raise NotImplementedError

    def groups(self):
        """Names of all groups."""
        raise NotImplementedError

    def describe_group(self, group):
        """(state in lower case, how many members)."""
        raise NotImplementedError

    def delete_group(self, group):
        raise NotImplementedError

    def group_offsets(self, group):
        """A group's committed offsets as {(topic, partition): offset}."""
        raise NotImplementedError

    def set_group_offset(self, group, topic, partition, offset):
        """Sets an empty group's offset through the admin client."""
        raise NotImplementedError

    def describe_cluster(self):
        """(cluster id, id of the controller, [(id, host, port)])."""
        raise NotImplementedError

    def member(self, group, topics, *, assignor=None, instance=None, session_ms=SESSION_MS):
        """A `Member` that joins at once. `assignor`: the protocol's name, or the client's default."""
        raise NotImplementedError

    def close(self):
        """Releases the client's resources."""

    def read(self, topic, partition, start, count, deadline_s=20, **settings):
        """`count` records, or fewer at the deadline."""
        reader = self.reader(topic, partition, start, **settings)
        try:
            return reader.take(count, deadline_s)
        finally:
            reader.close()

    def write(self, topic, partition, records, deadline_s=60, **settings):
        """Sends and waits. Returns the offsets in order (None if the client hides them), or raises the first error."""
        producer = self.producer(**settings)
        try:
            for record in records:
                producer.send(topic, partition, record)
            outcomes = producer.finish(deadline_s)
        finally:
            producer.close()
        for outcome in outcomes:
            if isinstance(outcome, Exception):
                raise outcome
        return outcomes


class Producer(ABC):
    @abstractmethod
    def send(self, topic, partition, record):
        """Hands a record to the client; does not wait for its outcome."""

    @abstractmethod
    def finish(self, deadline_s):
        """Waits for and removes all pending outcomes, in sending order: an offset, None (unknown) or `Refused`."""

    def close(self):
        """Releases the producer's resources."""


class Writer(ABC):
    """A transactional producer. Each call waits for the broker, and raises `Refused`."""

    @abstractmethod
    def begin(self):
        """Opens a transaction."""

    @abstractmethod
    def write(self, topic, partition, value):
        """Writes one record."""

    @abstractmethod
    def stage(self, group, topic, partition, offset):
        """Adds an offset of a group without members to the transaction."""

    @abstractmethod
    def end(self, commits):
        """Commits or aborts."""

    def close(self):
        """Releases the producer's resources."""


class Reader(ABC):
    @abstractmethod
    def take(self, count, deadline_s):
        """The next `count` records, or fewer at the deadline. Raises `Refused`."""

    def close(self):
        """Releases the reader's resources."""


class Member(ABC):
    """A group member in its own process. Without a committed offset, the member starts at the earliest record.

    The member polls continuously and commits only through `commit` (but see `commits_itself`).
    """

    @abstractmethod
    def take(self, count, deadline_s):
        """Up to `count` records received since the last call. Waits until the deadline for the first record."""

    @abstractmethod
    def assigned(self):
        """The member's current assignment as {(topic, partition)}."""

    def changes(self):
        """The number of assignments received so far."""
        raise NotImplementedError

    def failure(self):
        """The last background error, if known."""
        return None

    @abstractmethod
    def commit(self, offsets):
        """{(topic, partition): offset of the next record to read}; waits, and raises `Refused`."""

    def seek(self, topic, partition, offset):
        raise NotImplementedError

    def pause(self, topic, partition):
        raise NotImplementedError

    def resume(self, topic, partition):
        raise NotImplementedError

    @abstractmethod
    def leave(self):
        """Leaves the group and exits. An auto-committing member returns its remaining records."""

    @abstractmethod
    def kill(self):
        """Exits without leaving. An auto-committing member returns its remaining records."""
