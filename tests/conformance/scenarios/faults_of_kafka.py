"""Faults of Kafka's group coordinator that Millrace does not copy. `wanted.txt` has the differences."""

from three_brokers import ThreeBrokers, cluster_scenario

RANGE = {"server_assignor": "range"}


@cluster_scenario
def tied_assignors(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", server_assignor="uniform")
    group.subscribe("q", "b", **RANGE)
    group.acknowledge("q")


@cluster_scenario
def stale_join_to_empty_group(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.subscribe("p")
    group.commit("p")
    group.beat("p", epoch=-1)
    group.identify("p", "stale")
    group.join("p")
    group.commit("p", epoch=5)


@cluster_scenario
def member_without_topics(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.subscribe("q", **RANGE)
    group.subscribe("r", **RANGE)
    group.beat("r", epoch=-1)
    group.subscribe("p", "", **RANGE)
    group.acknowledge("q")
