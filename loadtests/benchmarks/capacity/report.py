"""Prints checks, remembers those that are missed, and saves all figures as JSON after each step."""

import json
import operator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Literal

from harness import speed

Relation = Literal["at least", "at most", "above", "below"]
RELATIONS = {"at least": operator.ge, "at most": operator.le, "above": operator.gt, "below": operator.lt}


@dataclass(frozen=True)
class Check:
    scenario: str
    what: str
    value: float | None  # None if there was nothing to measure, which is a miss
    relation: Relation
    target: float
    sort: Literal["result", "speed", "ratio", "aim"]

    @property
    def is_met(self) -> bool:
        return self.value is not None and RELATIONS[self.relation](self.value, self.target)

    def __str__(self) -> str:
        value = "none" if self.value is None else f"{round(self.value, 3):g}"
        return f"{'met   ' if self.is_met else 'MISSED'} {self.what}: {value} ({self.relation} {self.target:g})"


class Report:
    """The file has an entry for each scenario. A run replaces only the entries of its own scenarios."""

    def __init__(self, path: Path, conditions: dict[str, Any]) -> None:
        self.path, self.conditions, self.scenario = path, conditions, ""
        self.entries: dict[str, Any] = json.loads(path.read_text()) if path.exists() else {}
        self.checks: list[Check] = []
        self.errors: list[str] = []

    def begin(self, scenario: str) -> None:
        self.scenario = scenario
        self.entries[scenario] = {"conditions": self.conditions, "steps": [], "checks": []}

    def step(self, **figures: Any) -> None:
        self.entries[self.scenario]["steps"].append(figures)
        self._save()

    def require(self, what: str, value: float | None, relation: Relation, target: float) -> None:
        """Checks a result that must hold for any build on any machine."""
        self._add(Check(self.scenario, what, value, relation, target, "result"))

    def expect(self, what: str, value: float | None, relation: Relation, target: float) -> None:
        """Checks a figure that depends on timing."""
        self._add(Check(self.scenario, what, value, relation, target, "speed"))

    def ratio(self, what: str, value: float, target: float) -> None:
        """Like `expect`, for one of the ratios that the summary repeats."""
        self._add(Check(self.scenario, what, value, "at least", target, "ratio"))

    def aim(self, what: str, value: float | None, relation: Relation, target: float) -> None:
        """Compares a figure with a target whose miss is reported, but fails no run."""
        self._add(Check(self.scenario, what, value, relation, target, "aim"))

    def abort(self, error: Exception) -> None:
        """Notes that the scenario could not go on."""
        print(f"  FAILED {error}")
        self.errors.append(f"{self.scenario}: {error}")
        self.entries[self.scenario]["error"] = str(error)
        self._save()

    def summarize(self) -> bool:
        """Prints the ratios and all misses. Returns whether the run has passed."""
        if ratios := [check for check in self.checks if check.sort == "ratio"]:
            print("\nRatios", *ratios, sep="\n  ")
        print(f"\n{sum(check.is_met for check in self.checks)} of {len(self.checks)} checks are met. The figures are in {self.path}")

        failures = list(self.errors)
        for check in self.checks:
            if not check.is_met and check.sort == "result":
                failures.append(f"{check.scenario}: {check}")
            elif not check.is_met and check.sort == "aim":
                print(f"only a target: {check.scenario}: {check}")
            elif not check.is_met:
                speed.missed_target(f"{check.scenario}: {check}", failures.append)
        for failure in failures:
            print(failure)
        return not failures

    def _add(self, check: Check) -> None:
        print(f"  {check}")
        self.checks.append(check)
        self.entries[self.scenario]["checks"].append(asdict(check) | {"is_met": check.is_met})
        self._save()

    def _save(self) -> None:
        draft = self.path.with_suffix(".new")
        draft.write_text(json.dumps(self.entries, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
        draft.replace(self.path)
