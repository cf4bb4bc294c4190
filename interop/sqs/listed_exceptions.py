"""A pytest plugin that applies exceptions.txt."""

from pathlib import Path

import pytest


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    marks = {}
    reason = ""
    for line in Path(__file__).with_name("exceptions.txt").read_text().splitlines():
        if line.startswith("#"):
            reason = line.lstrip("# ")
        elif line:
            action, name = line.split()
            # Strict, so that a test which starts to pass must leave the list.
            expected_failure = pytest.mark.xfail(reason=reason, strict=True)
            marks[name] = pytest.mark.skip(reason) if action == "skip" else expected_failure
    for item in items:
        if item.name in marks:
            item.add_marker(marks[item.name])
