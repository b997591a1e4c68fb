"""The program of ray.yaml. It runs tasks on the workers' GPUs, and reports which replicas ran them."""

import os
import time

import ray

MIN_GPUS = 2


def square(number: int) -> tuple[int, str]:
    time.sleep(0.5)
    return number * number, os.environ["ROWEN_REPLICA"]


ray.init(address=f"{os.environ['MASTER_ADDR']}:{os.environ['ROWEN_PORT']}")
while ray.cluster_resources().get("GPU", 0) < MIN_GPUS:
    time.sleep(0.2)
task = ray.remote(num_gpus=1)(square)
results = ray.get([task.remote(number) for number in range(20)])
print(f"sum {sum(value for value, _ in results)} from {len({replica for _, replica in results})} replicas")
