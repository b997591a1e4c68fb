"""Trains on two nodes until Lightning requeues the job. After the restart, trains for three more steps."""

import os
import signal
import time

import lightning
import torch
from lit import Adder
from told import tell
from torch.utils.data import DataLoader


class Progress(lightning.Callback):
    def on_train_start(self, trainer: lightning.Trainer, _module: Adder) -> None:
        self.first_step = trainer.global_step
        # Lightning bypasses SIGTERM under Slurm, so the test would have to wait for SIGKILL.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def on_train_batch_end(self, trainer: lightning.Trainer, *_: object) -> None:
        if trainer.global_step - self.first_step == 3:
            tell(
                rank=trainer.global_rank, processes=trainer.world_size, first_step=self.first_step,
                environment=type(trainer.strategy.cluster_environment).__name__)
            trainer.should_stop = int(os.environ.get("SLURM_RESTART_COUNT", 0)) > 0
        time.sleep(0.1)


lightning.Trainer(
    accelerator="cpu", devices=1, num_nodes=2, strategy="ddp", max_epochs=-1, callbacks=[Progress()],
    logger=False, enable_checkpointing=False, enable_progress_bar=False, enable_model_summary=False,
).fit(Adder(), DataLoader(torch.randn(24, 4), 2))
