#!/usr/bin/env python3
"""Runs the property tests and simulations of the workspace with fresh seeds, in an optimised build.

A batch is one process that runs some cases of one test. Each core takes the next batch of the test that has had the least of its
share of the time. The time of the build does not count.
"""

import argparse
import json
import os
import re
import secrets
import shlex
import subprocess
import sys
import threading
import time
import tomllib
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# A test's batches grow until they take this long, so that the start of a process does not count.
BATCH_SECONDS = 2
# A batch that takes this long hangs. A failing one needs time to shrink its case.
BATCH_TIMEOUT_SECONDS = 600
# By default, proptest gives up after a number of rejected inputs that a long batch exceeds.
NO_LIMIT_OF_REJECTS = dict.fromkeys(("PROPTEST_MAX_LOCAL_REJECTS", "PROPTEST_MAX_GLOBAL_REJECTS"), str(2**32 - 1))
SHOWN_LINES = 80


class Kind(Enum):
    """What a test is. Each kind has a share of the time, which its tests divide equally."""

    PROPERTY = 0.55
    SIMULATION = 0.4
    # Its time is real, and its timeouts need the machine for themselves.
    REAL_TIME = 0.05


@dataclass(frozen=True)
class Target:
    """A test program: the unit tests of a package, or its integration tests of this name."""

    package: Path
    test: str | None = None

    def option(self) -> list[str]:
        return ["--test", self.test] if self.test else ["--lib"]


@dataclass(frozen=True)
class Wanted:
    """Selects tests of a program by a regular expression for their names."""

    target: Target
    pattern: str
    kind: Kind
    first_batch: int = 1


SIMULATIONS = [
    Wanted(Target(ROOT / "broker"), r"^simulation::whole_", Kind.SIMULATION),
    # These check that their schedules together have had enough elections. Other tests of their modules take no seeds.
    Wanted(Target(ROOT / "broker"), r"^ha::simulated_\w+::(nothing_acknowledged|elected_masters)", Kind.SIMULATION, first_batch=50),
    Wanted(Target(ROOT / "client", "client"), r"^seeded::every_", Kind.REAL_TIME, first_batch=10),
]


@dataclass
class Test:
    """A test, and what the hunt has done with it."""

    name: str
    kind: Kind
    target: Target
    program: Path
    batch: int = 1
    share: float = 1
    cases: int = 0
    seconds: float = 0
    failures: int = 0


def names_of_properties(source: str) -> list[str]:
    """The tests of a Rust file that have parameters, which only those in a block `proptest! { … }` can have."""
    return re.findall(r"#\[test\]\s*(?:#\[.*\]\s*)*fn (\w+)\(\s*[^)\s]", source)


def target_of(file: Path) -> Target:
    package = next(folder for folder in file.parents if (folder / "Cargo.toml").exists())
    if file.is_relative_to(package / "src"):
        return Target(package)
    return Target(package, tomllib.loads((package / "Cargo.toml").read_text())["test"][0]["name"])


def find_properties() -> Iterator[Wanted]:
    """Reads the sources, because a test program does not say which of its tests are properties."""
    listing = subprocess.check_output(["git", "grep", "--untracked", "-l", "proptest!", "*.rs"], cwd=ROOT, text=True)
    for file in (ROOT / line for line in listing.splitlines()):
        names = names_of_properties(file.read_text())
        if not names:
            sys.exit(f"no property test is found in {file}: write it in a block `proptest! {{ … }}`")
        yield from (Wanted(target_of(file), f"(^|::){name}$", Kind.PROPERTY) for name in names)


def build(targets: set[Target]) -> dict[Target, Path]:
    command = ["cargo", "test", "--profile=hunt", "--no-run", "--message-format=json-render-diagnostics", "--lib"]
    for package in sorted({target.package for target in targets}):
        command += ["--package", tomllib.loads((package / "Cargo.toml").read_text())["package"]["name"]]
    command += sorted(f"--test={target.test}" for target in targets if target.test)
    cargo = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if cargo.returncode != 0:
        sys.exit("the tests do not build")
    programs = {}
    for message in map(json.loads, cargo.stdout.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            name = message["target"]["name"] if message["target"]["kind"] == ["test"] else None
            programs[Target(Path(message["manifest_path"]).parent, name)] = Path(message["executable"])
    return programs


def list_tests(wanted: Wanted, program: Path) -> list[Test]:
    listing = subprocess.check_output([program, "--list", "--format=terse"], text=True)
    names = [name for name in re.findall(r"^(.*): test$", listing, re.MULTILINE) if re.search(wanted.pattern, name)]
    if not names:
        sys.exit(f"{program} has no test that matches {wanted.pattern}")
    return [Test(name, wanted.kind, wanted.target, program, wanted.first_batch) for name in names]


def fresh_variables(kind: Kind, cases: int) -> dict[str, str]:
    seed = secrets.randbelow(10**12)
    if kind == Kind.PROPERTY:
        return {"PROPTEST_RNG_SEED": str(seed), "PROPTEST_CASES": str(cases), **NO_LIMIT_OF_REJECTS}
    return {"MINIMQ_SEEDS": f"{seed}..{seed + cases}"}


def repeating_commands(test: Test, variables: dict[str, str], output: str) -> list[str]:
    """One command for each seed that the output names as failing, or else one for the whole batch."""
    named = [{"MINIMQ_SEEDS": seeds} for seeds in dict.fromkeys(re.findall(r"MINIMQ_SEEDS=(\d+\.\.\d+)", output))]
    cargo = ["cargo", "test", "--workspace", *test.target.option(), "--", "--include-ignored", "--exact", test.name]
    return [shlex.join([*map("=".join, each.items()), *cargo]) for each in named or [variables]]


def run_batch(test: Test, variables: dict[str, str]) -> str | None:
    """Returns the output if the batch fails."""
    try:
        process = subprocess.run(
            [test.program, "--include-ignored", "--exact", test.name],
            cwd=test.target.package,
            env=os.environ | {"PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1", "RUST_BACKTRACE": "0"} | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            timeout=BATCH_TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"no end within {BATCH_TIMEOUT_SECONDS} s"
    return None if process.returncode == 0 and "ok. 1 passed" in process.stdout else process.stdout


class Hunt:
    def __init__(self, tests: list[Test]) -> None:
        self.tests = tests
        self.commands: list[str] = []
        self.lock = threading.Lock()
        counts = Counter(test.kind for test in tests)
        total = sum(kind.value for kind in counts)
        for test in tests:
            test.share = test.kind.value / total / counts[test.kind]

    def run(self, seconds: float) -> None:
        alone = [test for test in self.tests if test.kind == Kind.REAL_TIME]
        together = [test for test in self.tests if test.kind != Kind.REAL_TIME]
        for tests, cores in ((together, os.cpu_count() or 1), (alone, 1)):
            end = time.monotonic() + seconds * sum(test.share for test in tests)
            threads = [threading.Thread(target=self.work, args=(tests, end), daemon=True) for _ in range(cores)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()

    def work(self, tests: list[Test], end: float) -> None:
        # However short the time is, each test gets a batch.
        while time.monotonic() < end and tests or any(test.seconds == 0 for test in tests):
            with self.lock:
                test = min(tests, key=lambda test: test.seconds / test.share)
                # An advance on the batch's time makes the other cores take other tests.
                test.seconds += BATCH_SECONDS
                cases = test.batch
            variables = fresh_variables(test.kind, cases)
            started = time.monotonic()
            output = run_batch(test, variables)
            took = time.monotonic() - started
            with self.lock:
                test.seconds += took - BATCH_SECONDS
                if output is None:
                    test.cases += cases
                    test.batch = cases * 2 if took < BATCH_SECONDS else cases
                else:
                    self.report_failure(test, variables, output)

    def report_failure(self, test: Test, variables: dict[str, str], output: str) -> None:
        commands = repeating_commands(test, variables, output)
        test.failures += len(commands)
        self.commands += commands
        lines = output.splitlines()
        # proptest names the failure after all its attempts to shrink the case, and the simulations name it first.
        first = next((number for number, line in enumerate(lines) if line.startswith("Test failed: ")), 0)
        print(f"\nFAILED: {test.name}", *lines[first : first + SHOWN_LINES], "Repeat it with:", *commands, sep="\n", flush=True)

    def summary(self) -> str:
        lines = [f"{'passed cases':>12}  failures  test"]
        for test in self.tests:
            lines.append(f"{test.cases:>12,}  {test.failures:>8}  {test.target.package.name}: {test.name}")
        if self.commands:
            lines += ["", "These commands repeat the failures:", *self.commands]
        return "\n".join(lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minutes", type=float, help="how long to hunt")
    parser.add_argument("part", nargs="*", help='only tests with such a part in their name, or with "properties" all property tests')
    args = parser.parse_args()
    wanted = [*find_properties(), *SIMULATIONS]
    programs = build({each.target for each in wanted})
    found = {(test.program, test.name): test for each in wanted for test in list_tests(each, programs[each.target])}
    tests = [
        test
        for test in found.values()
        if not args.part or any(test.kind == Kind.PROPERTY if part == "properties" else part in test.name for part in args.part)
    ]
    if not tests:
        parser.error(f"no property test or simulation has {' or '.join(args.part)} in its name")
    hunt = Hunt(tests)
    try:
        hunt.run(args.minutes * 60)
    finally:
        print(f"\n{hunt.summary()}")
    return 1 if hunt.commands else 0


if __name__ == "__main__":
    sys.exit(main())
