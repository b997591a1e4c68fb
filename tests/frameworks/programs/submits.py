"""submitit's `AutoExecutor` where there is no `sbatch`: it starts its jobs as processes of this machine."""

import os
import tempfile

import submitit
from told import tell


def main() -> None:
    # The comparison with Slurm installs Slurm's own commands in these directories.
    os.environ["PATH"] = ":".join(one for one in os.environ["PATH"].split(":") if one not in ("/bin", "/usr/bin"))
    with tempfile.TemporaryDirectory() as folder:
        executor = submitit.AutoExecutor(folder)
        executor.update_parameters(timeout_min=2)
        jobs = executor.map_array(pow, [2, 3], [2, 2])
        tell(rank=0, cluster=executor.cluster, results=[job.result() for job in jobs])


if __name__ == "__main__":
    main()
