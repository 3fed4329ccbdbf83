"""The configs of share groups and their dead-letter topics: defaults, validation, and what members are told."""

from scenarios.configs import GROUP, SET, TOPIC, change
from share_client import ShareGroup, share_scenario

TRUTHS = ("true", "FALSE", "yes", "")
VALUES = {
    "share.auto.offset.reset": (
        *("earliest", "latest", "EARLIEST", " latest ", "none", "", "by_duration", "by_duration:", "by_duration:1h", "by_duration:-PT1H"),
        *("by_duration:PT0S", "by_duration:pt1h", "by_duration:P1DT2H3M4.5S", "by_duration:P1W", "by_duration:P1M", "by_duration:PT"),
    ),
    "share.delivery.count.limit": ("1", "2", "10", "11", "many"),
    "share.heartbeat.interval.ms": ("4999", "5000", "15000", "15001"),
    "share.isolation.level": ("read_committed", "read_uncommitted", "READ_COMMITTED", "none", ""),
    "share.partition.max.record.locks": ("99", "100", "4000", "4001"),
    "share.record.lock.duration.ms": ("14999", "15000", "60000", "60001"),
    "share.renew.acknowledge.enable": TRUTHS,
    "share.session.timeout.ms": ("44999", "45000", "60000", "60001"),
    "errors.deadletterqueue.copy.record.enable": TRUTHS,
    "errors.deadletterqueue.topic.name": ("", " ", "dlq.missing", "no-prefix", "__internal", "dlq.a b", "dlq." + "x" * 246),
}


def validate(group: ShareGroup, kind: int, name: str, key: str, values: tuple[str, ...]) -> None:
    for value in values:
        response = group.broker.do("IncrementalAlterConfigs", resources=change(kind, name, (key, SET, value)), validate_only=True)
        group.note(f"'{key}' / '{value[:30]}'", {"error_code": response["responses"][0]["error_code"]})


@share_scenario
def validation(group: ShareGroup) -> None:
    for key, values in VALUES.items():
        validate(group, GROUP, group.name, key, values)
    validate(group, GROUP, group.name, "share.assignment.interval.ms", ("-2", "-1", "0", "15000", "15001"))
    validate(group, TOPIC, group.topics["a"], "errors.deadletterqueue.group.enable", TRUTHS)


@share_scenario
def effects(group: ShareGroup) -> None:
    """A change applies to a group that is running."""

    def describe() -> None:
        resources = [{"resource_type": GROUP, "resource_name": group.name, "configuration_keys": list(VALUES)}]
        group.note("admin DescribeConfigs", group.exchange("DescribeConfigs", 4, resources=resources)["results"][0])

    describe()
    group.start()
    group.produce("a0", 1)
    p = group.consumer("p")
    p.fetch("a0")
    group.configure(share_heartbeat_interval_ms=7000, share_record_lock_duration_ms=20_000, share_delivery_count_limit=2)
    describe()
    group.share_beat("q", 0, "z")
    for _ in range(2):
        p.acknowledge("a0 0 release")
        p.fetch()
