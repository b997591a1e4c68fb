"""Uses a known amount of memory and CPU time: consume.py MIB CPU_SECONDS [FILE]

Task N uses N + 1 times the memory. With FILE, the program then waits until that file exists.
"""

import os
import pathlib
import sys
import time

memory = b"x" * ((int(os.environ.get("SLURM_PROCID", "0")) + 1) * int(sys.argv[1]) << 20)
while time.process_time() < float(sys.argv[2]):
    sum(range(10_000))
while len(sys.argv) > 3 and not pathlib.Path(sys.argv[3]).exists():
    time.sleep(0.2)
