"""Stops the workers of this process gracefully at the first SIGTERM. A second one ends the process."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator

_stops: list[Callable[[], None]] = []
_main_thread_stops: list[Callable[[], None]] = []


def _on_signal(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    for stop in list(_stops):
        stop()


def _uninstall() -> None:
    if signal.getsignal(signal.SIGTERM) is _on_signal:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


# A process that a handler forks must still end on SIGTERM.
os.register_at_fork(after_in_child=_uninstall)


@contextlib.contextmanager
def calling(stop: Callable[[], None]) -> Iterator[None]:
    """Only the main thread can install a handler. The application's own handler is left alone."""
    on_main_thread = threading.current_thread() is threading.main_thread()
    _stops.append(stop)
    if on_main_thread:
        _main_thread_stops.append(stop)
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _on_signal)
    try:
        yield
    finally:
        _stops.remove(stop)
        if on_main_thread:
            _main_thread_stops.remove(stop)
            if not _main_thread_stops:
                _uninstall()
