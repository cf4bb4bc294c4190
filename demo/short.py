"""An unchanged program keeps its rows and uploads through the loss of the cluster's leader and of its own disk.

The program is interop/applications/drivers/photos.py: a web server with stock SQLite that knows nothing of Highwater.
This fails if a row or a file that a client saw confirmed is missing. It needs only Python's standard library.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "interop/applications"))

from check import Instance, Trial
from file_programs import Photos

# Confirmed writes before each fault.
WRITES = 50


def say(text: str) -> None:
    print(f"demo: {text}", flush=True)


def demonstrate(trial: Trial) -> None:
    say("starting a cluster of three nodes")
    trial.start_cluster()

    say("starting an unchanged Python and SQLite web server under `highwater protect --files --gate`")
    first = Instance(trial, "first-machine")
    say("clients are adding rows through the gate, each with an uploaded file")
    with first.under_load():
        before_kill = len(trial.confirmed)
        say(f"{before_kill} rows confirmed; killing the leader and deleting its data")
        leader = trial.wipe_leader()
        first.confirm_writes()
        say(f"{len(trial.confirmed)} rows confirmed, and no request failed; killing the program and wiping its disk")
        first.wipe()

    say("starting the same command on an empty disk, and asking the program for its rows and files")
    Instance(trial, "second-machine").verify()
    trial.check_restore()

    confirmed, lost = len(trial.confirmed), len(trial.missing)
    print()
    print(f"  confirmed {confirmed:5}  rows, {confirmed - before_kill} of them while node {leader} died or was down")
    print(f"  restored  {confirmed - lost:5}  of them with their uploads, from the other two nodes")
    print(f"  lost      {lost:5}")
    print(flush=True)
    if trial.missing:
        sys.exit(f"confirmed rows or uploads are missing: {sorted(trial.missing)[:10]}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("built", type=Path, help="the directory of the highwater executable")
    parser.set_defaults(writes=WRITES, without_gate=False, without_files=False, store=None)
    options = parser.parse_args()
    # The user's settings could point the demo at a real server.
    for name in [name for name in os.environ if name.startswith("HIGHWATER_")]:
        del os.environ[name]
    folder = Path(tempfile.mkdtemp(prefix="highwater-demo-"))
    try:
        with ExitStack() as cleanup:
            demonstrate(Trial(Photos(), options, folder, cleanup))
    except KeyboardInterrupt:
        shutil.rmtree(folder, ignore_errors=True)
        say("interrupted")
        return 1
    except (Exception, SystemExit) as error:
        say(f"FAILED: {error}")
        say(f"the logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    say("passed: every row and upload that a client saw confirmed is back")
    return 0


if __name__ == "__main__":
    # Unwinding ends every process that was started.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
