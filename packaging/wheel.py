"""Adds the executable and the extension to the wheel.

HIGHWATER_ARTIFACTS names a directory that holds both. Otherwise cargo builds them, in HIGHWATER_PROFILE or `release`.
HIGHWATER_WHEEL_PLATFORM is the platform tag of a cross build.
"""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

NOTICES = "THIRD-PARTY-NOTICES.txt"


class Hook(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        built = Path(os.environ.get("HIGHWATER_ARTIFACTS") or self.compile())
        platform = os.environ.get("HIGHWATER_WHEEL_PLATFORM") or sysconfig.get_platform()
        library = "libhighwater_sqlite." + ("dylib" if platform.startswith("macosx") else "so")
        if (built / NOTICES).exists():
            build_data["force_include"][str(built / NOTICES)] = f"highwater_db/{NOTICES}"
        build_data["shared_scripts"][str(built / "highwater")] = "highwater"
        build_data["force_include"][str(built / library)] = f"highwater_db/{library}"
        build_data["pure_python"] = False
        build_data["tag"] = "py3-none-" + platform.replace("-", "_").replace(".", "_")

    def compile(self) -> Path:
        if not shutil.which("cargo"):
            raise SystemExit("Building Highwater needs Rust (https://rustup.rs) and a C compiler.")
        command = ["cargo", "build", "--locked", "--package=highwater", "--package=highwater-sqlite"]
        command += ["--features=highwater/s3", "--profile", os.environ.get("HIGHWATER_PROFILE", "release")]
        command += ["--message-format=json-render-diagnostics"]
        environment = dict(os.environ)
        if sys.platform == "linux":
            # The compiler's allocator, jemalloc, is faster with huge pages.
            environment.setdefault("MALLOC_CONF", "thp:always,metadata_thp:always")
        output = subprocess.check_output(command, cwd=self.root, env=environment)
        executables = (json.loads(line).get("executable") for line in output.splitlines())
        return next(Path(path).parent for path in executables if path)
