"""Sends each API's requests as a user with different ACLs, and compares the responses with those that Apache Kafka gave.

scripts/conformance --acls [ROW...]             compares a new Millrace cluster with the golden file
scripts/conformance --acls --record [ROW...]    records the golden file from a real Kafka with the standard authorizer
"""

import argparse
import contextlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
sys.path.append(str(HERE.parent / "clients"))

import acl_rows_cluster  # noqa: E402, F401
import acl_rows_groups  # noqa: E402, F401
import acl_rows_share  # noqa: E402, F401
import acl_rows_topics  # noqa: E402, F401
import acl_rows_transactions  # noqa: E402, F401
import normal  # noqa: E402
import protocol  # noqa: E402
import real  # noqa: E402
from acl_probe import ROWS, USER, Probe  # noqa: E402
from cluster import free_port, wait_until  # noqa: E402
from known_differences import SEPARATOR, Difference, Rule  # noqa: E402
from secure import SecureCluster, password_of  # noqa: E402
from secure_client import CLUSTER_NAME, OPERATIONS, Client, Message, acl  # noqa: E402

GOLDEN = HERE / "golden" / "acl_matrix.json"
WANTED = HERE / "acl_wanted.txt"
RESOURCE_TYPES = ("Topic", "Group", "TransactionalId", "Cluster")
COORDINATOR_LOADING = 14
KAFKA_SETTINGS = """listeners=PLAINTEXT://127.0.0.1:{port},CLIENT://127.0.0.1:CLIENT_PORT,CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port},CLIENT://127.0.0.1:CLIENT_PORT
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CLIENT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-256
listener.name.client.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
transaction.state.log.num.partitions=1
"""

# By request title and then by column.
Results = dict[str, dict[str, Any]]


def columns(name: str) -> dict[str, list[Message]]:
    """The sets of ACLs with which a row is played."""

    def entries(permissions: list[str], deny: bool = False) -> list[Message]:
        return [
            acl(USER, operation, kind, CLUSTER_NAME if kind == "Cluster" else f"{name}.own", deny, prefixed=kind != "Cluster")
            for operation, kind in map(str.split, permissions)
        ]

    def everywhere(operation: str) -> list[str]:
        return [f"{operation} {kind}" for kind in RESOURCE_TYPES]

    right, everything = list(ROWS[name].permissions), entries(everywhere("All"))
    others = [permission for operation in OPERATIONS if operation != "All" for permission in everywhere(operation)]
    found = {
        "none": [],
        "Describe": entries(everywhere("Describe")),
        "right": entries(right),
        "all others": entries([permission for permission in others if permission not in right]),
        "denied": everything + entries(right or everywhere("All"), deny=True),
        "Describe denied": everything + entries(everywhere("Describe"), deny=True),
    }
    if len(right) > 1:
        for permission in right:
            found[f"only {permission}"] = entries([permission])
            found[f"{permission} denied"] = entries(right) + entries([permission], deny=True)
    return found


class Server:
    """One broker, Kafka or Millrace. On its first port everybody is a super user, and the second has SASL."""

    def __init__(self, admin_port: int, client_port: int) -> None:
        self.admin_port, self.client_port = admin_port, client_port
        with Client(admin_port) as admin:
            admin.create_users({USER: password_of(USER)})
            # Kafka creates its internal topics and a block of producer ids on first use.
            wait_until(lambda: admin.call("FindCoordinator", 3, key="group")["error_code"] == 0, "a group coordinator")
            groups = [f"group-{number}" for number in range(100)]

            def are_loaded() -> bool:
                return all(it["error_code"] != COORDINATOR_LOADING for it in admin.call("DescribeGroups", 5, groups=groups)["groups"])

            wait_until(are_loaded, "the groups to be loaded")
            wait_until(lambda: admin.call("InitProducerId", 4, transactional_id=None)["error_code"] == 0, "a producer id")
            wait_until(lambda: admin.call("FindCoordinator", 3, key="id", key_type=1)["error_code"] == 0, "a transaction coordinator")

    def connect(self) -> Client:
        client = Client(self.client_port)
        client.login("SCRAM-SHA-256", USER, password_of(USER))
        return client

    def play(self, name: str) -> Results:
        """The user keeps one connection while the ACLs change, so a cached decision would show."""
        row, results = ROWS[name], Results()
        with Client(self.admin_port) as admin:
            probe = Probe(name, row.api, admin, self.connect)
            for column, entries in columns(name).items():
                with granted(admin, entries):
                    probe.results = {}
                    for version in row.versions or protocol.versions(row.api):
                        probe.version = version
                        row.play(probe)
                for title, result in probe.results.items():
                    results.setdefault(title, {})[column] = result
            probe.user.close()
        return json.loads(json.dumps(results))


@contextlib.contextmanager
def granted(admin: Client, entries: list[Message]) -> Iterator[None]:
    if entries:
        admin.create_acls(*entries)
    try:
        yield
    finally:
        if entries:
            admin.delete_acls(*entries)


@contextlib.contextmanager
def millrace() -> Iterator[Server]:
    listeners = {"PLAINTEXT": "PLAINTEXT", "CLIENT": "SASL_PLAINTEXT"}
    with SecureCluster(listeners, authorizer=True, super_users="User:ANONYMOUS", sasl_enabled_mechanisms="SCRAM-SHA-256") as cluster:
        cluster.operate("configs", "set", "group.initial.rebalance.delay.ms=0")
        yield Server(cluster.listener_port("PLAINTEXT"), cluster.listener_port("CLIENT"))


@contextlib.contextmanager
def kafka(port: int) -> Iterator[Server]:
    """It uses three ports from `port` on."""
    with real.Kafka(port, settings=real.ASSIGN_AT_ONCE + real.SHARE_GROUPS + KAFKA_SETTINGS.replace("CLIENT_PORT", str(port + 2))):
        yield Server(port, port + 2)


def read_golden() -> dict[str, Results]:
    def expand(shared: dict[str, Any]) -> dict[str, Any]:
        return {column: result for names, result in shared.items() for column in names.split(", ")}

    return {name: {title: expand(shared) for title, shared in row.items()} for name, row in json.loads(GOLDEN.read_text()).items()}


def write_golden(rows: dict[str, Results]) -> None:
    """One line for each distinct response to a request, under the names of the columns that got it."""

    def request(title: str, results: dict[str, Any]) -> str:
        shared: dict[str, list[str]] = {}
        for column, result in results.items():
            shared.setdefault(json.dumps(result, separators=(",", ":")), []).append(column)
        lines = (f"  {json.dumps(', '.join(names))}: {result}" for result, names in shared.items())
        return f" {json.dumps(title)}: {{\n" + ",\n".join(lines) + "}"

    def row(name: str) -> str:
        return f"{json.dumps(name)}: {{\n" + ",\n".join(request(*item) for item in rows[name].items()) + "}"

    GOLDEN.write_text("{\n" + ",\n".join(row(name) for name in sorted(rows) if name in ROWS) + "\n}\n")


def rules() -> list[Rule]:
    lines = [line.split(SEPARATOR) for line in WANTED.read_text().splitlines() if line and not line.startswith("#")]
    return [Rule(name, *patterns) for names, *patterns in lines for name in names.split()]


def compare(server: Server, name: str) -> list[str]:
    """A line for each difference from Kafka that no rule covers, and for each rule of this row that covers none."""
    expected, found = read_golden()[name], server.play(name)
    own, used, problems = [rule for rule in rules() if rule.scenario == name], set(), []
    for title in expected | found:
        for column in columns(name):
            sides = (results.get(title, {}).get(column, normal.ABSENT) for results in (expected, found))
            for field in normal.differences(*sides):
                difference = Difference(name, f"{title} [{column}]", *field)
                covering = [rule for rule in own if rule.covers(difference)]
                used.update(covering)
                if not covering:
                    problems.append(str(difference))
    return problems + [f"unused rule in {WANTED.name}: {SEPARATOR.join(rule)}" for rule in own if rule not in used]


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/conformance --acls", description="Compares authorization with that of Apache Kafka.")
    parser.add_argument("--record", action="store_true", help="record Kafka's responses again")
    parser.add_argument("--port", type=int, help="the first of Kafka's three ports; free ones by default")
    parser.add_argument("rows", nargs="*", metavar="ROW", help="a prefix of row names; all rows by default")
    arguments = parser.parse_args()
    names = [name for name in ROWS if name.startswith(tuple(arguments.rows) or "")]
    if arguments.record:
        rows = read_golden() if GOLDEN.exists() else {}
        with kafka(arguments.port or free_port(1, 3)) as server:
            for name in names:
                rows[name] = server.play(name)
                write_golden(rows)
                print(f"{name}: {sum(map(len, rows[name].values()))} responses", flush=True)
        return 0
    with millrace() as server:
        problems = [problem for name in names for problem in compare(server, name)]
    print(*problems, f"{len(names)} rows, {len(problems)} differences", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
