"""Snakemake with its Slurm executor plugin. run.sh calls this."""

import pathlib
import sys

import harness
import slurm


def workflow():
    # One workflow covers both outcomes, because every start of Snakemake takes seconds of CPU time.
    slurm.run(
        "snakemake", "gpus", "fails", "--snakefile", slurm.PROGRAMS / "Snakefile", "--keep-going",
        "--executor", "slurm", "--jobs", 2, "--scheduler", "greedy", "--latency-wait", 1,
        "--seconds-between-status-checks", 1, "--slurm-init-seconds-before-status-checks", 1, code=1)
    log = min(pathlib.Path(".snakemake/log").iterdir()).read_text()
    assert pathlib.Path("gpus.txt").exists() and "(Rule: gpus)" in log, log

    job, step, gpus = pathlib.Path("gpus.txt").read_text().split()
    assert step == "0" and len(gpus.split(",")) == 2, (step, gpus)
    assert slurm.field(job, "State,Comment") == "COMPLETED|rule_gpus", slurm.field(job, "State,Comment")

    failed = pathlib.Path("failed.txt").read_text().strip()
    assert f"SLURM-job '{failed}' failed, SLURM status is: 'FAILED'" in log, log
    assert "Failed to retrieve" not in log and "Could not retrieve" not in log, log
    assert "Error in rule fails" in pathlib.Path(f".snakemake/slurm_logs/rule_fails/{failed}.log").read_text()


sys.exit(harness.run_cases("slurm-snakemake", [("a GPU rule succeeds and a failing rule is reported", workflow)]))
