"""Checks the order of the release workflow, and that no page names a crate of others as ours. `check` runs this."""

import re
import subprocess
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
JOBS = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]


def earlier_jobs(name: str) -> set[str]:
    needs = JOBS[name].get("needs", [])
    direct = {needs} if isinstance(needs, str) else set(needs)
    return direct.union(*map(earlier_jobs, direct))


def nothing_is_pushed_before_the_tests() -> None:
    for name, job in JOBS.items():
        if "write" in job.get("permissions", {}).values() or "secrets." in str(job):
            called = [JOBS[earlier].get("uses") for earlier in earlier_jobs(name)]
            assert "./.github/workflows/ci.yml" in called, f"the job {name} does not wait for the tests"
        assert "--draft" not in str(job), f"the job {name} leaves a draft, while image and chart are out"


def no_page_fetches_the_mqtt_client() -> None:
    fetches = re.compile(
        r'cargo (add|b?install)( --(locked|dev))* minimq(?![\w-])|(?<![\w-])minimq = ("|\{(?![^}]*\b(git|path) =))|crate `minimq` as a'
    )
    for page in subprocess.check_output(["git", "ls-files", "*.md"], cwd=ROOT, text=True).splitlines():
        found = fetches.search((ROOT / page).read_text())
        assert not found, f"{page}: on crates.io, minimq is an MQTT client, so give a path or a URL: {found[0]}"


nothing_is_pushed_before_the_tests()
no_page_fetches_the_mqtt_client()
