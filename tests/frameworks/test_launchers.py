"""PyTorch's launchers and the libraries above it, held against a machine without Rowen; run.sh --all calls this."""

import sys

import harness
from same import TOOLS, Same, SameInFiller

WHOLE_NODE = {"resources": {"gpus": 8}}
FOUR_GPUS = {"resources": {"gpus": 4}}
TWO_BY_TWO = {"workers": 2, "resources": {"gpus": 2}}
TWO_BY_ONE = {"workers": 2, "resources": {"gpus": 1}}
DEEPSPEED = {"DS_ACCELERATOR": "cpu", "TORCH_EXTENSIONS_DIR": str(TOOLS.parent / "extensions")}

cases = [
    ("torchrun, one worker", Same(
        "torchrun ddp.py", by_hand="torchrun --nproc-per-node 4 ddp.py", job=FOUR_GPUS)),
    ("torchrun, two workers", Same(
        "torchrun ddp.py", by_hand="torchrun --nproc-per-node 4 ddp.py", job=TWO_BY_TWO)),
    ("no launcher, one process a GPU", Same(
        "python ddp.py", by_hand="torchrun --nproc-per-node 4 ddp.py",
        job=TWO_BY_TWO | {"processes_per_worker": 2})),
    ("Accelerator() alone with 8 GPUs", Same("python accelerated.py", job=WHOLE_NODE)),
    ("Accelerator() in a filler", SameInFiller("python accelerated.py")),
    ("accelerate launch, one worker", Same(
        "accelerate launch --multi_gpu --num_processes 2 accelerated.py", job=WHOLE_NODE)),
    ("accelerate launch, two workers", Same(
        "accelerate launch --multi_gpu --num_processes 2 --num_machines 2 --machine_rank $ROWEN_RANK"
        " --main_process_ip $MASTER_ADDR --main_process_port $MASTER_PORT accelerated.py",
        by_hand="accelerate launch --multi_gpu --num_processes 2 accelerated.py", job=TWO_BY_ONE)),
    ("Transformers' Trainer alone with 8 GPUs", Same("python trainer.py", job=WHOLE_NODE)),
    ("Transformers' Trainer in a filler", SameInFiller("python trainer.py")),
    ("Transformers' Trainer by torchrun", Same(
        "torchrun trainer.py", by_hand="torchrun --nproc-per-node 2 trainer.py", job=TWO_BY_ONE)),
    ("Lightning starts its processes", Same("python lit.py 8 1", job=WHOLE_NODE)),
    ("Lightning, a worker a process", Same(
        "python lit.py 1 2", by_hand="python lit.py 2 1", job=TWO_BY_ONE)),
    ("deepspeed --num_gpus", Same(
        "deepspeed --num_gpus 2 sharded.py", job=WHOLE_NODE, env=DEEPSPEED)),
    ("Ultralytics alone with 8 GPUs", Same("python yolo.py", job=WHOLE_NODE)),
]
sys.exit(harness.run_cases("launchers", cases))
