"""Shows a database, a queue and a PDS through the loss of a disk, and fails unless each keeps its promise.

It needs only Python's standard library.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "interop/applications"))

import scene_database
import scene_pds
import scene_queue
from check import Trial
from file_programs import Photos
from scenes import say

# Confirmed writes before each fault.
WRITES = 50


@contextmanager
def scene(folder: Path) -> Iterator[tuple[Path, ExitStack]]:
    """Each scene has its own files, and its processes end before the next one starts."""
    folder.mkdir()
    with ExitStack() as cleanup:
        yield folder, cleanup


def demonstrate(options: argparse.Namespace, root: Path) -> None:
    with scene(root / "database") as (folder, cleanup):
        scene_database.show(Trial(Photos(), options, folder, cleanup))
    with scene(root / "queue") as (folder, cleanup):
        scene_queue.show(Trial(Photos(), options, folder, cleanup))
    with scene(root / "pds") as (folder, cleanup):
        scene_pds.show(options.built.resolve() / "highwater", folder, cleanup)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of the highwater executable")
    parser.set_defaults(writes=WRITES, without_gate=False, without_files=False, store=None)
    options = parser.parse_args()
    # The user's settings could point the demo at a real server.
    for name in [name for name in os.environ if name.startswith("HIGHWATER_")]:
        del os.environ[name]
    folder = Path(tempfile.mkdtemp(prefix="highwater-demo-"))
    started = time.monotonic()
    try:
        demonstrate(options, folder)
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        say("interrupted")
        return 1
    except (Exception, SystemExit) as error:
        say(f"FAILED: {error}")
        say(f"the logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    say(f"all three scenes passed in {time.monotonic() - started:.0f} s")
    return 0


if __name__ == "__main__":
    # Unwinding ends every process that was started.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
