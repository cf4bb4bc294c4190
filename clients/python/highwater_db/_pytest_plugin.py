"""pytest loads this module through the wheel's entry point."""

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from .testing import Server

if TYPE_CHECKING:
    from .django.testing import Runner


@pytest.fixture
def highwater() -> Iterator[Server]:
    """An empty Highwater server for this test. HIGHWATER_URL names it."""
    with Server() as server:
        yield server


@pytest.fixture(scope="session", autouse=True)
def _highwater_django_runner(pytestconfig: pytest.Config) -> "Iterator[Runner | None]":
    """pytest-django ignores TEST_RUNNER, so this starts the server of a project that has chosen Highwater's."""
    runner = _configured_runner() if pytestconfig.pluginmanager.hasplugin("django") else None
    if runner is None:
        yield None
        return
    with runner._cleanup:
        runner._start_server()
        yield runner


@pytest.fixture(autouse=True)
def _highwater_django_jobs(_highwater_django_runner: "Runner | None", request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if _highwater_django_runner is not None:
        _highwater_django_runner._discard_jobs(from_outboxes=_may_commit(request))


def _may_commit(request: pytest.FixtureRequest) -> bool:
    """Otherwise the test has no database, or its class still holds a transaction."""
    from django.test import TestCase, TransactionTestCase

    if request.cls is not None and issubclass(request.cls, TransactionTestCase):
        return not issubclass(request.cls, TestCase)
    marker = request.node.get_closest_marker("django_db")
    is_marked = marker is not None and marker.kwargs.get("transaction", any(marker.args[:1]))
    return bool(is_marked) or not {"transactional_db", "live_server"}.isdisjoint(request.fixturenames)


def _configured_runner() -> "Runner | None":
    if "django.conf" not in sys.modules:
        return None
    from django.conf import settings
    from django.test.utils import get_runner

    from .django.testing import Runner

    return Runner() if settings.configured and issubclass(get_runner(settings), Runner) else None
