"""Starts one GPU actor per node of a Ray cluster: `ray_driver.py ADDRESS PORT NODES`."""

import json
import os
import sys

import ray


@ray.remote(num_gpus=1)
class Worker:
    def square(self, number: int) -> tuple[int, str]:
        return number * number, os.environ["SLURMD_NODENAME"]


address, port, nodes = sys.argv[1:]
ray.init(f"{address}:{port}", _node_ip_address=address)
workers = [Worker.remote() for _ in range(int(nodes))]
print("results", json.dumps(ray.get([worker.square.remote(3 + index) for index, worker in enumerate(workers)])))
