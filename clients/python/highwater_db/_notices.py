"""Logs replication trouble to the logger `highwater_db`: once when it starts, once when it ends, and at exit."""

import atexit
import json
import logging
import os
import threading
import time

from ._extension import call

_POLL_SECONDS = 0.5

_logger = logging.getLogger("highwater_db")
# Held during a fork, so that the child inherits no lock that a poll holds inside SQLite.
_polling = threading.Lock()
_watching = False


def watch() -> None:
    """Starts this process's thread if it has none."""
    global _watching
    with _polling:
        start = not _watching
        _watching = True
    if start:
        threading.Thread(target=_poll, name="highwater-notices", daemon=True).start()


def log(exiting: bool = False) -> None:
    global _watching
    with _polling:
        lines = json.loads(call("SELECT highwater_notices(?)", exiting)) if _watching else []
        if exiting:
            # Under the same lock, so that a waiting poll adds nothing after the last line.
            _watching = False
    for line in lines:
        # Also the line about resuming, because Python shows nothing below this level by default.
        _logger.warning("highwater: %s", line)


def _poll() -> None:
    while _watching:
        time.sleep(_POLL_SECONDS)
        log()


def _at_exit() -> None:
    log()
    log(exiting=True)


def _after_fork_in_child() -> None:
    global _watching
    _watching = False
    _polling.release()


atexit.register(_at_exit)
os.register_at_fork(before=_polling.acquire, after_in_parent=_polling.release, after_in_child=_after_fork_in_child)
