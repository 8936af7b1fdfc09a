#!/usr/bin/env python3
"""Checks that the commands under "Build and connect" in docs/tls.md lead to locks over TLS.

check_tls_section.py <cmake> <build folder>

To save minutes, apt-get does nothing, and cmake installs the finished build instead of making
another. tests/readme.sh runs the commands unchanged, on a bare system.
"""
import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from pages import section_of
from tls_server import tls_server

PROJECT = Path(__file__).resolve().parents[2]
LOCKS = ("lock:rebuild-index", "lock:nightly-report")  # of the program, and of the command


def with_uri_replaced(text: str, quoted_uri: str, replacement: str) -> str:
    """Replaces the one match of the pattern `quoted_uri`, as the page tells its reader to do."""
    before, after = re.split(quoted_uri, text)
    return before + replacement + after


def first_block(page: str, heading: str, language: str) -> str:
    return section_of(PROJECT / page, heading).split(f"```{language}\n")[1].split("```")[0]


def paste(commands: str, folder: Path, cmake: str, build: str) -> None:
    """Runs the commands in `folder`, whose subfolder "prefix" takes the place of /usr/local."""
    prefix = folder / "prefix"
    install = shlex.join(["command", cmake, "--install", build, "--prefix", str(prefix)])
    mocks = ("apt-get() { :; }\n"
             f'cmake() {{ [[ $1 != --install ]] || {install} "${{@:3}}" >/dev/null; }}\n')
    # `set -e` ignores a failure before &&.
    checked = "".join(f"{line}\n(($? == 0))\n" for line in commands.splitlines())
    environment = dict(os.environ, PATH=f"{prefix}/bin:{os.environ['PATH']}",
                       PKG_CONFIG_PATH=f"{prefix}/share/pkgconfig")
    subprocess.run(["bash", "-exc", mocks + checked], cwd=folder, env=environment, check=True)


def logged_writes(folder: Path) -> str:
    return "".join(file.read_text(encoding="latin-1") for file in folder.glob("**/*.aof"))


def main(cmake: str, build: str) -> None:
    program = with_uri_replaced(first_block("README.md", "First program", "cpp"),
                                '"redis://[^"]*"', "redis_lock::Endpoint::from_env()")
    with tempfile.TemporaryDirectory() as name, tls_server(Path(name)) as uri:
        folder = Path(name)
        (folder / "report.cpp").write_text(program, encoding="utf-8")
        commands = with_uri_replaced(first_block("docs/tls.md", "Build and connect", "sh"),
                                     "'rediss://[^']*'", shlex.quote(uri))
        paste(commands, folder, cmake, build)
        for lock in LOCKS:
            if lock not in logged_writes(folder):
                sys.exit(f"{lock} was not set on the server")


if __name__ == "__main__":
    main(*sys.argv[1:])
