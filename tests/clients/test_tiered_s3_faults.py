"""Tiered storage on an S3 server behind a proxy that injects faults.

Every process runs in a network namespace without a route out, and has static keys."""

import contextlib
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka
import pytest

import hosts
import seaweedfs
from launcher import Launcher, wait_until
from libraries import create_topic
from millrace_command import output
from release_cluster import current_programs
from s3_proxy import Disconnect, S3Proxy, error, no_faults
from test_tiered_storage import wait_for_local_start

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from gap_reading import END, LARGE_FETCH_BYTES, Read, line_of  # noqa: E402
from test_compaction_readers import librdkafka  # noqa: E402

MISSING = hosts.missing() or seaweedfs.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))

TOPIC, RECORDS, RECORD_BYTES = "events", 100, 24 << 10
SLOW_DOWN, INTERNAL_ERROR = error(503, "SlowDown"), error(500, "InternalError")
# S3's limit for a page of a listing.
KEYS_PER_REQUEST = 1000
# A plaintext endpoint needs none.
NO_CA_CERTIFICATES = {"SSL_CERT_FILE": "/dev/null", "SSL_CERT_DIR": "/nonexistent"}


class ProxiedCluster(Launcher):
    """One controller and one broker, which reaches its own prefix of the store through the proxy."""

    programs = current_programs()

    def __init__(self, data, store, proxy):
        super().__init__(data, 9092, controllers=1, brokers=1)
        self.store, self.proxy, self.prefix = store, proxy, data.name
        self.keys_file = store.keys_file

    def flags(self, kind, number):
        tiering = {"tiered_store": f"s3://{seaweedfs.BUCKET}/{self.prefix}", "tiered_endpoint": self.proxy.endpoint}
        tiering |= {"tiered_keys_file": self.keys_file, "tiered_delete_delay": "1s"}
        tiering |= {"tiered_snapshot_interval": "1s", "tiered_restore_window": "0s"}
        return super().flags(kind, number) | (tiering if kind == "broker" else {})

    def start_broker(self):
        self.spawn("broker", 1, environment=NO_CA_CERTIFICATES)
        self.wait_ready()

    def start(self):
        """Also creates a topic that keeps no uploaded records on the disk, and fills it."""
        self.spawn("controller", 1)
        self.start_broker()
        create_topic(self.bootstrap, TOPIC, remote_storage_enable="true", segment_bytes=1 << 20, local_retention_ms=1)
        producer = confluent_kafka.Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "batch.size": 100_000})
        for key, value in map(record, range(RECORDS)):
            producer.produce(TOPIC, value, key)
        assert producer.flush(120) == 0

    def wait_for_uploads(self):
        """Afterwards the records are only in the store."""
        wait_for_local_start(self, TOPIC, RECORDS)

    def assert_all_records_are_read(self):
        lines = librdkafka(self.bootstrap, TOPIC, [Read(0, RECORDS, LARGE_FETCH_BYTES)])
        for offset in range(RECORDS):
            is_same = next(lines) == line_of(offset, *record(offset))
            assert is_same, f"the consumer read something else at offset {offset}"
        assert list(lines) == [END]
        assert self.metric("millrace_tiered_downloaded_bytes_total") >= RECORDS * RECORD_BYTES
        assert self.metric("millrace_tiered_gaps_total") == self.errors("corrupt") == 0

    def errors(self, cause):
        return self.metric("millrace_tiered_errors_total", cause=cause)

    def keys(self, prefix):
        """The first page of a listing that bypasses the proxy."""
        listing = self.store.request("GET", f"?list-type=2&prefix={prefix.replace('/', '%2F')}")
        assert listing is not None, "the bucket cannot be listed"
        return re.findall(r"<Key>([^<]*)</Key>", listing)

    def partition_directory(self):
        return next(filter(is_data, self.proxy.requests("put"))).key.rpartition("/")[0] + "/"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with hosts.Network([]) as network, network.entered(), seaweedfs.SeaweedFS(tmp_path_factory.mktemp("s3") / "store") as started:
        yield started


@pytest.fixture
def proxy(store):
    with S3Proxy(seaweedfs.ENDPOINT) as started:
        yield started


@pytest.fixture
def cluster(store, proxy, tmp_path):
    """Not started, so that a test's faults apply from the first request."""
    cluster = ProxiedCluster(tmp_path, store, proxy)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        stack.callback(lambda: print(*cluster.log_tails(), sep="\n"))
        stack.callback(cluster.kill_all)
        yield cluster


def record(offset):
    return b"%d" % offset, (b"%08d" % offset) * (RECORD_BYTES // 8)


def is_data(request):
    return request.key.endswith(".data")


def test_retries_hide_503_and_500_on_two_of_three_attempts(cluster, proxy):
    proxy.rule = lambda request, repeats: {0: SLOW_DOWN, 1: INTERNAL_ERROR}.get(repeats)
    cluster.start()
    cluster.wait_for_uploads()
    cluster.assert_all_records_are_read()
    output("topic", "delete", "--purge", "--yes", TOPIC, "-b", cluster.bootstrap)
    wait_until(lambda: not cluster.keys(cluster.partition_directory()), "the objects of the deleted topic to go", every=0.25)

    for operation in ("put", "get", "list", "delete"):
        assert proxy.requests(operation, SLOW_DOWN) and proxy.requests(operation, INTERNAL_ERROR)
    assert cluster.errors("unavailable") == 0


def test_lasting_503_and_500_are_counted_and_lose_no_records(cluster, proxy):
    proxy.rule = lambda request, repeats: SLOW_DOWN if is_data(request) else None
    cluster.start()
    wait_until(lambda: cluster.metric("millrace_tiered_failing_partitions"), "the partition to be reported")
    wait_until(lambda: "SlowDown" in cluster.execute("controller", "status").stdout, "the cause in the status", every=0.25)
    assert cluster.errors("unavailable") > 0
    assert cluster.metric("millrace_tiered_pending_bytes") > 0

    proxy.rule = no_faults
    cluster.wait_for_uploads()
    wait_until(lambda: not cluster.metric("millrace_tiered_failing_partitions"), "the partition to recover")

    upload_errors = cluster.errors("unavailable")
    proxy.rule = lambda request, repeats: INTERNAL_ERROR if is_data(request) else None
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(cluster.assert_all_records_are_read)
        try:
            wait_until(lambda: cluster.errors("unavailable") > upload_errors, "a failed read to be counted")
        finally:
            proxy.rule = no_faults
        reading.result()


def test_a_cut_upload_is_repeated_and_a_cut_download_is_resumed(cluster, proxy):
    proxy.rule = lambda request, repeats: Disconnect.IN_REQUEST if request.operation == "put" and not repeats else None
    cluster.start()
    cluster.wait_for_uploads()
    assert any(map(is_data, proxy.requests("put", Disconnect.IN_REQUEST)))

    def range_end(request):
        return request.key, request.headers["Range"].partition("-")[2]

    cut = {}

    def cut_each_range_once(request, repeats):
        if request.operation == "get" and is_data(request) and range_end(request) not in cut:
            cut[range_end(request)] = request.headers["Range"]
            return Disconnect.IN_RESPONSE

    proxy.rule = cut_each_range_once
    cluster.assert_all_records_are_read()
    assert any(it.headers["Range"] != cut[range_end(it)] for it in proxy.requests("get") if is_data(it)), "no download was resumed"
    assert cluster.errors("unavailable") == 0


def test_a_replaced_keys_file_is_used_and_a_broken_one_is_not(cluster, store, tmp_path):
    def replace_keys(text):
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").rename(cluster.keys_file)

    cluster.keys_file = tmp_path / "keys"
    replace_keys("aws_access_key_id=expired\naws_secret_access_key=expired\n")
    cluster.start()
    wait_until(lambda: cluster.errors("denied"), "the old keys to be refused")
    replace_keys(store.keys_file.read_text())
    cluster.wait_for_uploads()
    replace_keys(f"aws_secret_access_key={seaweedfs.SECRET}\n")
    wait_until(lambda: "it has no aws_access_key_id" in cluster.log(), "a warning")
    cluster.assert_all_records_are_read()
    assert seaweedfs.SECRET not in cluster.log()


def test_a_put_whose_response_is_lost_is_repeated(cluster, proxy):
    proxy.rule = lambda request, repeats: Disconnect.BEFORE_RESPONSE if request.operation == "put" and not repeats else None
    cluster.start()
    cluster.wait_for_uploads()
    cluster.assert_all_records_are_read()
    lost = {it.key for it in proxy.requests("put", Disconnect.BEFORE_RESPONSE) if is_data(it)}
    assert lost and lost == {it.key for it in proxy.requests("put") if is_data(it)}
    assert cluster.errors("unavailable") == 0


def test_the_orphan_of_a_failed_put_is_deleted_once_deletions_work_again(cluster, proxy):
    orphans = []

    def lose_every_response_for_one_object_and_fail_deletions(request, repeats):
        if request.operation == "put" and is_data(request) and not orphans:
            orphans.append(request.key)
        if request.operation == "delete":
            return INTERNAL_ERROR
        return Disconnect.BEFORE_RESPONSE if request.key in orphans else None

    proxy.rule = lose_every_response_for_one_object_and_fail_deletions
    cluster.start()
    cluster.wait_for_uploads()
    cluster.assert_all_records_are_read()
    wait_until(lambda: cluster.errors("unavailable") >= 2, "the failed upload and a failed deletion to be counted")
    assert cluster.metric("millrace_tiered_deleted_objects_total") == 0
    assert cluster.keys(orphans[0]) == orphans

    proxy.rule = no_faults
    wait_until(lambda: not cluster.keys(orphans[0]), "the orphan to be deleted", every=0.25)
    wait_until(lambda: cluster.metric("millrace_tiered_deleted_objects_total"), "the deletion to be counted")


def test_one_sweep_finds_the_orphans_on_every_page_of_a_listing(cluster, store, proxy):
    cluster.start()
    cluster.wait_for_uploads()
    cluster.kill("broker")
    directory, count = cluster.partition_directory(), KEYS_PER_REQUEST + 100
    # No manifest refers to the sequence number 0. curl expands the range.
    orphans = f"{directory}{0:016}-"
    assert store.request("PUT", f"/{orphans}[{1:016}-{count:016}].data", "--data", "orphan", "--fail-early") is not None
    later_pages = []

    def allow_one_complete_listing(request, repeats):
        """The first listing is cut in its second page. A third one would find what the second has missed, so it fails."""
        if request.query.get("prefix") != directory:
            return None
        if "continuation-token" not in request.query:
            return SLOW_DOWN if len(later_pages) > 1 else None
        later_pages.append(request)
        return Disconnect.IN_RESPONSE if len(later_pages) == 1 else None

    proxy.rule = allow_one_complete_listing
    cluster.start_broker()
    wait_until(lambda: len(later_pages) > 1, "a second listing")
    assert cluster.errors("unavailable") > 0
    wait_until(lambda: cluster.metric("millrace_tiered_deleted_objects_total") >= count, "the deletions to be counted", 180)
    wait_until(lambda: not cluster.keys(orphans), "the orphans to be deleted", every=0.25)
    cluster.assert_all_records_are_read()
