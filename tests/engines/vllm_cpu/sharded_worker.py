"""A CPU worker for vLLM that divides the feed-forward layers among the nodes, and sums their results with Gloo."""

import torch.distributed
import torch_worker
from transformers import AutoConfig
from vllm import distributed


class Worker(torch_worker.Worker):
    def init_device(self):
        super().init_device()
        # The model has 9 attention heads, which are not divided. vLLM is told an even number.
        self.shape = AutoConfig.from_pretrained(self.model_config.model)
        self.head_size = self.shape.hidden_size // self.shape.num_attention_heads
        size, method = self.parallel_config.world_size, self.distributed_init_method
        distributed.init_distributed_environment(size, self.rank, method, self.local_rank, "gloo")
        distributed.ensure_model_parallel_initialized(size, 1)

    def load_model(self, **options):
        super().load_model(**options)
        for name, weight in self.weights.items():
            if ".mlp." in name:
                shards = weight.chunk(self.parallel_config.world_size, dim=int("down" in name))
                self.weights[name] = shards[self.rank].clone()

    def project(self, x, name):
        result = super().project(x, name)
        if name.endswith("mlp.down"):
            torch.distributed.all_reduce(result)
        return result
