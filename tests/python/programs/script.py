"""Makes a training program meet its preemptions at fixed batches, and reports events to the test."""

import json
import os
import signal

ATTEMPT = int(os.environ["ROWEN_ATTEMPT"])
RANK = int(os.environ.get("RANK") or os.environ.get("LOCAL_RANK") or 0)
#: For each attempt, the number of the batch during which the test preempts it.
PAUSES = json.loads(os.environ["PAUSES"])
#: This rank receives neither the notice nor SIGTERM, like a node whose notice is late.
IS_UNAWARE = os.environ.get("UNAWARE_RANK") == str(RANK)
if IS_UNAWARE:
    del os.environ["ROWEN_NOTICE_FILE"]
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

batches = 0


def report(**fields):
    os.write(1, f"\nEVENT {json.dumps({'rank': RANK, **fields})}\n".encode())


def on_batch():
    """Blocks in the middle of the chosen batch until SIGTERM has arrived."""
    global batches
    batches += 1
    if PAUSES[ATTEMPT - 1 : ATTEMPT] != [batches] or IS_UNAWARE:
        return
    signals, wakeup = os.pipe()
    os.set_blocking(wakeup, False)
    signal.set_wakeup_fd(wakeup)
    report(paused=ATTEMPT)
    while os.read(signals, 1)[0] != signal.SIGTERM:
        pass
