# SPDX-License-Identifier: Apache-2.0
"""Remote calls: a request with reply-to, an answer with its correlation-id."""

from case import equal
from client import Message
from features.listing import feature, refused

DIRECT = "amq.rabbitmq.reply-to"


def answered(caller, server, queue, reply_to, count=20):
    """Makes concurrent calls, which the server answers in reverse order."""
    caller.publish(*(Message(b"%d" % at, {"reply_to": reply_to, "correlation_id": str(at)}, "", queue) for at in range(count)))
    requests = server.take(count)
    equal(len(requests), count, "requests")
    for request in reversed(requests):
        given = {"correlation_id": request.properties["correlation_id"]}
        server.publish(Message(b"answer " + request.body, given, "", request.properties["reply_to"]))
    answers = {answer.properties["correlation_id"]: answer.body for answer in caller.take(count)}
    equal(answers, {str(at): b"answer %d" % at for at in range(count)}, "answers")


@feature("RPC over an exclusive reply queue")
def reply_queue(place):
    server = place.other().channel()
    queue = server.queue(place.name, exclusive=False, auto_delete=True)
    server.consume(queue, no_ack=True)
    caller = place.channel()
    reply_to = caller.queue("", exclusive=True)
    caller.consume(reply_to, no_ack=True)
    answered(caller, server, queue, reply_to)


@feature("calls over direct reply-to")
def direct_reply(place):
    server = place.other().channel()
    queue = server.queue(place.name, exclusive=False, auto_delete=True)
    server.consume(queue, no_ack=True)
    caller = place.channel()
    refused(406, "reply consumer cannot acknowledge", lambda: place.channel().consume(DIRECT), "consuming answers with acks")
    caller.consume(DIRECT, no_ack=True)
    answered(caller, server, queue, DIRECT)
    lonely = place.channel()
    lonely.send(queue, b"", reply_to=DIRECT)
    equal(lonely.closed(), (406, "PRECONDITION_FAILED - fast reply consumer does not exist"), "a call by nobody who could hear")
