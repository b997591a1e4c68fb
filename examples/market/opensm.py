#!/usr/bin/env python3
"""A `partitions` hook for OpenSM. Run it on the subnet manager's host, as a user that can signal OpenSM.

It owns OpenSM's partition file, and rewrites the whole file on every run. OpenSM opens the fabric to everyone if it
cannot parse one line, so the file is validated before it replaces the previous one.

It confirms a buyer's node only if this subnet accounts for all of the node's ports, and if the subnet's management keys
prevent the buyer from changing the tables. See docs/guides/leases.md.
"""

import argparse
import fcntl
import json
import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The partition key of each port GUID. A port that is not listed can reach only the subnet manager.
Keys = dict[int, int]
# The `smpquery pkeys` arguments for the tables of each connected port: its own, and that of its switch port.
Routes = dict[int, list[list[str]]]

UFM_CONFIG = "/opt/ufm/files/conf/gv.cfg"
FULL, DEFAULT = 0x8000, 0x7FFF
# Each file puts the subnet manager's port into the next of these partitions. When that port shows the key, OpenSM has
# parsed this file and has finished with all earlier files, which could otherwise still overwrite a verified table.
MARKERS = range(0x0F00, 0x1000)
HEADER = "# Rowen's `partitions` hook rewrites this file. Do not edit it.\nDefault=0x7fff : ALL=limited, SELF=full;\n"
MARKER = re.compile(r"marker=0x(0f[0-9a-f]{2}) : SELF=full;")
MEMBER = re.compile(r"rowen=0x([0-7][0-9a-f]{3}),indx0,ipoib,defmember=full : 0x([0-9a-f]{16});")
LINK = re.compile(r"^CA +(\d+) +\d+ 0x([0-9a-f]{16}) .*? - (SW|CA) +(\d+) +(\d+) 0x", re.MULTILINE)


class HookError(Exception):
    """The run cannot continue."""


@dataclass
class Node:
    """A node to verify."""

    guids: list[int]
    # The state of each port according to the agent: active, down or unused. Rowen 0.5.0 passes none.
    links: dict[int, str]
    has_buyer: bool
    # Why the node is not confirmed yet.
    problem: str = ""


def render(keys: Keys, marker: int) -> str:
    members = (f"rowen={key:#06x},indx0,ipoib,defmember=full : {guid:#018x};\n" for guid, key in sorted(keys.items()))
    return f"{HEADER}marker={marker:#06x} : SELF=full;\n{''.join(members)}"


def parse(text: str) -> tuple[Keys, int] | None:
    """Returns the keys and the marker, unless the text is anything other than a complete file of this hook."""
    first, *lines = text.removeprefix(HEADER).split("\n")
    if not (marker := MARKER.fullmatch(first)):
        return None
    keys = {int(member[2], 16): int(member[1], 16) for line in lines if (member := MEMBER.fullmatch(line))}
    is_valid = 0 not in keys and not any(key in (0, DEFAULT) or key in MARKERS for key in keys.values())
    return (keys, int(marker[1], 16)) if is_valid and text == render(keys, int(marker[1], 16)) else None


def replace(file: Path, text: str) -> None:
    """Writes a file atomically and durably, and reads it back first."""
    draft = file.with_name(f"{file.name}.new")
    with draft.open("w") as out:
        out.write(text)
        out.flush()
        os.fsync(out.fileno())
    if draft.read_text() != text:
        raise HookError(f"{draft} differs from the text that was written")
    draft.replace(file)
    directory = os.open(file.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def tool(*words: str) -> str:
    """Returns the output of a diagnostic program, which is empty if it fails."""
    done = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    return done.stdout if done.returncode == 0 else ""


def read_table(*address: str) -> list[int]:
    return [int(entry, 16) for entry in re.findall(r"0x[0-9a-f]{4}\b", tool("smpquery", "pkeys", *address))]


def discover() -> Routes:
    links = LINK.findall(tool("ibnetdiscover", "--ports"))
    if not links:
        raise HookError("ibnetdiscover found no ports")
    return {int(guid, 16): [[lid], [peer, port]][: 1 + (kind == "SW")] for lid, guid, kind, peer, port in links}


def has_key(address: list[str], key: int | None) -> bool:
    """Whether a port is a full member of this partition, at index 0, and otherwise only a limited default member."""
    table, is_switch = read_table(*address), len(address) == 2
    if is_switch and not table:
        # A switch that cannot enforce partitions has no tables.
        return bool(re.search(r"PartEnforceCap:\.*0$", tool("smpquery", "switchinfo", address[0]), re.MULTILINE))
    used = {entry for entry in table if entry & DEFAULT}
    if key is None:
        return used == {DEFAULT}
    return used == {key | FULL, DEFAULT} and (is_switch or table[0] == key | FULL)


def is_protected(lid: str) -> bool:
    """Whether an adapter's port or a switch ignores management packets that lack the M_Key.

    At level 0, any query returns the key. At level 1, a buyer can still read the whole fabric.
    """
    fields = dict(re.findall(r"^(\w+):\.*(\w+)$", tool("smpquery", "--show_keys", "portinfo", lid), re.MULTILINE))
    return int(fields.get("Mkey", "0"), 16) != 0 and fields.get("ProtectBits") in ("2", "3")


def config_problem(config: Path) -> str:
    """With the default `sa_key`, any host can ask OpenSM for the M_Key. With the default `sm_key`, it can replace OpenSM."""
    try:
        text = config.read_text(errors="replace")
    except OSError as error:
        return f"cannot be private, because {config} is unreadable ({error.strerror}); pass OpenSM's file with --config"
    # OpenSM reads a value up to a comment, and removes one pair of quotes.
    found = re.findall(r"^[ \t]*(s[am]_key|m_key_lease_period)[ \t]+([^#\n]*)", text, re.MULTILINE)
    values = {name: re.sub(r"""^(["'])(.*)\1$""", r"\2", value.strip()) for name, value in found}
    if not re.fullmatch(r"(0x)?0+", values.get("m_key_lease_period", "0")):
        return f"cannot be private, because ports drop their M_Key while OpenSM is down; set `m_key_lease_period 0` in {config}"
    for name in ("sa_key", "sm_key"):
        # Only 64-bit hexadecimal numbers are accepted, because OpenSM keeps the default if it cannot parse a value.
        value = values.get(name, "")
        if not re.fullmatch(r"0x[0-9a-fA-F]{1,16}", value) or int(value, 16) <= 1:
            return f"cannot be private, because {config} lacks a secret `{name}`; set it to a random hexadecimal number"
    return ""


class Subnet:
    """The partition file, and the OpenSM that reads it. The caller holds the lock."""

    def __init__(self, options: argparse.Namespace, version: list[int]) -> None:
        self.options, self.version, self.file = options, version, Path(options.file)
        self.record = self.file.with_name(f"{self.file.name}.version")
        newest, writes = json.loads(self.record.read_text()) if self.record.exists() else ([], 0)
        if version < newest:
            raise HookError(
                f"version {version} is older than {newest}, so this run is from a former leader; if you have "
                f"reverted a restore or replaced the cluster, delete {self.record}"
            )
        self.writes: int = writes
        self.save_version()
        # Every port that has been discovered on this subnet.
        self.ports_file = self.file.with_name(f"{self.file.name}.ports")
        words = self.ports_file.read_text().split() if self.ports_file.exists() else []
        self.known_ports = {int(word, 16) for word in words}
        text = self.file.read_text(errors="replace") if self.file.exists() else ""
        self.current = parse(text)
        if text and not self.current:
            replace(self.file.with_name(f"{self.file.name}.replaced"), text)

    def save_version(self) -> None:
        replace(self.record, json.dumps([self.version, self.writes]))

    def write(self, keys: Keys) -> None:
        self.writes += 1
        # A stalled OpenSM still shows an old marker, which the rotation would eventually repeat.
        if MARKERS[self.writes % len(MARKERS)] | FULL in read_table("--Direct", "0"):
            self.writes += 1
        marker = MARKERS[self.writes % len(MARKERS)]
        text = render(keys, marker)
        if parse(text) != (keys, marker):
            raise HookError("the input contains an invalid key or GUID")
        self.save_version()
        replace(self.file, text)
        self.current = keys, marker

    def reload(self) -> None:
        if subprocess.run(self.options.reload, shell=True, stdout=sys.stderr, check=False).returncode != 0:
            raise HookError(f"`{self.options.reload}` failed; check that OpenSM is running")

    def is_loaded(self) -> bool:
        return self.current is not None and self.current[1] | FULL in read_table("--Direct", "0")

    def remember(self, routes: Routes) -> None:
        if not self.known_ports.issuperset(routes):
            self.known_ports.update(routes)
            replace(self.ports_file, "".join(f"{guid:#018x}\n" for guid in sorted(self.known_ports)))

    def absence_problem(self, node: Node, guid: int) -> str:
        """Why a port that discovery has not found prevents the node's confirmation. Empty if it does not."""
        link, is_known = node.links.get(guid, "in an unknown state"), guid in self.known_ports
        port = f"has the port {guid:#018x}, which is {link}"
        if is_known and link == "active":
            # The port may still have a buyer's key, so the node cannot return to the owner either.
            return f"{port} but does not answer; if it has moved to another subnet, remove it from {self.ports_file}"
        # OpenSM programs a disconnected port before it activates the port, but only on its own subnet.
        if not node.has_buyer or link == "unused" or (is_known and link == "down"):
            return ""
        return f"{port} and was not found on this subnet; a buyer could share another fabric through it"

    def problem(self, node: Node, keys: Keys, routes: Routes) -> str:
        """Why a node cannot be confirmed. Empty if it can."""
        tables = [(address, keys.get(guid)) for guid in node.guids for address in routes.get(guid, [])]
        if (node.has_buyer and not tables) or not all(has_key(address, key) for address, key in tables):
            return "has wrong partition tables or no connected port, or OpenSM has `part_enforce off`"
        for guid in node.guids:
            if guid not in routes and (problem := self.absence_problem(node, guid)):
                return problem
        if not node.has_buyer:
            return ""
        for lid in sorted({address[0] for address, _ in tables}):
            if not is_protected(lid):
                return f"cannot be private, because LID {lid} is unprotected; set `m_key` and `m_key_protection_level 2`"
        return config_problem(Path(self.options.config))

    def verify(self, left: dict[str, Node], keys: Keys, timeout_s: float) -> None:
        """Waits until OpenSM has applied the file to these nodes, and removes each node for which it has.

        Each node is reported at once, so that a large fabric makes progress even if Rowen stops the run.
        """
        deadline = time.monotonic() + timeout_s
        while not self.is_loaded():
            if time.monotonic() >= deadline:
                raise HookError(f"OpenSM has not applied {self.file}; check that it is the master and reads this file")
            time.sleep(0.1)
        while left:
            routes = discover()
            self.remember(routes)
            for name, node in sorted(left.items()):
                node.problem = self.problem(node, keys, routes)
                if not node.problem:
                    del left[name]
                    print(f"done {name}", flush=True)
            if not left or time.monotonic() >= deadline:
                break
            time.sleep(0.5)


def apply(options: argparse.Namespace, request: dict[str, Any]) -> bool:
    subnet, owner = Subnet(options, request["version"]), int(request["owner_pkey"], 16)
    lines = Path(options.owner_guids).read_text("utf-8-sig").splitlines() if options.owner_guids else []
    fixed = {int(word, 16): owner for line in lines for word in line.partition("#")[0].split()}
    keys: Keys = {}
    to_verify, failed = {}, set()
    for node in request["nodes"]:
        guids, key = [int(guid, 16) for guid in node["guids"]], node["pkey"] and int(node["pkey"], 16)
        # An agent that reports the GUID of a storage server must not take that server into a buyer's partition.
        if key != owner and not fixed.keys().isdisjoint(guids):
            print(f"{node['name']} has a GUID that is in {options.owner_guids}", file=sys.stderr)
            failed.add(node["name"])
        elif node["verify"]:
            links = {int(guid, 16): state for guid, state in node.get("links", {}).items()}
            to_verify[node["name"]] = Node(guids, links, has_buyer=bool(key) and key != owner)
        keys |= dict.fromkeys(guids, key) if key else {}
    keys |= fixed

    previous = subnet.current[0] if subnet.current else None
    if options.standby:
        subnet.write(keys)
        return True
    try:
        if previous == keys and subnet.is_loaded():
            subnet.verify(to_verify, keys, 0)
        if previous != keys or to_verify or not subnet.is_loaded():
            subnet.write(keys)
            subnet.reload()
            subnet.verify(to_verify, keys, options.timeout)
    finally:
        # Only the failed nodes return to the previous file, because Rowen proceeds with the others. A port that must be
        # in no partition stays there, and an invalid file is never restored.
        undone = {guid for one in to_verify.values() for guid in one.guids if guid in keys and guid not in fixed}
        is_written = subnet.current is not None and subnet.current[0] == keys
        if is_written and previous is not None and any(previous.get(guid) != keys[guid] for guid in undone):
            kept = {guid: key for guid, key in keys.items() if guid not in undone}
            subnet.write(kept | {guid: previous[guid] for guid in undone if guid in previous})
            subnet.reload()
    for name, one in sorted(to_verify.items()):
        print(f"{name} {one.problem}", file=sys.stderr)
    return not to_verify and not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--file", default="/etc/opensm/partitions.conf", help="default: %(default)s")
    parser.add_argument("--config", default="/etc/opensm/opensm.conf", help="OpenSM's options; default: %(default)s")
    parser.add_argument("--reload", default="pkill -HUP -x opensm", help="signals OpenSM; default: %(default)s")
    parser.add_argument("--owner-guids", help="a file with the owner's other port GUIDs, such as those of storage")
    parser.add_argument("--timeout", type=float, default=20, help="seconds to wait for the tables; default: 20")
    parser.add_argument("--standby", action="store_true", help="only write the file, for a standby subnet manager")
    options = parser.parse_args()
    try:
        # UFM keeps gv.cfg in the directory above that of the partition file.
        if Path(options.file).resolve().parent.parent.joinpath("gv.cfg").exists() or Path(UFM_CONFIG).exists():
            raise HookError("UFM manages this subnet, and would overwrite the partitions; use a hook for UFM's API")
        request = json.load(sys.stdin)
        # The kernel releases the lock of a killed run.
        with open(f"{options.file}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            return 0 if apply(options, request) else 1
    except (HookError, OSError, ValueError) as error:
        print(f"partitions: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
