"""Trains a linear model for 12 steps in 3 epochs. Usage: train_lightning.py DIRECTORY NODES DEVICES"""

import script

# isort: split
import sys

import lightning
import torch
from rowen.lightning import PreemptionCheckpoint


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def training_step(self, batch, batch_idx):
        script.on_batch()
        # Lightning does not restore the position of a plain data loader, so the data depends on the step instead.
        seed = self.global_step * 100 + batch_idx % 2 * 10 + self.global_rank
        inputs = torch.randn(8, 4, generator=torch.Generator().manual_seed(seed))
        return (self.layer(inputs) - inputs.sum(1, keepdim=True)).square().mean()

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters(), lr=0.1)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]


class Reporter(lightning.Callback):
    """Misses the preempted step unless Lightning moves the checkpoint callback to the end of the list."""

    def on_train_batch_end(self, trainer, module, outputs, batch, batch_idx):
        if batch_idx % 2:
            script.report(step=trainer.global_step)


directory, nodes, devices = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
torch.manual_seed(0)
model, checkpoint = Model(), PreemptionCheckpoint(directory, every_n_steps=5)
trainer = lightning.Trainer(
    accelerator="cpu",
    num_nodes=nodes,
    devices=devices,
    strategy="ddp" if nodes * devices > 1 else "auto",
    max_epochs=3,
    accumulate_grad_batches=2,
    callbacks=[checkpoint, Reporter()],
    logger=False,
    enable_progress_bar=False,
    enable_model_summary=False,
)
loader = torch.utils.data.DataLoader(range(8 * nodes * devices), num_workers=0 if script.IS_UNAWARE else 1)
trainer.fit(model, loader, ckpt_path=checkpoint.latest())
script.report(weights=model.layer.weight.flatten().tolist())
