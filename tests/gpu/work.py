"""The programs that test_gpu.py runs as jobs. Usage: work.py KIND [PERCENT], where PERCENT is of the GPU's memory."""

import http.server
import json
import os
import pathlib
import signal
import subprocess
import sys
import time

# Under `--stand-in`, a process describes its use of the GPU in a file of this directory.
STAND_IN = pathlib.Path(__file__).with_name("stand-in")


class Cuda:
    def __init__(self):
        import torch

        self.torch = torch
        self.matrix = torch.randn(4096, 4096, device="cuda")
        torch.cuda.synchronize()

    def hold(self, percent):
        size = self.torch.cuda.mem_get_info()[1] * percent // 100
        self.held = self.torch.empty(size, dtype=self.torch.uint8, device="cuda")

    def compute(self):
        for _ in range(20):
            self.matrix @ self.matrix
        self.torch.cuda.synchronize()

    def hang(self):
        self.torch.cuda._sleep(10**13)
        self.torch.cuda.synchronize()

    def assertion(self):
        self.matrix[self.torch.tensor([10**6], device="cuda")].sum().item()

    def illegal_address(self):
        class Beyond:
            # PyTorch cannot check the bounds of memory that another library describes.
            __cuda_array_interface__ = {
                "shape": (2,), "strides": (1 << 42,), "typestr": "<f4", "data": (self.matrix.data_ptr(), False), "version": 2,
            }

        self.torch.as_tensor(Beyond(), device="cuda").fill_(1)
        self.torch.cuda.synchronize()


class StandIn:
    def __init__(self):
        self.use = {}
        self.note(percent=0)

    def note(self, **change):
        self.use.update(change)
        new = STAND_IN / f"{os.getpid()}.new"
        new.write_text(json.dumps(self.use))
        new.rename(new.with_suffix(".json"))

    def hold(self, percent):
        if percent > 100:
            sys.exit("CUDA out of memory")
        self.note(percent=percent)

    def compute(self):
        self.note(is_busy=True)
        time.sleep(0.2)

    def hang(self):
        self.note(is_busy=True)
        time.sleep(1000)

    def assertion(self):
        self.note(xid=43)
        sys.exit("CUDA error: device-side assert triggered")

    def illegal_address(self):
        self.note(xid=31)
        sys.exit("CUDA error: an illegal memory access was encountered")


def say(**facts):
    # One write keeps the lines of several ranks apart.
    os.write(1, f"FACTS {json.dumps({'pid': os.getpid(), **facts})}\n".encode())


def serve(gpu):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            gpu.compute()
            self.send_response(200)
            self.end_headers()

    http.server.HTTPServer(("127.0.0.1", int(os.environ["ROWEN_PORT"])), Handler).serve_forever()


def all_reduce():
    import torch
    import torch.distributed as dist

    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
    dist.init_process_group("nccl")
    ones = torch.ones(1 << 20, device="cuda")
    dist.all_reduce(ones)
    say(sum=ones[-1].item(), uid=os.getuid())
    dist.destroy_process_group()


def peek():
    del os.environ["CUDA_VISIBLE_DEVICES"]
    import torch

    try:
        torch.ones(1, device="cuda")
    except RuntimeError as error:
        return say(has_opened=False, error=str(error))
    say(has_opened=True)


def main(kind, percent="0"):
    if kind in ("all_reduce", "peek"):
        return globals()[kind]()
    gpu = StandIn() if STAND_IN.exists() else Cuda()
    first_kernel = time.time()
    gpu.hold(int(percent))
    say(first_kernel=first_kernel)
    if kind == "serve":
        serve(gpu)
    elif kind == "hold":
        time.sleep(1000)
    elif kind == "busy":
        while True:
            gpu.compute()
    elif kind == "detach":
        command = [sys.executable, __file__, "hold", "5"]
        child = subprocess.Popen(command, start_new_session=True, stdout=subprocess.PIPE, text=True)
        print(child.stdout.readline(), end="", flush=True)
    elif kind == "hang" and os.environ["ROWEN_ATTEMPT"] == "1":
        # As in a training script, the handler cannot run while the kernel does.
        signal.signal(signal.SIGTERM, lambda *_: None)
        gpu.hang()
    elif kind in ("assertion", "illegal_address"):
        getattr(gpu, kind)()


main(*sys.argv[1:])
