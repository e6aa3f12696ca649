# SPDX-License-Identifier: Apache-2.0
"""A real Prometheus scrapes the archive's broker, and evaluates the alert rules and the dashboard's queries.
It also finds the series and labels on which the public dashboards of kafka_exporter and RabbitMQ rely.

Grafana does not run, because neither Debian nor conda-forge packages it.
"""

import json
import pathlib
import string

import requests
from case import equal, expect, until
from load import PARTITIONS, QUEUE, TOPIC, Load
from machine import DEPLOY, WAIT_S, eventually, say, sh, start

RULES = DEPLOY / "prometheus/alerts.yaml"
VARIABLES = {"job": "polylog", "instance": ".*", "__rate_interval": "1m"}
# RabbitMQ's overview joins each of these series with the node's identity.
RABBITMQ_SERIES = """
    build_info erlang_uptime_seconds queue_messages_ready queue_messages_unacked global_publishers global_consumers
    connections connections_opened_total connections_closed_total channels channels_opened_total channels_closed_total
    queues queues_declared_total queues_created_total queues_deleted_total process_open_fds process_max_fds
    process_resident_memory_bytes resident_memory_limit_bytes disk_space_available_bytes
    disk_space_available_limit_bytes message_size_bytes_sum message_size_bytes_count
""".split()
RABBITMQ_FLOWS = """
    received received_confirm routed confirmed unroutable_dropped unroutable_returned delivered redelivered acknowledged
    delivered_consume_auto_ack delivered_consume_manual_ack delivered_get_auto_ack delivered_get_manual_ack get_empty
""".split()
RABBITMQ_SIZES = "100.0 1000.0 10000.0 100000.0 1e+06 1e+07 5e+07 1e+08 +Inf".split()


def ask(path, **parameters):
    answer = requests.get(f"http://127.0.0.1:9090/api/v1/{path}", parameters, timeout=WAIT_S)
    expect(answer.ok, f"{path} {parameters}: {answer.text}")
    return answer.json()["data"]


def queries(panel):
    for target in panel.get("targets", []):
        yield string.Template(target["expr"]).substitute(VARIABLES)
    for inner in panel.get("panels", []):
        yield from queries(inner)


def firing():
    return [alert["labels"]["alertname"] for alert in ask("alerts")["alerts"] if alert["state"] == "firing"]


def foreign_queries():
    """Each of these queries finds data only if its series have the right labels and values."""
    topic = f'job="polylog",topic="{TOPIC}"'
    group = f'{topic},consumergroup="idle"'
    ends = f"kafka_topic_partition_current_offset{{{topic}}}"
    yield f"kafka_topic_partitions{{{topic}}} == {PARTITIONS}"
    yield f"count(rate({ends}[1m]) > 0) == {PARTITIONS}"
    yield f"count(kafka_consumergroup_lag{{{group}}} == on (partition) {ends}) == {PARTITIONS}"
    yield f"count(kafka_consumergroup_current_offset{{{group}}} == 0) == {PARTITIONS}"
    yield f"rate(polylog_topic_in_bytes_total{{{topic}}}[1m]) > 0"
    for prefix in ("polylog", "rabbitmq", "rabbitmq_detailed"):
        yield f'{prefix}_queue_messages_ready{{vhost="/",queue="{QUEUE}"}} > 0'
    flows = [f"global_messages_{flow}_total" for flow in RABBITMQ_FLOWS]
    sizes = [f'message_size_bytes_bucket{{le="{size}"}}' for size in RABBITMQ_SIZES]
    for endpoint in ("aggregated", "per-object"):
        labels = f'rabbitmq_cluster="shop",rabbitmq_endpoint="{endpoint}",rabbitmq_node!=""'
        for series in RABBITMQ_SERIES + flows + sizes:
            yield f"rabbitmq_{series} and on (job, instance) rabbitmq_identity_info{{{labels}}}"


def monitoring(_given):
    sh(f"cd '{RULES.parent}'; promtool test rules alerts.test.yaml")
    paths = {"polylog": "/metrics", "per-object": "/metrics/per-object", "detailed": "/metrics/detailed"}
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [
            {"job_name": job, "metrics_path": path, "static_configs": [{"targets": ["127.0.0.1:7070"]}]}
            for job, path in paths.items()
        ],
    }
    pathlib.Path("prometheus.yaml").write_text(json.dumps(settings))
    start("polylog", "polylog serve")
    start("prometheus", "prometheus --config.file prometheus.yaml --storage.tsdb.path series")
    eventually("polylog ready; promtool query instant http://127.0.0.1:9090 polylog_build_info | grep version")
    load = Load(sh, "127.0.0.1")

    expect("PolylogQueueDropping" not in firing(), "the alert fires without a cause")
    sh("polylog queue create short -a x-max-length=1; polylog binding create orders short --routing-key '#'")
    until(lambda: "PolylogQueueDropping" in firing(), WAIT_S, "a full queue raises its alert")
    rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
    equal(len(rules), RULES.read_text().count("- alert:"), "the number of loaded rules")
    equal([rule for rule in rules if rule["health"] != "ok"], [], "the failing rules")
    say(f"Prometheus evaluates {len(rules)} rules, and a full queue raises its alert")

    sh("polylog settings set cluster.display_name=shop")
    sh(f"polylog group reset idle --topic {TOPIC} --to-earliest --execute")
    for query in foreign_queries():
        until(lambda: ask("query", query=query)["result"], WAIT_S, f"data for {query}")
    say("the series of kafka_exporter and of RabbitMQ's overview have data")

    dashboard = json.loads((DEPLOY / "grafana/polylog.json").read_text())
    results = [ask("query", query=query)["result"] for query in queries(dashboard)]
    filled = sum(map(bool, results))
    # The panels of clusters, buckets and unused features stay empty.
    expect(filled > len(results) / 2, f"only {filled} of the dashboard's {len(results)} queries find data")
    say(f"Prometheus accepts the dashboard's {len(results)} queries, and {filled} find data")
    load.finish()
    load.query()
