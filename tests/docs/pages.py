"""Reads the parts of a page that the tests of the manual follow."""
from pathlib import Path


def section_of(page: Path, heading: str) -> str:
    """Returns the text under a heading of any level, without its subsections."""
    _, is_found, rest = page.read_text(encoding="utf-8").partition(f"# {heading}\n")
    if not is_found:
        raise LookupError(f'{page} has no section "{heading}"')
    return rest.split("\n##")[0]
