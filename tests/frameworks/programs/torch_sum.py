"""Sums the numbers of all PyTorch ranks, counted from 1."""

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
total = torch.tensor(dist.get_rank() + 1)
dist.all_reduce(total)
print(f"torch {dist.get_world_size()}: {total.item()}")
dist.destroy_process_group()
