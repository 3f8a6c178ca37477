"""Tests hunt.py on the real sources, and with scripts in the place of test programs."""

import contextlib
import io
import subprocess
import tempfile
import unittest
from pathlib import Path

from hunt import ROOT, Hunt, Kind, Target, Test, find_properties, names_of_properties

PASSES = 'echo "test result: ok. 1 passed"'


def hunt_with(kind: Kind, script: str) -> tuple[Hunt, list[str]]:
    """Gives a test program that runs `script` one batch. Returns the hunt, and the variables of that batch."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        program = folder / "program"
        program.write_text(f"#!/bin/sh\nenv | grep -E '^(PROPTEST_RNG_SEED|MINIMQ_SEEDS)=' >>variables\n{script}\n")
        program.chmod(0o755)
        hunt = Hunt([Test("a::b", kind, Target(folder, "store"), program, batch=3)])
        with contextlib.redirect_stdout(io.StringIO()):
            hunt.run(seconds=0)
        return hunt, (folder / "variables").read_text().split()


class HuntTest(unittest.TestCase):
    def test_only_tests_in_blocks_of_proptest_are_properties(self) -> None:
        source = """
mod tests {
    proptest! {
        #[test]
        #[ignore = "slow"]
        fn first(a in 0..3) {
            fn helper() {}
        }
        #[test]
        fn second(a in 0..3) {}
    }
    #[test]
    fn plain() {}
}"""
        self.assertEqual(names_of_properties(source), ["first", "second"])

    def test_properties_are_found_in_unit_tests_and_in_test_programs(self) -> None:
        targets = {wanted.target for wanted in find_properties()}
        self.assertLessEqual({Target(ROOT / "broker/store"), Target(ROOT / "broker/store", "store")}, targets)

    def test_no_property_test_has_a_runner_that_the_hunt_would_miss(self) -> None:
        runners = subprocess.run(["git", "grep", "-w", "TestRunner", "*.rs"], cwd=ROOT, capture_output=True, check=False)
        self.assertEqual(runners.stdout, b"")

    def test_passed_cases_are_counted_and_seeds_are_fresh(self) -> None:
        (hunt, first), (_, second) = (hunt_with(Kind.PROPERTY, PASSES) for _ in range(2))
        self.assertEqual((hunt.tests[0].cases, hunt.commands), (3, []))
        self.assertNotEqual(first, second)

    def test_a_failed_property_gets_a_command_with_its_seed(self) -> None:
        hunt, (seed,) = hunt_with(Kind.PROPERTY, "exit 101")
        (command,) = hunt.commands
        self.assertRegex(command, f"^{seed} PROPTEST_CASES=3 .*cargo test --workspace --test store .* a::b$")
        self.assertIn(command, hunt.summary())

    def test_each_failed_seed_of_a_simulation_gets_a_command(self) -> None:
        hunt, _ = hunt_with(Kind.SIMULATION, "echo MINIMQ_SEEDS=7..8. MINIMQ_SEEDS=9..10.; exit 101")
        self.assertEqual([command.split()[0] for command in hunt.commands], ["MINIMQ_SEEDS=7..8", "MINIMQ_SEEDS=9..10"])

    def test_a_batch_that_runs_no_test_fails(self) -> None:
        hunt, _ = hunt_with(Kind.REAL_TIME, 'echo "test result: ok. 0 passed"')
        self.assertEqual((hunt.tests[0].cases, len(hunt.commands)), (0, 1))


if __name__ == "__main__":
    unittest.main()
