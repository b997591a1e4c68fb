#!/usr/bin/env python3
"""A planted bug: a `partitions` hook that writes a correct file and signals OpenSM, but neither verifies the tables nor
rejects a late run. It takes the flags of examples/market/opensm.py."""

import json
import os
import sys
from pathlib import Path

flags = dict(zip(sys.argv[1::2], map(Path, sys.argv[2::2])))
members = [("0x0001", line.split()[0]) for line in flags["--owner-guids"].read_text().splitlines()]
members += [(node["pkey"], guid) for node in json.load(sys.stdin)["nodes"] for guid in node["guids"]]
draft = flags["--file"].with_suffix(f".{os.getpid()}")
draft.write_text("".join(f"p={key},indx0,defmember=full : {guid};\n" for key, guid in members))
draft.replace(flags["--file"])
os.system(flags["--reload"])
