"""Runs real programs inside jobs: vim, bash, ssh, rsync, Jupyter, MPICH and torchrun. run.sh calls this."""

import contextlib
import fcntl
import filecmp
import os
import pathlib
import pty
import re
import select
import struct
import subprocess
import sys
import termios
import time

import harness
from harness import PYTHON, ROWEN, WORK, rowen, show

from dev.testbed import wait

PROGRAMS = pathlib.Path(__file__).with_name("programs")
TORCH_PYTHON = os.environ.get("TORCH_PYTHON")


class Terminal:
    """Runs `rowen` in a terminal of 30 rows and 100 columns."""

    def __init__(self, *words):
        self.pid, self.fd = pty.fork()
        if self.pid == 0:
            termios.tcsetwinsize(0, (30, 100))
            os.execve(ROWEN, [ROWEN, *words], os.environ | {"TERM": "xterm"})
        self.unread = b""

    def type(self, keys):
        os.write(self.fd, keys.encode())

    def resize(self, rows, columns):
        fcntl.ioctl(self.fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def expect(self, pattern):
        deadline = time.monotonic() + 60
        while not (found := re.search(pattern.encode(), self.unread)):
            assert select.select([self.fd], [], [], max(deadline - time.monotonic(), 0))[0], (pattern, self.unread)
            self.unread += os.read(self.fd, 65536)
        self.unread = self.unread[found.end():]
        return found

    def exit_code(self):
        with contextlib.suppress(OSError):
            while os.read(self.fd, 65536):
                pass
        assert termios.tcgetattr(self.fd)[3] & termios.ICANON, "the terminal is still in raw mode"
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


def submit(*words):
    return rowen("submit", "--parsable", "--set", f"working_dir={WORK}", *words, good=(0, 3)).strip()


@contextlib.contextmanager
def running(*words):
    job = submit(*words)
    try:
        wait("the job to start", lambda: show(job)["state"] == "running", 60)
        yield job
    finally:
        rowen("cancel", job)


def shell():
    terminal = Terminal("run", "--gpus", "1", "--env", "PS1=ready>", "--pty", "--", "bash", "--norc")
    terminal.expect("ready>")
    return terminal


def behaves_like_ssh():
    terminal = shell()
    terminal.type("stty size\r")
    terminal.expect("30 100")
    terminal.type("sh -c 'trap \"stty size\" WINCH; echo go$?; sleep 99 & wait'\r")
    terminal.expect("go0")
    terminal.resize(40, 120)
    terminal.expect("40 120")
    terminal.type("sh -c 'echo go$?; exec sleep 600'\r")
    terminal.expect("go0")
    terminal.type("\x03")
    terminal.expect("ready>")
    terminal.type("exit $?\r")
    assert terminal.exit_code() == 130


def shows_the_notice_and_leaves():
    terminal = shell()
    terminal.type("echo job=$ROWEN_JOB_ID,$ROWEN_NODE,\r")
    job, node = (word.decode() for word in terminal.expect(r"job=(\d+),(\w+),").groups())
    rowen("node", "drain", node, "--reason", "test")
    terminal.expect(r"the job stops within \d+ s")
    rowen("node", "uncordon", node)
    terminal.type("\r~.")
    assert terminal.exit_code() == 129
    wait("the job to end", lambda: show(job)["state"] in harness.ENDED, 30)


def vim():
    with running("--", "sleep", "600") as job:
        terminal = Terminal("exec", job, "--pty", "--", "vim", "-u", "NONE", "-N", "note.txt")
        terminal.expect("note.txt")
        terminal.type("ihéllo\rworld\x1bkdd:put =&columns\r:wq\r")
        assert terminal.exit_code() == 0
    assert (WORK / "note.txt").read_text() == "world\n100\n"


def ssh_and_rsync():
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", WORK / "key"], check=True)
    (WORK / "ssh_config").write_text(
        f"Host *.rowen\n ProxyCommand {ROWEN} ssh-proxy %n\n IdentityFile {WORK}/key\n BatchMode yes\n"
        " StrictHostKeyChecking no\n UserKnownHostsFile /dev/null\n LogLevel ERROR\n"
    )
    ssh = ["ssh", "-F", f"{WORK}/ssh_config"]
    (WORK / "tree").mkdir()
    (WORK / "tree/data").write_bytes(os.urandom(20_000_000))
    value = 'a "b" \\c $d #e'
    with running("--gpus", "2", "--env", f"ODD={value}", "--", "sleep", "600") as job:
        host = f"{job}.rowen"
        done = subprocess.run([*ssh, host, 'printf %s "$ROWEN_JOB_ID $ODD"; exit 3'], text=True, capture_output=True)
        assert (done.returncode, done.stdout) == (3, f"{job} {value}"), done
        daemon = subprocess.check_output([*ssh, host, "setsid sleep 600 >/dev/null 2>&1 & echo $!"], text=True).strip()
        subprocess.run(["rsync", "-a", "-e", " ".join(ssh), WORK / "tree", f"{host}:{WORK}/synced"], check=True)
        subprocess.run(["scp", "-q", *ssh[1:], f"{host}:{WORK}/synced/tree/data", WORK / "back"], check=True)
        subprocess.run([*ssh, host, f"kill {daemon}"], check=True)
    assert filecmp.cmp(WORK / "tree/data", WORK / "back", shallow=False)


def jupyter():
    server = f"{PYTHON} -m jupyter_server --allow-root --IdentityProvider.token=secret"
    with running("--env", f"HOME={WORK}", "--", "sh", "-c", server) as job:
        port = wait("Jupyter", lambda: re.search(r"localhost:(\d+)", logs_of(job)), 90)[1]
        with subprocess.Popen([ROWEN, "port-forward", job, f":{port}"], text=True, stdout=subprocess.PIPE) as forward:
            try:
                address = forward.stdout.readline().split()[1]
                client = [PYTHON, PROGRAMS / "notebook_client.py", address, "import os; os.environ['ROWEN_JOB_ID']"]
                assert subprocess.check_output(client, text=True, timeout=120).strip() == f"'{job}'"
            finally:
                forward.terminate()


def logs_of(job):
    done = subprocess.run([ROWEN, "logs", job], text=True, capture_output=True, check=True)
    return done.stdout + done.stderr


def batch_script():
    torchrun = f"rowen step -- {TORCH_PYTHON} -m torch.distributed.run --nproc-per-node 1 {PROGRAMS}/torch_sum.py"
    mpi = f"rowen step --mpi --tasks 6 --gpus-per-task 1 -- {PYTHON} {PROGRAMS}/mpi_sum.py"
    script = f"""
        rowen step -- hostname
        for n in 1 2 3 4; do
            rowen step --nodes 1 -- sh -c 'touch at.$ROWEN_NODE; until [ $(ls at.* | wc -l) = 4 ]; do sleep 0.1; done' &
        done
        wait
        {torchrun if TORCH_PYTHON else ""}
        {mpi}
        {mpi} abort || echo aborted with $?
        for rank in 1 5; do
            rowen step --mpi --tasks 6 --gpus-per-task 1 -- sh -c "[ \\$RANK -ge $rank ] || {PYTHON} {PROGRAMS}/mpi_sum.py" ||
                echo incomplete with $?
        done
    """
    job = submit("--batch", "--workers", "4", "--gpus", "8", "--", "bash", "-ec", script)
    harness.wait_for_end(job, 300)
    expected = [os.uname().nodename] * 4 + ["torch 4: 10"] * (4 if TORCH_PYTHON else 0)
    expected += ["mpi 6: 21"] * 6 + ["aborted with 7"] + ["incomplete with 1"] * 2
    assert harness.logs(job, 0).splitlines() == expected, logs_of(job)
    return "with torchrun" if TORCH_PYTHON else "without torchrun"


sys.exit(harness.run_cases("sessions", [
    ("window size, Ctrl-C and the exit code", behaves_like_ssh),
    ("the preemption notice and the escape sequence", shows_the_notice_and_leaves),
    ("vim", vim),
    ("ssh, rsync and scp", ssh_and_rsync),
    ("Jupyter through a forwarded port", jupyter),
    ("a batch script with steps", batch_script),
]))
