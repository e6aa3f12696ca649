# SPDX-License-Identifier: Apache-2.0
"""A client-neutral record type, and record generators."""

import random
from dataclasses import dataclass, field
from typing import Optional


@dataclass(frozen=True)
class Record:
    key: Optional[bytes] = None
    value: Optional[bytes] = None
    # Names may repeat, and values may be null.
    headers: tuple = field(default_factory=tuple)
    # When sending, None selects the client's clock.
    timestamp_ms: Optional[int] = None
    # Set on consumed records.
    offset: Optional[int] = None
    # Set on records consumed by a group member.
    topic: Optional[str] = None
    partition: Optional[int] = None

    def content(self):
        """The fields that must round-trip."""
        return (self.key, self.value, self.headers)


def contents(records):
    return [record.content() for record in records]


def numbered(count, start=0, padding=0):
    """Compressible records that contain their own number."""
    return [
        Record(key=b"key-%d" % number, value=b"value-%d" % number + b"." * padding)
        for number in range(start, start + count)
    ]


def noise(byte_count, seed=1):
    """Incompressible bytes."""
    return random.Random(seed).randbytes(byte_count)
