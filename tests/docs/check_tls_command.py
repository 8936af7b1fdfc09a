#!/usr/bin/env python3
"""Checks that "Without a build system" in docs/install.md builds a program that locks over TLS.

check_tls_command.py <compiler> <include folder of hiredis> <library folder of hiredis>
"""
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tls_server import tls_server

PROJECT = Path(__file__).resolve().parents[2]


def documented_command() -> str:
    page = (PROJECT / "docs/install.md").read_text(encoding="utf-8")
    section = page.split("\n## Without a build system\n")[1].split("\n## ")[0]
    command = section.split("```sh\n")[1].split("\n```")[0]
    flags = re.findall("`(-DREDIS_LOCK_TLS [^`]*)`", section)[0]
    return f"{command} {flags}"


def build_report(folder: Path, compiler: str, headers: str, libraries: str) -> None:
    """Runs the documented command, with a `c++` that finds the given hiredis first."""
    (folder / "third_party").mkdir()
    (folder / "third_party/redis_lock").symlink_to(PROJECT)
    shutil.copy(PROJECT / "tests/docs/tls_report.cpp", folder / "report.cpp")
    invocation = shlex.join([compiler, "-I", headers, "-L", libraries])
    script = f'c++() {{ {invocation} "$@"; }}\n{documented_command()}'
    subprocess.run(["bash", "-exc", script], cwd=folder, check=True)


def main(compiler: str, headers: str, libraries: str) -> int:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        build_report(folder, compiler, headers, libraries)
        with tls_server(folder) as uri:
            return subprocess.call([folder / "report", uri],
                                   env=dict(os.environ, LD_LIBRARY_PATH=libraries))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
