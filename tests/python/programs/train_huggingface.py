"""Trains a tiny, randomly initialized GPT-2 for 12 steps in 3 epochs. Usage: train_huggingface.py DIRECTORY NODES"""

import script

# isort: split
import sys

import torch
import transformers
from rowen.huggingface import PreemptionCallback, latest_checkpoint


class Reporter(transformers.TrainerCallback):
    def on_optimizer_step(self, args, state, control, **kwargs):
        script.report(step=state.global_step + 1)


directory, nodes = sys.argv[1], int(sys.argv[2])
torch.manual_seed(0)
sizes = {"vocab_size": 16, "n_positions": 8, "n_embd": 8, "n_layer": 1, "n_head": 1}
dropout = {"resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0}
model = transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes, **dropout, bos_token_id=0, eos_token_id=0))
model.register_forward_pre_hook(lambda *_: script.on_batch())
args = transformers.TrainingArguments(
    directory,
    use_cpu=True,
    num_train_epochs=3,
    per_device_train_batch_size=1,
    gradient_accumulation_steps=2,
    learning_rate=0.01,
    save_steps=5,
    save_total_limit=1,
    dataloader_num_workers=0 if script.IS_UNAWARE else 1,
    disable_tqdm=True,
)
data = [{"input_ids": row, "labels": row} for row in torch.randint(16, (8 * nodes, 8))]
trainer = transformers.Trainer(model, args, train_dataset=data, callbacks=[Reporter(), PreemptionCallback()])
trainer.train(resume_from_checkpoint=latest_checkpoint(directory))
script.report(weights=model.lm_head.weight.flatten().tolist())
