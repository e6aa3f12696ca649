# SPDX-License-Identifier: Apache-2.0
"""The JSON encoding of field values, properties and messages between the cases and the drivers.

Strings, integers, floats, booleans, null and arrays are plain JSON. Other types are single-key objects: {"bytes":
base64}, {"time": seconds}, {"table": {...}}. Integer widths are dropped, because clients read them all as numbers.

A message is {"body": base64, "properties": {...}, "exchange", "key", "mandatory"}. A delivery adds "redelivered", "tag"
and "consumer"; basic.get adds "left", the remaining count. Properties use the specification's names with underscores,
and absent properties are omitted.
"""

import base64
from datetime import datetime, timezone

# The basic properties in the specification's order, without cluster-id, which no client sets.
PROPERTIES = (
    "content_type", "content_encoding", "headers", "delivery_mode", "priority", "correlation_id", "reply_to", "expiration",
    "message_id", "timestamp", "type", "user_id", "app_id",
)


def encoded(value):
    if isinstance(value, (bytes, bytearray)):
        return {"bytes": base64.b64encode(value).decode()}
    if isinstance(value, datetime):
        if value.tzinfo is None:
            value = value.replace(tzinfo=timezone.utc)
        return {"time": int(value.timestamp())}
    if isinstance(value, dict):
        return {"table": {name: encoded(each) for name, each in value.items()}}
    if isinstance(value, (list, tuple)):
        return [encoded(each) for each in value]
    return value


def decoded(value):
    if isinstance(value, list):
        return [decoded(each) for each in value]
    if isinstance(value, dict):
        ((kind, inner),) = value.items()
        if kind == "bytes":
            return base64.b64decode(inner)
        if kind == "time":
            return datetime.fromtimestamp(inner, timezone.utc)
        return table(inner)
    return value


def table(told):
    return {name: decoded(each) for name, each in (told or {}).items()}


def encoded_table(fields):
    return {name: encoded(each) for name, each in (fields or {}).items()}


def encoded_properties(properties):
    """Encodes the properties that are set."""
    told = {name: value for name, value in properties.items() if value is not None}
    if "headers" in told:
        told["headers"] = encoded_table(told["headers"])
    return told


def decoded_properties(told):
    properties = dict(told or {})
    if "headers" in properties:
        properties["headers"] = table(properties["headers"])
    return properties
