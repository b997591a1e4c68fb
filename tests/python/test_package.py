"""The installed wheel, and its agreement with the rest of the repository."""

import importlib.metadata
import json
import re
import sys
from pathlib import Path

import pytest
import rowen

ROOT = Path(__file__).resolve().parents[2]
SCHEMAS = json.loads((ROOT / "api/openapi.json").read_text())["components"]["schemas"]
RENAMED = {"ArrayTask": "TaskOfView", "Identity": "WhoAmIResponse", "Quotes": "GetQuoteResponse"}
RELEASED = "Filler Instance Job Lease LeasedNode LogGap LogLine Plan Quote Reason Replica Submitted Task".split()


def test_the_wheel_is_installed_outside_the_checkout():
    package = Path(rowen.__file__).resolve().parent
    assert Path(sys.prefix).resolve() in package.parents and ROOT not in package.parents
    assert (package / "py.typed").exists()
    assert importlib.metadata.requires("rowen") is None


def test_the_version_is_that_of_the_workspace():
    version = re.search(r'\[workspace.package\]\nversion = "(.+)"', (ROOT / "Cargo.toml").read_text())[1]
    assert rowen.__version__ == importlib.metadata.version("rowen") == version


@pytest.mark.parametrize("name", [*RENAMED, *RELEASED, "JobInput", "LabelRuleInput"])
def test_a_type_has_the_fields_of_its_schema(name):
    schema = SCHEMAS[RENAMED.get(name) or (name if name in SCHEMAS else f"{name}View")]
    declared = getattr(rowen.types, name)
    assert set(declared.__annotations__) == set(schema["properties"])
    assert declared.__required_keys__ == set(schema["required"])
