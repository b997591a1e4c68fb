"""A vLLM platform plugin that selects the worker in torch_worker.py instead of vLLM's compiled CPU kernels."""


def register():
    return "torch_platform.TorchPlatform"


def __getattr__(name):
    # vLLM imports this module while it is importing `vllm.platforms`, so the class is defined on first use.
    if name != "TorchPlatform":
        raise AttributeError(name)
    from vllm.platforms.cpu import CpuPlatform

    class TorchPlatform(CpuPlatform):
        @classmethod
        def check_and_update_config(cls, config):
            if config.parallel_config.worker_cls == "auto":
                config.parallel_config.worker_cls = "torch_worker.Worker"
            config.scheduler_config.async_scheduling = False

        @classmethod
        def update_block_size_for_backend(cls, config):
            pass

        @classmethod
        def import_kernels(cls):
            pass

    globals()[name] = TorchPlatform
    return TorchPlatform
