"""Runs the blocks of the manual's pages on moving to Highwater and back. `highwater` is on the PATH."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from highwater_db.testing import Server

ROOT = Path(__file__).parents[2]


def blocks(page, language):
    return re.findall(f"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.S)


def shell(script):
    return subprocess.check_output(["bash", "-euc", script], text=True, timeout=180)


@pytest.fixture(autouse=True)
def server(tmp_path, monkeypatch):
    """Clears every AWS and proxy setting, so that only the servers of the test can be reached."""
    for name in list(os.environ):
        if re.search("^(AWS|MOTO|LITESTREAM)_|_proxy$", name, re.I):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.chdir(tmp_path)
    with Server() as server:
        yield server
