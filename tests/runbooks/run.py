#!/usr/bin/env python3
"""Runs every runbook in docs/guides/emergencies.md against a TLS cluster with running jobs.

Each scenario creates a fault, waits until `rowen status` reports it, runs the page's commands, and waits until the
problem has disappeared. Set ROWEN to the path of the binary. The test needs root, and mounts file systems and filters
packets only in its own namespaces.
"""

import sys

sys.dont_write_bytecode = True

import node_scenarios  # noqa: F401
import page
import replica_scenarios  # noqa: F401
import runner
import team_scenarios  # noqa: F401
import upkeep_scenarios  # noqa: F401

if __name__ == "__main__":
    if errors := page.coverage_errors():
        sys.exit("\n".join(f"error: {page.PAGE.name}: {error}" for error in errors))
    # These scenarios start first, because they wait for minutes until their problems expire.
    slowest = {name: page.SCENARIOS[name] for name in ["old-replicas", "most-replicas-gone"]}
    runner.main(__doc__, slowest | page.SCENARIOS, jobs=5)
