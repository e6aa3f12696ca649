# SPDX-License-Identifier: Apache-2.0
"""Expected failures, with reasons. A listed case must fail, so remove a case once it passes. The page shows RabbitMQ's
outcome next to each.
"""

# Features of `features/`, for every client.
FEATURES = {}

# Scenarios of PerfTest.
LOADS = {}

# The clients' own tests: suite -> test -> why.
TESTS = {"amqp091-go": {}, "py-amqp": {}, "kombu": {}, "amqpstorm": {}}
