#!/usr/bin/env python3
"""Counts the public names of the reference. Fails if a name has no comment, cannot be linked to, or is in no test; if
the members of an aggregate have changed; or if docs/api.md does not list exactly the public functions and types.

check_reference.py <folder of the tests> <tag file> <folder of Doxygen's XML>

Programs rely on public names. One that goes away breaks a test, so each must be used by one. The tag file has what the
reference can be linked to. The XML has all that Doxygen found in the public headers, each with its comment.
"""
import functools
import pathlib
import re
import sys
import xml.etree.ElementTree as xml

tests, tag_file, xml_folder = map(pathlib.Path, sys.argv[1:])
api_page = tests.resolve().parent / "docs" / "api.md"

# Programs rely on the order of these members: a new one goes to the end.
AGGREGATES = """
Address: host port;
CacheEntry: value ttl;
CacheTerms: max_wait when_away refresh_after refresh_before;
Credentials: username password;
EndedWait: kind name duration error message;
Endpoint: host port unix_socket sentinel cluster tls username password database client_name connect_timeout
    command_timeout retry_for max_idle origin credentials key_namespace
    allow_eviction;
Event: kind name id duration reason error message failing_since;
HeldLock: name owner time_left kind is_stand_in;
NodeStatus: address works failing_since error reason;
Options: expire auto_renewal max_hold min_hold signal_expire deferred_unlock local_handoffs id id_prefix key_prefix
    signal_prefix fencing fence_prefix replicas on_lost on_error on_event on_wait_ended
    allow_eviction;
Replicas: min_acks timeout;
Reply: kind integer text elements;
Sentinel: addresses master_name username password;
Stats: acquired contended timed_out released renewed renewals_failed lost abandoned reconnects total_wait longest_wait
    total_hold longest_hold failed;
Tls: ca_file cert_file key_file server_name insecure;
"""

# These are using-declarations, which Doxygen may report as members. docs/api.md lists the function under Lock.
INHERITED = {"Semaphore::reset()", "SharedLock::reset()"}
# Programs must not name these base classes, so docs/api.md lists their members under Lock.
BASES_OF_LOCK = {"BasicLock", "GuardingLock"}


def text_of(element, *children):
    return "".join("".join(part.itertext()) for child in children for part in element.findall(child)).strip()


def tagged():
    """The names that the tag file has."""
    for compound in xml.parse(tag_file).getroot().iter("compound"):
        if compound.get("kind") not in ("class", "struct", "namespace", "file"):
            continue
        scope = ""
        if compound.get("kind") != "file":
            scope = compound.findtext("name") + "::"
            yield compound.findtext("name")
        for member in compound.findall("member"):
            yield scope + member.findtext("name")
            # An enumerator of a scoped enumeration stands beside it in the tag file.
            if member.get("kind") == "enumeration":
                for value in member.findall("enumvalue"):
                    yield f"{scope}{member.findtext('name')}::{value.text}"


def described():
    """(name, whether it has a comment) of all that is public; overloads come one by one."""
    for file in sorted(xml_folder.glob("*.xml")):
        for compound in xml.parse(file).getroot().iter("compounddef"):
            kind, scope = compound.get("kind"), compound.findtext("compoundname")
            if kind in ("class", "struct"):
                yield scope, has_comment(compound)
            elif kind not in ("namespace", "file"):
                continue
            for member in compound.iter("memberdef"):
                if member.get("prot") != "public" or (kind == "file" and member.get("kind") != "define"):
                    continue
                if member.get("kind") == "friend" and member.findtext("type").startswith("friend class"):
                    continue
                name = member.findtext("name") if kind == "file" else f"{scope}::{member.findtext('name')}"
                yield name, has_comment(member)
                for value in member.findall("enumvalue"):
                    yield f"{name}::{value.findtext('name')}", has_comment(value)


def aggregates():
    """The public ones, each with its members in their order."""
    for file in xml_folder.glob("structredis__lock_1_1*.xml"):
        members = xml.parse(file).findall(".//memberdef[@kind='variable']")
        members.sort(key=lambda member: int(member.find("location").get("line")))
        yield file.stem.split("_1_1")[-1] + ": " + " ".join(member.findtext("name") for member in members) + ";"


def signature(scope, name, parameters):
    """Identifies an overload by the names of its parameters. One entry covers both orders of an operator's operands."""
    return f"{scope}{name}({', '.join(sorted(parameters) if name.startswith('operator') else parameters)})"


def needs_entry(function):
    """Destructors, and functions that are deleted or are the default copy or move, need no entry in docs/api.md."""
    declaration = function.findtext("argsstring")
    copies_or_moves = declaration.endswith("=default") and function.find("param") is not None
    return not (function.findtext("name").startswith("~") or declaration.endswith("=delete") or copies_or_moves)


def declared_api():
    """Yields the public types and functions of the headers, without the namespace."""
    for file in xml_folder.glob("*.xml"):
        for compound in xml.parse(file).getroot().iter("compounddef"):
            namespace, _, owner = compound.findtext("compoundname").partition("::")
            if namespace != "redis_lock" or compound.get("kind") not in ("class", "struct", "namespace"):
                continue
            if owner in BASES_OF_LOCK:
                owner = "Lock"
            if owner:
                yield owner
            scope = owner + "::" if owner else ""
            for member in compound.findall(".//memberdef[@prot='public']"):
                name = member.findtext("name")
                if member.get("kind") in ("enum", "typedef"):
                    yield scope + name
                elif member.get("kind") == "function" and needs_entry(member):
                    yield signature(scope, name, [one.findtext("declname", "") for one in member.findall("param")])


def listed_overloads(scope, entry):
    """Yields the overloads that an entry such as `bool f(int a = 0[, b])` stands for."""
    name, parameters = re.fullmatch(r"(?:[^(]* )?([^ (]+)\((.*)\)", entry).groups()
    for form in (re.sub(r"\[.*\]", "", parameters), re.sub(r"[\[\]]", "", parameters)):
        yield signature(scope, name, [one.partition("=")[0].split()[-1] for one in form.split(",") if one])


def listed_api():
    """Yields the types and functions in the headings of docs/api.md, and in the first column of its tables.

    A heading of one word names a class, and the functions under it are its members. Under any other heading, the
    functions are free functions.
    """
    for section in api_page.read_text(encoding="utf-8").split("\n## ")[1:]:
        heading = section.splitlines()[0]
        scope = heading + "::" if heading.isidentifier() else ""
        if scope:
            yield heading
        first_column = " ".join(re.findall(r"^\|([^|]*)", section, flags=re.MULTILINE))
        for entry in re.findall("`([^`]*)`", first_column):
            if entry.endswith(")"):
                yield from listed_overloads(scope, entry)
            else:
                yield scope + entry


def has_comment(element):
    return bool(text_of(element, "briefdescription", "detaileddescription"))


def last_word(name):
    return name.split("::")[-1]


def public_members():
    """Yields the scope and the XML element of each public member."""
    for file in xml_folder.glob("*.xml"):
        for compound in xml.parse(file).getroot().iter("compounddef"):
            for member in compound.findall(".//memberdef[@prot='public']"):
                yield compound.findtext("compoundname"), member


@functools.cache
def used_fields(struct):
    """Returns the members that the tests use on an object of this struct.

    An object is recognised by its name: that of a variable or function which the same file or a public header declares
    with the struct in its type, or that of an `auto` variable which is initialised from one of these.
    """
    mention = re.compile(rf"\b{struct}\b")
    public = {struct} | {member.findtext("name") for _, member in members if mention.search(text_of(member, "type"))}
    fields = set()
    for source in sources.values():
        objects = public | set(re.findall(rf"\b{struct}[>&*]* (\w+)", source))
        for variable, value in re.findall(r"\bauto&? (\w+) [=:]\s+([\w:.]+)", source):
            if objects.intersection(re.findall(r"\w+", value)[-1:]):
                objects.add(variable)
        access = r"(?:\(\)|\{\}|\[\w+\]|\.front\(\))?(?:\.|->|::)"
        fields.update(re.findall(rf"\b(?:{'|'.join(objects)}){access}(\w+)", source))
    return fields


def is_tested(name):
    """An enumerator counts only with its enumeration, and a field only with its struct. Other names count alone."""
    scope, _, word = name.rpartition("::")
    if kinds.get(scope) == "enum":
        return re.search(rf"\b{last_word(scope)}::{word}\b", code) is not None
    if kinds.get(name) == "variable" and scope != "redis_lock":
        return word in used_fields(last_word(scope))
    return word in used


sources = {path: re.sub("//.*", "", path.read_text(encoding="utf-8")) for path in tests.rglob("*.[ch]pp")}
code = "".join(sources.values())
used = set(re.findall(r"(?:::|\.|->|\b(?=REDIS_LOCK_|\w+\())(\w+)", code))
members = list(public_members())
kinds = {f"{scope}::{member.findtext('name')}": member.get("kind") for scope, member in members}
linked = set(tagged())
found = list(described())
names = {name for name, _ in found}
ordinary = {name for name in names if last_word(name).isidentifier()}  # no operators and destructors

complaints = [f"has no comment: {name}" for name, has in found if not has]
complaints += [f"the reference cannot be linked to by: {name}" for name in sorted(names - linked)]
complaints += [f"public, but in no test: {name}" for name in sorted(ordinary) if not is_tested(name)]
complaints += [f"other members than programs rely on: {one}" for one in aggregates() if one not in " ".join(AGGREGATES.split())]
complaints += [f"in a test, but not in the reference: {name}"
               for name in sorted(set(re.findall(r"\bredis_lock::(?!detail\b)(operator[=!]=|\w+)", code)) - set(map(last_word, names)))]
declared, listed = set(declared_api()) - INHERITED, set(listed_api())
complaints += [f"public, but not in its section of docs/api.md: {name}" for name in sorted(declared - listed)]
complaints += [f"in docs/api.md, but not in the headers: {name}" for name in sorted(listed - declared)]
print(*complaints, sep="\n", end="\n" if complaints else "")
print(f"{len(names)} public names ({len(found)} with overloads), {sum(has for _, has in found)} of these with a comment")
sys.exit(bool(complaints))
