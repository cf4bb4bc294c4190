"""An unchanged program keeps its rows and uploads through the loss of the cluster's leader and of its own disk.

The program is interop/applications/drivers/photos.py: a web server with stock SQLite that knows nothing of Highwater.
"""

import signal

from check import Instance, Trial
from scenes import report, require, say


def kill_on_interrupt(instance: Instance) -> None:
    """Ctrl-C also stops the cluster. The gate would then hold the clients' requests, and delay the exit."""

    def interrupt(*_: object) -> None:
        instance.send(signal.SIGKILL)
        raise KeyboardInterrupt

    previous = signal.signal(signal.SIGINT, interrupt)
    instance.trial.cleanup.callback(signal.signal, signal.SIGINT, previous)


def show(trial: Trial) -> None:
    say("DATABASES: starting a cluster of three nodes")
    trial.start_cluster()

    say("starting an unchanged Python and SQLite web server under `highwater protect --files --gate`")
    first = Instance(trial, "first-machine")
    kill_on_interrupt(first)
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
    report(
        ("confirmed", confirmed, f"rows, {confirmed - before_kill} of them while node {leader} died or was down"),
        ("restored", confirmed - lost, "of them with their uploads, from the other two nodes"),
        ("lost", lost, ""),
    )
    require(not trial.missing, f"confirmed rows or uploads are missing: {sorted(trial.missing)[:10]}")
