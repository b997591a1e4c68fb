"""The long training run of together.py, its failures, and the check that it never loses its place."""

from collections import defaultdict
from itertools import pairwise

from dev.testbed import ROWEN, check

NAME = "long"
WORKERS, GPUS = 2, 2
FILLER_NOTICE_S, START_S = 30, 5
# The test makes an attempt crash or hang by creating a file.
SCRIPT = """
"$1" checkpoint
while [ ! -e "$0/hang.$ROWEN_ATTEMPT" ]; do
  [ "$RANK" = 0 ] && [ -e "$0/crash.$ROWEN_ATTEMPT" ] && exit 1
  echo step
  sleep 1
done
exec sleep infinity
"""


class LongRun:
    def __init__(self, fleet, customers):
        self.fleet = fleet
        # The attempts that the test has interrupted, and the node that each has lost, if any.
        self.interrupted = {}
        command = customers.journaled(NAME, "sh", "-c", SCRIPT, fleet.directory, ROWEN)
        spec = {"name": NAME, "queue": "pretraining", "workers": WORKERS, "resources": {"gpus": GPUS}, "command": command}
        spec |= {"restarts": 100, "progress": {"timeout": "20s", "restarts": 100}}
        fleet.run("queue", "set", "pretraining", "--guarantee", WORKERS * GPUS)
        fleet.run("submit", fleet.write("long.json", spec))
        self.await_attempt(1)

    def attempts(self):
        """Returns the journal's entries for each attempt."""
        found = defaultdict(list)
        for entry in self.fleet.journal():
            if entry.name == NAME:
                found[entry.attempt].append(entry)
        return found

    def latest(self):
        """Returns the number and the nodes of the latest attempt."""
        number, entries = max(self.attempts().items())
        return number, sorted({entry.node for entry in entries})

    def await_attempt(self, number):
        has_started = lambda: len(self.attempts()[number]) == WORKERS * GPUS
        self.fleet.until(f"attempt {number} of the long run", has_started)

    def fail(self, kind):
        number, _ = self.latest()
        self.interrupted[number] = None
        (self.fleet.directory / f"{kind}.{number}").touch()
        self.await_attempt(number + 1)

    def loses(self, node):
        """Announces a fault of a node. Returns the attempt that must follow, if the run has that node."""
        number, nodes = self.latest()
        if node not in nodes:
            return None
        self.interrupted[number] = node
        return number + 1

    def check(self):
        """The run keeps its healthy nodes, and no other job starts on them between two attempts.

        After repeated crashes or hangs, it may move to idle nodes or to those of fillers. It keeps its old nodes until it
        has chosen the new ones, at most a filler's grace period before it restarts.
        """
        check(self.fleet.json("job", "show", NAME)["state"] == "running", "the long run is not running")
        others = [entry for entry in self.fleet.journal() if entry.name not in (NAME, "filler")]
        for (number, old), (_, new) in pairwise(sorted(self.attempts().items())):
            check(number in self.interrupted, f"attempt {number} of the long run ended without a fault")
            lost = self.interrupted[number]
            healthy = {entry.node for entry in old} - {lost}
            left = healthy - {entry.node for entry in new}
            check(not (lost and left), f"after the loss of {lost}, the long run also left {left}")
            for entry in others:
                until = new[0].time - (FILLER_NOTICE_S + START_S if entry.node in left else 0)
                is_taken = entry.node in healthy and old[0].time < entry.time < until
                check(not is_taken, f"another job took the long run's GPUs after attempt {number}: {entry}")
