"""The parts of bench/driver that need no server: options, plans, ratios, the warm-up rule, the page and the chart."""

import itertools
import json
import os
import subprocess
import sys
from xml.etree import ElementTree

import faulty_disk
import pytest
from cluster import ROOT, SCRIPTS

sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "tests/conformance"), str(ROOT / "tests")]

from driver import baseline, cgroups, disk, host, ratios, rounds, warm_up, workloads  # noqa: E402
from driver.__main__ import suite_of  # noqa: E402
from driver.clients import franz  # noqa: E402
from driver.suites import instructions, table, table_page  # noqa: E402

# Every flag that a release has accepted, by mode.
RELEASED_ARGUMENTS = {
    "compaction": "--only latency --server kafka --rounds 1 --megabytes 8 --keys 8 --idle-seconds 1 --warm-up-seconds 1"
    " --megabytes-per-second 1 --port 1 --out .",
    "security": "--only quota --server millrace-cached --rounds 1 --seconds 1 --warm-up-seconds 1 --acls 1 --logins-per-second 1"
    " --quota-seconds 1 --megabytes-per-second 1 --port 1 --out .",
    "tiering": "--only reads --server kafka --rounds 1 --megabytes 4 --partitions 1 --seconds 1 --megabytes-per-second 1"
    " --remote-megabytes 1 --local-megabytes 1 --warm-up-seconds 0 --store . --port 1 --out .",
}


@pytest.fixture(autouse=True)
def capable_host(monkeypatch):
    monkeypatch.setattr(disk, "obstacle", lambda _: None)
    monkeypatch.setattr(cgroups, "cpu_obstacle", lambda: None)
    monkeypatch.setattr(faulty_disk, "missing", lambda: None)
    monkeypatch.setattr(host, "CORES", [0, 1])


@pytest.fixture
def programs(tmp_path):
    (tmp_path / "millrace-broker").touch(0o755)
    return tmp_path


def plan(*arguments):
    return {workload.name: servers for workload, servers in suite_of(["--table", *map(str, arguments)]).options.plan.items()}


def peak_results():
    def runs(*rates):
        return [{"megabytes_per_second": rate, "cpu_seconds_per_gigabyte": 600 / rate, "client_core_load": rate / 300} for rate in rates]

    results = suite_of(["--table", "--only", "keyed-1000-peak"]).results()
    results["workloads"]["keyed-1000-peak"]["title"] = "Keys <1,000>"
    failed = {"error": "a | b\nc"}
    results["runs"] = {"keyed-1000-peak": {"millrace": [*runs(300.0, 30.0, 330.0), failed], "kafka": runs(100.0, 60.0, 110.0)}}
    return results


@pytest.mark.parametrize("mode", RELEASED_ARGUMENTS)
def test_released_flags_and_file_names_still_work(mode, programs):
    suite = suite_of([f"--{mode}", *RELEASED_ARGUMENTS[mode].format(programs=programs).split(), "--out", str(programs)])
    suite.save()
    assert json.loads((programs / f"{mode}.json").read_text()) == {}


def test_a_keyed_name_describes_its_workload():
    (workload,) = suite_of(["--table", "--only", "keyed-300-replicated-peak"]).options.only
    assert (workload.partitions, workload.brokers, workload.replicas, workload.rate) == (300, 3, 3, None)


def test_keyed_producers_limit_their_buffer_only_at_the_peak():
    fixed, peak = (franz.flags_of(workloads.parse(name)) for name in ("keyed-1000", "keyed-1000-peak"))
    values = {"codec": "none", "record_bytes": 1000, "acks": "all", "fan_out": 0}
    assert fixed == values | {"mode": "produce", "connections": 4, "keyed": True, "rate": 10_000, "linger_ms": 5, "buffered_records": 0}
    assert peak == fixed | {"rate": 0, "buffered_records": 5000}


@pytest.mark.parametrize(("flags", "wanted"), [([], ratios.DEFAULT_RATIOS), (["--extended"], ratios.RATIOS)])
def test_the_plan_measures_both_sides_of_every_ratio(flags, wanted, programs):
    planned = plan("--baseline", programs, *flags)
    for ratio in wanted:
        for workload, server in filter(None, [(ratio.workload, "millrace"), ratio.reference]):
            assert server in planned[workload], ratio
    assert ("restart-1000" in planned) == bool(flags)


def test_a_row_brings_its_reference_and_servers_run_only_what_they_support():
    assert plan("--only", "quiet-5000") == {"quiet-5000": ["millrace"], "quiet-1": ["millrace"]}
    assert plan("--only", "keyed-1000-consumed") == {"keyed-1000-consumed": ["millrace"]}, "there is no baseline"
    assert plan("--only", "bulk-8", "--only", "restart-1000", "--server", "kafka") == {"bulk-8": ["kafka"]}


def test_the_page_has_both_equal_comparisons_in_every_row_that_writes(programs):
    planned = plan("--page", "--baseline", programs)
    assert planned.keys() == set(workloads.PAGE) >= {"perf-test-8-1ms", "keyed-100-peak-16-shards", "bulk-8-capped"}
    assert planned["bulk-8"] == ["millrace", "kafka-flushed", "millrace-cached", "kafka"]
    assert planned["perf-test-8-1ms"] == [*planned["bulk-8"], "baseline"]
    assert planned["backlog-8-cold"] == ["millrace", "kafka"]


def test_a_capped_row_adds_no_load_to_the_warm_up():
    names = ["perf-test-8", "perf-test-8-capped", "perf-test-1-capped"]
    assert [it.name for it in table.warm_up_workloads([*map(workloads.parse, names)])] == ["perf-test-8", "perf-test-1"]


def test_a_rate_is_marked_unless_the_server_used_its_share_of_the_core():
    results = suite_of(["--table", "--only", "bulk-8", "--only", "bulk-8-capped"]).results()
    runs = {"millrace": [{ratios.RATE: 300.0, ratios.CPU: 0.5, "server_cores": 0.15}], "kafka": [{"error": "failed"}]}
    results["runs"] = {"bulk-8": runs, "bulk-8-capped": runs}
    assert [row[1:] for row in table_page.comparison_rows(results)] == [["300\\*; 0.50", "", "", ""], ["300; 0.50", "", "", ""]]


def test_every_other_round_is_reversed():
    assert list(rounds.interleaved("ab", 3)) == [(1, "a"), (1, "b"), (2, "b"), (2, "a"), (3, "a"), (3, "b")]


@pytest.mark.parametrize(
    ("costs", "converged"),
    [([9, 9, 9, 9], False), ([9, 5, 4, 3, 2], False), ([9, 3, 5, 2.9, 4], True), ([9, 3, 5, 2.8, 4], False), ([1, 5, 4, 3, 2], False)],
)
def test_a_load_has_converged_when_its_lowest_cost_stops_falling(costs, converged):
    assert warm_up.has_converged(costs) == converged


def test_the_warm_up_repeats_a_load_until_it_converges_or_the_time_is_up():
    runs, falling = [], (0.5**n for n in itertools.count())

    def timed(cost):
        runs.append(cost)
        return cost

    loads = {"flat": lambda: timed(1), "falling": lambda: timed(next(falling))}
    outcome = warm_up.warm_up(loads, 20, clock=lambda: len(runs))
    assert {name: len(costs) for name, costs in outcome["cpu_costs"].items()} == {"flat": 5, "falling": 15}
    assert (outcome["converged"], outcome["not_converged"]) == (False, ["falling"])
    assert warm_up.warm_up({"flat": lambda: 1}, 0)["cpu_costs"] == {"flat": [1]}


def test_the_warm_up_survives_one_failed_run_but_not_two_in_a_row():
    def failing(count):
        failures = [RuntimeError("the client failed")] * count

        def load():
            if failures:
                raise failures.pop()
            return 1

        return {"load": load}

    assert warm_up.warm_up(failing(1), 0)["cpu_costs"] == {"load": [1]}
    with pytest.raises(RuntimeError):
        warm_up.warm_up(failing(2), 0)


def test_the_page_has_ratios_of_medians_and_says_what_is_missing():
    page = table_page.markdown(peak_results())
    assert "| Rate against kafka | 3.00 | 0.50 to 3.00 | at least 2.5 | met |" in page
    assert "| a / b; client core saturated |" in page
    assert "these results are partial" in page
    alone = peak_results()
    del alone["runs"]["keyed-1000-peak"]["kafka"]
    assert "| Rate against kafka |  |  | at least 2.5 | not measured |" in table_page.markdown(alone)


def test_the_interval_uses_the_critical_values_of_the_signed_rank_test():
    assert [baseline.excluded_per_side(count) for count in (1, 5, 6, 7, 10, 20, 30)] == [None, None, 0, 2, 8, 52, 137]


def test_one_disturbed_round_does_not_move_the_estimate():
    assert baseline.estimate([1.0] * 9 + [50.0]).ratio == 1
    assert baseline.estimate([0.5, 0.8, 1, 1, 1.25, 2]) == (1, (0.5, 2))


def test_the_page_compares_each_round_with_the_same_round_of_the_baseline():
    results = suite_of(["--table", "--only", "bulk-8", "--only", "latency-1", "--only", "idle-5000"]).results()
    assert "Against the baseline" not in table_page.markdown(results)
    # The host's speed drifts by far more than the builds differ.
    speeds = [100.0, 300.0, 150.0, 400.0, 50.0, 200.0]

    def runs(factor):
        return [
            {ratios.RATE: it * factor, ratios.CPU: 600 / it * factor, "p99_ms": 5 * factor ** (-1) ** index, "broker_core_percent": 2.0}
            for index, it in enumerate(speeds)
        ]

    results["runs"] = {
        "bulk-8": {"millrace": runs(0.9), "baseline": runs(1)},
        "latency-1": {"millrace": runs(1.1), "baseline": [{"error": "failed"}, *runs(1)[1:]]},
        "idle-5000": {"millrace": [{"broker_core_percent": 1.0}], "baseline": [{"broker_core_percent": 2.0}]},
    }
    assert [row[1:] for row in table_page.baseline_rows(results)] == [
        ["CPU", "0.900", "0.900 to 0.900", "6", "better"],
        ["Rate", "0.900", "0.900 to 0.900", "6", "worse"],
        ["p99", "1.000", "0.900 to 1.111", "6", "within the noise"],
        ["CPU", "1.100", "", "5", "too few rounds"],
        ["p99", "1.000", "", "5", "too few rounds"],
        ["Percent of a core", "0.500", "", "1", "too few rounds"],
    ]
    assert "| 8 partitions, peak | Rate | 0.900 | 0.900 to 0.900 | 6 | worse |" in table_page.markdown(results)


def test_a_workload_that_always_failed_stays_in_the_comparison():
    results = suite_of(["--table", "--only", "bulk-8"]).results()
    results["runs"] = {"bulk-8": {"millrace": [{"error": "failed"}], "baseline": [{ratios.RATE: 1.0}]}}
    assert list(table_page.baseline_rows(results)) == [["8 partitions, peak", "", "", "", "0", "not measured"]]


def test_the_baseline_runs_every_row_that_is_named(programs):
    assert plan("--only", "bulk-8", "--baseline", programs) == {"bulk-8": ["millrace", "kafka", "baseline"]}


def test_a_cost_above_its_target_is_missed():
    ratio = ratios.Ratio("many", "p99_ms", 3, other_workload="few")
    value = ratio.value({"many": {"millrace": [{"p99_ms": 40}]}, "few": {"millrace": [{"p99_ms": 10}]}})
    assert (value, ratio.is_met(value), ratio.is_met(3)) == (4, False, True)


def test_tiering_judges_only_the_runs_without_an_error():
    suite = suite_of(["--tiering"])
    delayed = [{"megabytes_per_second": 60.0}, {"megabytes_per_second": 100.0, "error": "not delayed"}]
    suite.runs = {"latency-direct": {"millrace": [{"megabytes_per_second": 100.0}]}, "latency-delayed": {"millrace": delayed}}
    assert "| latency-delayed | Rate against latency-direct | 0.60 |  | at least 0.7 | missed |" in suite.tables()
    assert suite.failures() == ["not delayed"]


@pytest.mark.parametrize(("arguments", "reason"), [("--server kafka", "only reads measures"), ("--store /dev/null", "not a directory")])
def test_tiering_rejects_what_it_cannot_run(arguments, reason, capsys):
    with pytest.raises(SystemExit):
        suite_of(["--tiering", *arguments.split()])
    assert reason in capsys.readouterr().err


def test_the_bars_of_the_chart_are_in_proportion():
    chart = ElementTree.fromstring(table_page.svg(peak_results()))
    # The first bar of each server is in the legend.
    ours, kafka = ([float(it.get("width")) for it in chart if it.get("class") == server][1:] for server in ("millrace", "kafka"))
    assert [own / other for own, other in zip(ours, kafka, strict=True)] == pytest.approx([3, 1 / 3])
    assert {"Keys <1,000>", "300 MB/s", "6.00 s/GB"} <= {it.text for it in chart}


def test_the_page_and_the_chart_can_be_made_from_a_file_without_programs(tmp_path):
    def regenerate(content):
        (tmp_path / "old.json").write_text(content)
        command = [SCRIPTS / "bench", "--table", "--from", tmp_path / "old.json", "--out", tmp_path]
        return subprocess.run(command, env={**os.environ, "MILLRACE_BIN": "/nowhere"}, capture_output=True, text=True, check=False)

    results = peak_results()
    done = regenerate(json.dumps(results))
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "table.md").read_text() == table_page.markdown(results) + "\n"
    assert (tmp_path / "table.svg").read_text() == table_page.svg(results)
    assert not (tmp_path / "table.json").exists()
    done = regenerate("[]")
    assert done.returncode == 2 and "as a table.json" in done.stderr, done.stderr


@pytest.mark.parametrize(
    ("baseline", "measured", "regressed"),
    [((1000, 0), (1020, 0.01), False), ((1000, 0), (1021, 0), True), ((9, 0), (9, 1), True), ((9, 100), (9, 102), False)],
)
def test_only_counts_above_the_threshold_are_a_regression(baseline, measured, regressed):
    costs = ({"instructions": it[0], "allocations": it[1]} for it in (measured, baseline))
    assert instructions.compared("metadata", *costs, 2)["regressed"] == regressed


@pytest.mark.parametrize("threshold", ["nan", "inf", "-1", ""])
def test_a_threshold_is_a_finite_percentage(threshold):
    with pytest.raises(SystemExit):
        suite_of(["--instructions", f"--threshold={threshold}"])
