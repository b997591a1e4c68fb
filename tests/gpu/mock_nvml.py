#!/usr/bin/env python3
"""Tests GPU discovery on NVIDIA's mock NVML, and compares the repository's NVML stand-in with that mock.

MOCK_NVML names the directory `pkg/gpu/mocknvml` of NVIDIA/k8s-test-infra, in which the library has been built. ROWEN
names the binary, and NVML the stand-in from `cargo build -p rowen-agent --examples`.
"""

import ctypes
import json
import os
import re
import struct
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

Json = dict[str, Any]
STAND_IN_SOURCE = Path(__file__).resolve().parents[2] / "services/agent/examples/nvml.rs"
DOMAIN = "00000000-0000-0000-0000-000000000001"
HEALTHY_MASK = 0x1AA
STAND_IN_POWER = {"power": {"current_draw_mw": 350_400}}


class Profile(NamedTuple):
    """The facts in one of the mock's configuration files. Each has eight GPUs."""

    model: str
    memory_mib: int
    driver: str
    uuid_prefix: str
    buses: str
    has_switches: bool
    has_fabric: bool


PROFILES = {
    "a100": Profile("NVIDIA A100-SXM4-40GB", 40960, "550.163.01", "GPU-12345678-1234-1234-1234-12345678000",
                    "07 0F 47 4E 87 90 B7 BD", True, False),
    "h100": Profile("NVIDIA H100 80GB HBM3", 81920, "550.163.01", "GPU-01000100-0000-0000-0000-00000000000",
                    "1A 1B 4A 4B 8A 8B CA CB", True, True),
    "b200": Profile("NVIDIA B200", 196608, "560.35.03", "GPU-b2000000-0000-0000-0000-00000000000",
                    "1A 1B 4A 4B 8A 8B CA CB", False, False),
    "gb200": Profile("NVIDIA GB200", 196608, "580.65.06", "GPU-b200b200-0000-0000-0000-00000000000",
                     "0A 0B 4A 4B 8A 8B CA CB", True, True),
}


class Case(NamedTuple):
    """A state of GPU 0, in the terms of the mock and of the stand-in, and the expected result of discovery."""

    name: str
    mock: Json = {}
    stand_in: Json = {}
    cordon: str = ""
    trouble: str = ""
    clique: int | None = 0
    xid: int | None = None


def fabric(**changes: int) -> Json:
    healthy = {"cluster_uuid": [0] * 15 + [1], "state": 3, "health_mask": HEALTHY_MASK, "health_summary": 1}
    return {"fabric": healthy | changes}


def health(**conditions: object) -> Json:
    return {"fabric": {"health": conditions}}


GB200_CASES = [
    Case("clique", {"fabric": {"clique_id": 32766}}, fabric(clique=32766), clique=32766),
    Case("not started", {"fabric": {"state": "not_started"}}, fabric(state=1), "has not started", clique=None),
    Case("in progress", {"fabric": {"state": "in_progress"}}, fabric(state=2), "is in progress", clique=None),
    Case("degraded", health(degraded_bandwidth=True), fabric(health_mask=0x1A9, health_summary=3)),
    Case("recovery", health(route_recovery=True), fabric(health_mask=0x1A6, health_summary=2), "route recovery"),
    Case("route", health(route_unhealthy=True), fabric(health_mask=0x19A, health_summary=2), "unhealthy route"),
    Case("timeout", health(access_timeout_recovery=True), fabric(health_mask=0x16A, health_summary=2), "timeout"),
    Case("partition", health(incorrect_configuration="no_partition"), fabric(health_mask=0x4AA, health_summary=2),
         "no partition"),
    Case("mig", {"mig": {"mode_current": "enabled", "mode_pending": "enabled"}}, {"mig": True}, trouble="MIG mode"),
    Case("remapping", {"remapped_rows": {"failure_occurred": True}}, {"fields": {"145": 1}}, trouble="remapping"),
    Case("busy", {"processes": [{"pid": 7}], "utilization": {"gpu": 87}}, {"programs": [7], "load_percent": 87}),
    # The mock's ECC failure includes a failed row remapping.
    Case("xid", {"failure": {"mode": "ecc_uncorrectable", "xid": {"code": 48}}},
         {"uncorrected_ecc": 1, "fields": {"145": 1}}, trouble="remapping", xid=48),
]


def stand_in_answers(profile: Profile, case: Case) -> Json:
    gpus = [
        {"uuid": f"{profile.uuid_prefix}{index}", "name": profile.model, "pci": f"00000000:{bus}:00.0", "minor": index,
         "memory_mib": [profile.memory_mib, 0], "uncorrected_ecc": 0, "fields": {"145": 0}, "load_percent": 0,
         "clock_events": 1, "persistence": True} | (fabric() if profile.has_fabric else {})
        for index, bus in enumerate(profile.buses.split())
    ]
    gpus[0] |= case.stand_in
    return {"driver_version": profile.driver, "gpus": gpus, "xids": [[0, case.xid]] if case.xid else []}


def record_calls() -> Json:
    """Calls NVML, and returns the result codes and the output fields that Rowen reads."""
    library = ctypes.CDLL("libnvidia-ml.so.1")
    results: Json = {}

    def call(name: str, *args: object, layout: str = "", given: bytes = b"", after: tuple[object, ...] = ()) -> None:
        output = ctypes.create_string_buffer(given, 256)
        code = getattr(library, name)(*args, *([output] if layout else []), *after)
        values = struct.unpack_from(layout, output) if code == 0 else ()
        results.setdefault(name, []).append([code, *(v.rstrip(b"\0").hex() if isinstance(v, bytes) else v
                                                     for v in values)])

    def versioned(version: int, size: int) -> bytes:
        return struct.pack("I", version << 24 | size)

    events, device = ctypes.c_void_p(), ctypes.c_void_p()
    call("nvmlInit_v2")
    call("nvmlSystemGetDriverVersion", layout="80s", after=(80,))
    call("nvmlDeviceGetCount_v2", layout="I")
    call("nvmlEventSetCreate", ctypes.byref(events))
    call("nvmlDeviceGetHandleByIndex_v2", 8, ctypes.byref(device))
    for index in range(8):
        call("nvmlDeviceGetHandleByIndex_v2", index, ctypes.byref(device))
        call("nvmlDeviceGetTotalEccErrors", device, 1, 0, layout="Q")
        call("nvmlDeviceGetUUID", device, layout="96s", after=(96,))
        call("nvmlDeviceGetName", device, layout="96s", after=(96,))
        call("nvmlDeviceGetMinorNumber", device, layout="I")
        call("nvmlDeviceGetPersistenceMode", device, layout="I")
        call("nvmlDeviceGetPciInfo_v3", device, layout="36x32s")
        call("nvmlDeviceGetMemoryInfo_v2", device, layout="8xQ16xQ", given=versioned(2, 40))
        call("nvmlDeviceGetUtilizationRates", device, layout="I")
        call("nvmlDeviceGetPowerUsage", device, layout="I")
        call("nvmlDeviceGetCurrentClocksThrottleReasons", device, layout="Q")
        call("nvmlDeviceGetMigMode", device, layout="I", after=(ctypes.byref(ctypes.c_uint()),))
        for version, size in [(2, 36), (3, 40), (3, 36), (9, 40)]:
            call("nvmlDeviceGetGpuFabricInfoV", device, layout="I16sIIBIB", given=versioned(version, size))
        for field in [145, 230]:
            call("nvmlDeviceGetFieldValues", device, 1, layout="28xII", given=struct.pack("I", field))
        for room in [0, 4]:
            count = ctypes.c_uint(room)
            call("nvmlDeviceGetComputeRunningProcesses_v3", device, ctypes.byref(count), layout="I")
            results["nvmlDeviceGetComputeRunningProcesses_v3"][-1].append(count.value)
        call("nvmlDeviceGetSupportedEventTypes", device, layout="Q")
        call("nvmlDeviceRegisterEvents", device, ctypes.c_uint64(8), events)
    for _ in range(2):
        call("nvmlEventSetWait_v2", events, layout="8xQQ", after=(0,))
    call("nvmlEventSetFree", events)
    call("nvmlShutdown")
    return results


def run(command: list[str], library: Path, variables: dict[str, str]) -> Json:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "libnvidia-ml.so.1").symlink_to(library.resolve(strict=True))
        environment = os.environ | variables | {"LD_LIBRARY_PATH": directory}
        return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)


def discovery_errors(found: Json, profile: Profile, case: Case) -> list[str]:
    errors = []
    if (found["driver_version"], len(found["gpus"])) != (profile.driver, 8):
        errors.append(f"driver {found['driver_version']} with {len(found['gpus'])} GPUs: {found['note']}")
    for index, (gpu, bus) in enumerate(zip(found["gpus"], profile.buses.lower().split())):
        own = case if index == 0 else Case("healthy")
        expected = {
            "ordinal": index, "minor": index, "uuid": f"{profile.uuid_prefix}{index}", "model": profile.model,
            "memory_mib": profile.memory_mib, "pci_bus_id": f"00000000:{bus}:00.0", "persistence_mode": True,
            "nvlink_peers": [peer for peer in range(8) if peer != index and profile.has_switches],
            "domain": f"{DOMAIN}.{own.clique}" if profile.has_fabric and own.clique is not None else None,
        }
        gpu["domain"] = (gpu["fabric"] or {}).get("domain")
        wrong = [key for key, value in expected.items() if gpu[key] != value]
        wrong += [key for key, part in [("cordon", own.cordon), ("trouble", own.trouble)]
                  if part not in gpu[key] or bool(part) != bool(gpu[key])]
        errors += [f"GPU {index} has {key} {gpu[key]!r}" for key in wrong]
    return errors


def check(mock: Path, name: str, case: Case, scratch: Path) -> list[str]:
    profile, overrides, answers = PROFILES[name], scratch / "overrides.yaml", scratch / "answers.json"
    overrides.write_text(json.dumps({"version": 1, "all": STAND_IN_POWER, "devices": {"0": case.mock}}))
    answers.write_text(json.dumps(stand_in_answers(profile, case)))
    variables = {"MOCK_NVML_CONFIG": str(mock / f"configs/mock-nvml-config-{name}.yaml"),
                 "MOCK_NVML_OVERRIDES": str(overrides), "NVML_ANSWERS": str(answers)}
    libraries = [mock / "libnvidia-ml.so.1", Path(os.environ.get("NVML", "target/debug/examples/libnvml.so"))]
    found = run([os.environ.get("ROWEN", "target/debug/rowen"), "probe-gpus"], libraries[0], variables)
    theirs, ours = (run([sys.executable, __file__, "--record"], library, variables) for library in libraries)
    errors = discovery_errors(found, profile, case)
    for function in re.findall(r'extern "C" fn (nvml\w+)', STAND_IN_SOURCE.read_text()):
        if function not in ours:
            errors.append(f"{function} is not compared; add it to record_calls")
        pairs = zip(theirs.get(function, []), ours.get(function, []))
        errors += [f"{function}: the mock returns {a}, and the stand-in {b}" for a, b in pairs if a != b][:1]
    return errors


def main() -> int:
    if sys.argv[1:] == ["--record"]:
        print(json.dumps(record_calls()))
        return 0
    if "MOCK_NVML" not in os.environ:
        print("!!! SKIPPED mock-nvml: MOCK_NVML is not set", file=sys.stderr)
        return 0
    failed = False
    for name, case in [(name, Case("healthy")) for name in PROFILES] + [("gb200", case) for case in GB200_CASES]:
        with tempfile.TemporaryDirectory() as scratch:
            errors = check(Path(os.environ["MOCK_NVML"]), name, case, Path(scratch))
        print(f"{name}, {case.name}: {'FAILED' if errors else 'ok'}", *errors, sep="\n  ")
        failed |= bool(errors)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
