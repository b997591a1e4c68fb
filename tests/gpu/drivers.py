"""What the GPUs do according to a source other than Rowen: `nvidia-smi`, or the record behind the NVML stand-in."""

import json
import shutil
import subprocess
import threading
import time
from pathlib import Path


class Smi:
    is_real = True
    env = {}

    def query(self, what, fields):
        command = ["nvidia-smi", f"--query-{what}={fields}", "--format=csv,noheader,nounits"]
        lines = subprocess.run(command, text=True, stdout=subprocess.PIPE, check=True, timeout=30).stdout.splitlines()
        return [[cell.strip() for cell in line.split(",")] for line in lines if line.strip()]

    def gpus(self):
        """The UUID, the model and the MiB of each GPU."""
        rows = self.query("gpu", "uuid,name,memory.total")
        if not all(mib.isdigit() for _, _, mib in rows):
            raise SystemExit("error: these checks need GPUs that report their own memory")
        return sorted((uuid, name, int(mib)) for uuid, name, mib in rows)

    def pids(self):
        return {int(pid) for [pid] in self.query("compute-apps", "pid")}

    def used_mib(self):
        """The memory in use on the fullest GPU."""
        return max(int(mib) for [mib] in self.query("gpu", "memory.used"))

    def version(self):
        return self.query("gpu", "driver_version")[0][0]


class StandIn:
    """One GPU, whose processes are the live ones that have a file from work.py."""

    is_real = False
    MIB = 81_920

    def __init__(self, directory, library):
        self.files, self.answers = directory / "stand-in", directory / "answers.json"
        self.files.mkdir()
        self.files.chmod(0o777)
        shutil.copy(library, directory / "libnvidia-ml.so.1")
        self.env = {"LD_LIBRARY_PATH": str(directory), "NVML_ANSWERS": str(self.answers)}
        self.xids, self.written = {}, None
        self.update()
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self):
        while self.files.exists():
            self.update()
            time.sleep(0.05)

    def update(self):
        uses = {int(file.stem): json.loads(file.read_text()) for file in self.files.glob("*.json")}
        self.xids.update({pid: [0, use["xid"]] for pid, use in uses.items() if "xid" in use})
        uses = {pid: use for pid, use in uses.items() if Path(f"/proc/{pid}/exe").exists()}
        self.mib = {pid: 500 + self.MIB * use["percent"] // 100 for pid, use in uses.items()}
        gpu = {"uuid": "GPU-1", "name": "Stand-in", "pci": "00000000:01:00.0", "fields": {"230": 0}}
        gpu.update(memory_mib=[self.MIB, self.used_mib()], programs=sorted(self.mib), programs_mib=self.mib)
        gpu["load_percent"] = 100 * any("is_busy" in use for use in uses.values())
        text = json.dumps({"gpus": [gpu], "driver_version": "580", "xids": list(self.xids.values())}, sort_keys=True)
        if text != self.written:
            self.written = text
            self.answers.with_suffix(".new").write_text(text)
            self.answers.with_suffix(".new").rename(self.answers)

    def gpus(self):
        return [("GPU-1", "Stand-in", self.MIB)]

    def pids(self):
        return set(self.mib)

    def used_mib(self):
        return sum(self.mib.values())

    def version(self):
        return "stand-in"
