"""Reads what a run of scripts/test left, to print its summary or to record the files' durations."""

import argparse
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from phase import clock

DURATIONS = Path(__file__).parents[1] / "clients/durations.json"
SLOWEST = 20
FAILED_SEED = re.compile(r"failed at seed \d+; again: .*")
RUNNER_SUMMARY = re.compile(r"^(?: +Summary \[.*|=+ .* in [\d.]+s.* =+)$", re.MULTILINE)


@dataclass(frozen=True)
class Case:
    phase: str
    module: str
    name: str
    seconds: float
    failed: bool
    skip_reason: str | None
    repetition: str | None

    def __str__(self) -> str:
        return f"{self.phase}: {self.module} {self.name}"


def read_cases(report: Path) -> list[Case]:
    """The tests of a JUnit report."""
    return [
        Case(
            phase=report.stem,
            module=case.get("classname", ""),
            name=case.get("name", ""),
            seconds=float(case.get("time", 0)),
            failed=any(child.tag in ("failure", "error") for child in case),
            skip_reason=next((skip.get("message", "") for skip in case.iter("skipped")), None),
            repetition=next(iter(FAILED_SEED.findall("".join(case.itertext()))), None),
        )
        for case in ElementTree.parse(report).iter("testcase")
    ]


def section(title: str, lines: Iterable[str]) -> None:
    if text := "\n".join(lines):
        print(f"\n== {title}\n{text}")


def summarize(results: Path, seconds: int) -> None:
    phases = [json.loads(line) for line in (results / "phases.jsonl").read_text().splitlines()]
    cases = [case for report in sorted(results.glob("*.xml")) for case in read_cases(report)]
    slowest = sorted(cases, key=lambda case: -case.seconds)[:SLOWEST]
    section("Slowest tests", (f"{case.seconds:7.1f} s  {case}" for case in slowest))

    total = {"name": "total", "passed": True, "wall": seconds, "cpu": sum(phase["cpu"] for phase in phases)}
    rows = (
        f"{clock(phase['wall']):>7} wall {clock(phase['cpu']):>7} CPU  {phase['name']}{'' if phase['passed'] else '  FAILED'}"
        for phase in [*phases, total]
    )
    section(f"Phases (logs are in {results})", rows)

    reasons = Counter(case.skip_reason for case in cases if case.skip_reason is not None)
    reasons.update((results / "skipped").read_text().splitlines())
    section(f"Skipped tests: {reasons.total()}", (f"{count:7}  {reason}" for reason, count in reasons.most_common()))
    section("Failed phases", (phase["name"] for phase in phases if not phase["passed"]))
    section("Failed tests", (f"FAILED {case}" for case in cases if case.failed))
    section("Failed seeds", (case.repetition for case in cases if case.failed and case.repetition))

    logs = ((results / f"{phase['name']}.log").read_text(errors="replace") for phase in phases)
    section("Results", (line for log in logs for line in RUNNER_SUMMARY.findall(log)[-1:]))
    if not cases and not reasons and all(phase["passed"] for phase in phases):
        raise SystemExit("no test matches")


def record_durations(report: Path, durations: Path) -> None:
    """A file with a skipped or failed test keeps its recorded duration."""
    if not report.exists():
        raise SystemExit(f"{report} does not exist: run scripts/test first")
    cases = read_cases(report)
    measured: defaultdict[str, float] = defaultdict(float)
    for case in cases:
        measured[case.module.partition(".")[0]] += case.seconds
    incomplete = {case.module.partition(".")[0] for case in cases if case.failed or case.skip_reason is not None}
    merged = json.loads(durations.read_text()) | {name: round(seconds) for name, seconds in measured.items() if name not in incomplete}
    existing = {name: seconds for name, seconds in merged.items() if durations.with_name(f"{name}.py").exists()}
    durations.write_text(json.dumps(existing, indent=2, sort_keys=True) + "\n")
    print(f"wrote {durations}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("--seconds", type=int, help="summarize a run that took this long")
    action.add_argument("--record-durations", action="store_true")
    options = parser.parse_args()
    if options.record_durations:
        record_durations(options.results / "clients.xml", DURATIONS)
    else:
        summarize(options.results, options.seconds)
