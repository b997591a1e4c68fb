"""torchrun and Lightning under `srun`. run.sh calls this."""

import os
import re
import sys

import harness
import slurm
from same import told

from dev.testbed import free_port, wait


def torchrun():
    job = slurm.sbatch("torchrun.sbatch", free_port(), slurm.FRAMEWORK_PROGRAMS / "torch_sum.py")
    text = slurm.completed_output(job)
    assert re.findall(r"torch (\d+): (\d+)", text) == [("4", "10")] * 4, text


def lightning():
    job = slurm.sbatch("lightning.sbatch", slurm.FRAMEWORK_PROGRAMS / "lit.py", 1, 2)
    found = told(slurm.completed_output(job))
    assert found == [{"rank": rank, "processes": 2, "steps": 6} for rank in (0, 1)], found


def lightning_requeues():
    job = slurm.sbatch("lightning.sbatch", slurm.PROGRAMS / "lit_requeue.py")
    wait("both ranks to train", lambda: len(told(slurm.output(job))) == 2, slurm.LIMIT_S)
    slurm.run("scancel", "--signal=USR1", job)
    found = told(slurm.completed_output(job))
    assert {(facts["environment"], facts["processes"]) for facts in found} == {("SLURMEnvironment", 2)}, found
    resumed = found[1]["first_step"]
    starts = [(facts["rank"], facts["first_step"]) for facts in found]
    assert resumed > 0 and starts == [(0, 0), (0, resumed), (1, 0), (1, resumed)], found
    return f"resumed at step {resumed}"


os.environ["PYTHONPATH"] = str(slurm.FRAMEWORK_PROGRAMS)
sys.exit(harness.run_cases("slurm-launchers", [
    ("torchrun sums four ranks on two nodes", torchrun),
    ("Lightning trains on two nodes", lightning),
    ("Lightning requeues itself on USR1 and resumes", lightning_requeues),
]))
