"""pytest loads this module through the wheel's entry point."""

from collections.abc import Iterator

import pytest

from .testing import Server


@pytest.fixture
def highwater() -> Iterator[Server]:
    """An empty Highwater server for this test. HIGHWATER_URL names it."""
    with Server() as server:
        yield server
