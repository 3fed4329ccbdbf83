"""The manual: links and source paths resolve, every page can be reached, and the README and the manual stay short."""

import re
import subprocess
from collections import Counter
from pathlib import Path

from cluster import ROOT

README = ROOT / "README.md"
README_WORDS_MAX = 700
# A new product gets one page, as the schema registry did.
MANUAL_PAGES_MAX = 27
MANUAL_WORDS_MAX = 34_000
GENERATED = {ROOT / f"docs/reference/{name}.md" for name in ("cli", "configuration", "kafka-apis", "metrics")}
# Recordings of releases cannot change, and test_suite.py makes up pages.
NAMES_UNCHECKED = [":!tests/golden", ":!tests/clients/test_suite.py"]
SOURCES = [ROOT, *(ROOT / "dataplane" / crate / "src" for crate in ["", "base", "groups", "log", "net", "partition"])]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/**/*.md")])


def prose(page: Path) -> str:
    """The page without its fenced code blocks."""
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub gives the page's headings. It numbers repeated ones."""
    headings = re.findall(r"^#+ +(.*)$", prose(page), re.MULTILINE)
    slugs = Counter(re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-") for heading in headings)
    return {f"{slug}-{number}" if number else slug for slug, count in slugs.items() for number in range(count)}


def links(page: Path) -> list[tuple[Path, str]]:
    """The file and the anchor of each relative link."""
    targets = re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page)))
    parts = [target.partition("#") for target in targets if not re.match(r"[a-z]+:", target)]
    return [((page.parent / path).resolve() if path else page.resolve(), anchor) for path, _, anchor in parts]


def test_relative_links_and_anchors_resolve():
    broken = [
        f"{page.relative_to(ROOT)}: {file}#{anchor}"
        for page in PAGES
        for file, anchor in links(page)
        if not file.exists() or (anchor and file.suffix == ".md" and anchor not in anchors(file))
    ]
    assert not broken, "\n".join(broken)


def test_every_page_is_listed_in_the_readme_or_the_internals_index():
    listed = {file for index in (README, ROOT / "docs/internals/README.md") for file, _ in links(index)}
    assert [page for page in ROOT.glob("docs/**/*.md") if page.resolve() not in listed] == []


def test_source_files_named_in_the_internals_exist():
    missing = [
        f"{page.name}: {path}"
        for page in ROOT.glob("docs/internals/*.md")
        for path in re.findall(r"[\w/]+\.rs\b", re.sub(r"https://\S+", "", page.read_text()))
        if not any((source / path).exists() for source in SOURCES)
    ]
    assert missing == []


def test_the_readme_is_short():
    without_screens = re.sub(r"^```text\n.*?^```", "", README.read_text(), flags=re.MULTILINE | re.DOTALL)
    assert len(without_screens.split()) <= README_WORDS_MAX


def test_the_manual_is_short():
    pages = set(ROOT.glob("docs/**/*.md")) - set(ROOT.glob("docs/internals/**/*.md")) - GENERATED
    words = {str(page.relative_to(ROOT)): len(page.read_text().split()) for page in sorted(pages)}
    assert 0 < len(words) <= MANUAL_PAGES_MAX, list(words)
    assert sum(words.values()) <= MANUAL_WORDS_MAX, words


def test_pages_named_in_sources_scripts_and_deployment_files_exist():
    named = r"\bdocs/[A-Za-z0-9_/-]+\.md(#[A-Za-z0-9_-]+)?"
    command = ["git", "grep", "--no-index", "--exclude-standard", "-IonE", named, "--", ".", *NAMES_UNCHECKED]
    found = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    broken = []
    for line in found.splitlines():
        path, _, anchor = line.rpartition(":")[2].partition("#")
        if not (ROOT / path).exists() or (anchor and anchor not in anchors(ROOT / path)):
            broken.append(line)
    assert not broken, "\n".join(broken)
