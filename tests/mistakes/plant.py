"""Reads lists of mistakes, and makes a copy of the project in which each mistake has a switch."""

import hashlib
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
DETAIL = 'include/redis_lock/detail/'
MARKER = 'tools/redis-lock/marker.hpp'  # the one file of the command that the quick tests include
SCRIPTS = DETAIL + 'protocol/scripts.hpp'
COMMANDS = DETAIL + 'protocol/commands.hpp'
SITE_LIMIT = 4096  # switches.hpp has the same two limits
SCRIPT_LIMIT = 64
LINE_TOLERANCE = 10  # how far a text may have moved if it occurs more than once in its file

ENTRY = re.compile(r'(\S+) +(\S+):(\d+) +(.*?)\{\{(.+?) => (.+?)\}\}(.*)(?:\n +caught by (\S+))?')
SCRIPT = re.compile(
    r'^inline constexpr (Script|std::string_view) (?!next_token_function)(\w+)(\{.*?\});$',
    re.S | re.M)
TOKEN_FUNCTION = re.compile(r'next_token_function\{R"\((.*?)\)"', re.S)
TOKEN_SCRIPT = re.compile(r'auto (\w+) =\s*with_next_token\(R"\((.*?)\)"', re.S)
LITERAL = re.compile(r'R"\((.*?)\)"|"((?:[^"\\]|\\.)*)"', re.S)


@dataclass(frozen=True)
class Mistake:
    name: str
    path: str
    line: int
    start: int  # the offsets of the right text in the file
    end: int
    wrong: str
    site: int  # all mistakes in one Lua script have the same site
    script: str  # for a Lua mistake, the digest and text of the wrong script; otherwise empty
    known_test: str  # the test that the list names, or empty

    def variables(self) -> dict[str, str]:
        """Returns the environment variables that switch the mistake on."""
        return {'MISTAKE_SITE': str(self.site), 'MISTAKE_SCRIPT': self.script}


def with_any_space(text: str) -> str:
    """Returns a pattern that matches the text, however it is wrapped or indented."""
    return r'\s*'.join(map(re.escape, ''.join(text.split())))


def locate(text: str, line: int, before: str, right: str,
           after: str) -> tuple[int, int, int] | None:
    """Returns the line and the offsets of `right`, or None if it is missing or ambiguous."""
    pattern = rf'{with_any_space(before)}\s*({with_any_space(right)})\s*{with_any_space(after)}'
    places = [(text.count('\n', 0, found.start(1)) + 1, found.start(1), found.end(1))
              for found in re.finditer(pattern, text)]
    if len(places) > 1:
        places = [place for place in places if abs(place[0] - line) <= LINE_TOLERANCE]
    return min(places, key=lambda place: abs(place[0] - line)) if places else None


def scripts_of(text: str) -> list[str]:
    """Returns the Lua of each script in the header, by its site."""
    function, = TOKEN_FUNCTION.findall(text)
    for name, body in TOKEN_SCRIPT.findall(text):
        text = text.replace(f'std::string_view{{{name}}}', f'R"({function}{body})"')
    scripts = []
    for kind, _, source in SCRIPT.findall(text):
        literals = [raw or plain.encode().decode('unicode_escape')
                    for raw, plain in LITERAL.findall(source)]
        scripts.append(''.join(literals[:-1] if kind == 'Script' else literals))
    return scripts


def wrong_script(text: str, start: int, end: int, wrong: str) -> tuple[int, str]:
    """Returns the site of the first script that the mistake changes, and its digest and text."""
    with_mistake = scripts_of(text[:start] + wrong + text[end:])
    for site, (right_lua, lua) in enumerate(zip(scripts_of(text), with_mistake)):
        if lua != right_lua:
            return site, hashlib.sha1(lua.encode()).hexdigest() + lua
    raise SystemExit(f'Not inside a script: {text[start:end]}')


def read_lists(lists: list[Path]) -> tuple[list[Mistake], list[str]]:
    """Returns the mistakes, and the names of the entries whose sites are gone."""
    mistakes, gone = [], []
    next_site = SCRIPT_LIMIT
    lines = [line.rstrip() for each in lists for line in each.read_text().splitlines()
             if line.strip() and not line.startswith('#')]
    for entry in re.split(r'\n(?! )', '\n'.join(lines)):
        parts = ENTRY.fullmatch(entry)
        if not parts:
            raise SystemExit(f'Not a mistake: "{entry}"')
        name, file, listed_line, before, right, wrong, after, test = parts.groups('')
        source = (PROJECT / (file if file == MARKER else DETAIL + file)).resolve()
        text = source.read_text() if source.is_file() else ''
        place = locate(text, int(listed_line), before, right, after)
        if not place:
            gone.append(name)
            continue
        line, start, end = place
        path = str(source.relative_to(PROJECT))
        if path == SCRIPTS:
            site, script = wrong_script(text, start, end, wrong)
        else:
            site, script = next_site, ''
            next_site += 1
        mistakes.append(Mistake(name, path, line, start, end, wrong.strip(), site, script, test))
    if next_site > SITE_LIMIT:
        raise SystemExit(f'One build has room for {SITE_LIMIT - SCRIPT_LIMIT} C++ mistakes')
    return mistakes, gone


def with_switches(text: str, start: int, end: int, mistakes: list[Mistake]) -> str:
    """Returns text[start:end] with a switch for each C++ mistake. Switches may be nested."""
    if not mistakes:
        return text[start:end]
    first, *others = sorted(mistakes, key=lambda each: (each.start, -each.end))
    for other in others:
        if other.start < first.end < other.end:
            raise SystemExit(f'{first.name} and {other.name} overlap in part: widen one of them')
    inner = [each for each in others if each.start < first.end]
    later = [each for each in others if each.start >= first.end]
    right = with_switches(text, first.start, first.end, inner)
    if text[first.end - 1] == ';':
        condition = f'::mistakes::is_on({first.site})'
        switch = f'{{ if ({condition}) {{ {first.wrong} }} else {{ {right} }} }}'
    else:
        if first.wrong in ('true', 'false'):
            right = f'static_cast<bool>({right})'
        switch = f'::mistakes::pick({first.site}, {right}, {first.wrong})'
    return text[start:first.start] + switch + with_switches(text, first.end, end, later)


def insert_after(pattern: str, addition: str, text: str) -> str:
    found = re.search(pattern, text)
    if not found:
        raise SystemExit(f'The sources no longer match {pattern}: adapt {__file__}')
    return text[:found.end()] + addition + text[found.end():]


def with_listener(cmake_lists: str) -> str:
    return insert_after(r'include\(GoogleTest\)\n',
                        'target_sources(GTest::gtest_main INTERFACE mistakes/listener.cpp)\n',
                        cmake_lists)


def planted_header(path: str, text: str, mistakes: list[Mistake]) -> str:
    """Returns the text of a header with its switches. Line numbers do not change."""
    if path == SCRIPTS:
        sites = iter(range(SCRIPT_LIMIT))
        return SCRIPT.sub(lambda found: found.expand(
            rf'inline const \1 \2 = ::mistakes::script({next(sites)}, \1\3);'), text)
    text = with_switches(text, 0, len(text), [each for each in mistakes if each.path == path])
    if path == COMMANDS:
        text = insert_after(r'Commands& add\(std::span<const std::string_view> words[^{]*\{',
                            ' ::mistakes::record_command(words.data(), words.size());', text)
    return text


def all_files() -> list[str]:
    command = ['git', 'ls-files', '--cached', '--others', '--exclude-standard']
    return subprocess.check_output(command, cwd=PROJECT, text=True).splitlines()


def planted_files() -> list[str]:
    """Returns the files that the copy may change. Needs no git checkout."""
    headers = [str(path.relative_to(PROJECT)) for path in PROJECT.glob('include/**/*.hpp')]
    return [*headers, MARKER, 'tests/CMakeLists.txt']


def make_copy(copy: Path, paths: list[str], mistakes: list[Mistake]) -> None:
    """Writes only the files that differ, so that a later run can reuse the build."""
    for path in paths:
        source, target = PROJECT / path, copy / path
        if not source.is_file():
            continue
        content = source.read_bytes()
        if path.startswith('include/') or path == MARKER:
            content = planted_header(path, content.decode(), mistakes).encode()
        elif path == 'tests/CMakeLists.txt':
            content = with_listener(content.decode()).encode()
        if not target.exists() or target.read_bytes() != content:
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
            target.chmod(source.stat().st_mode)
