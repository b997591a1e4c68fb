"""The types of API responses, which are plain dictionaries. api/openapi.json describes every field."""

from __future__ import annotations

from typing import Any, TypedDict

#: The caller's identity and permissions. `from` is a keyword, so this type cannot use the class syntax.
Identity = TypedDict("Identity", {"from": str, "name": str, "rights": list[str], "tenant": str, "user": str})


class _OptionalReasonFields(TypedDict, total=False):
    event: str


class Reason(_OptionalReasonFields):
    """A stable reason code."""

    code: str


class Submitted(TypedDict):
    """An accepted job."""

    id: int
    index: int
    reason: str | None
    state: str | None


class ArrayTask(TypedDict):
    """The position of a job in its array."""

    array: int
    index: int


class Replica(TypedDict):
    """One replica of a role. `addr` is empty, and `port` is 0, unless the replica has an allocation."""

    addr: str
    attempt: int
    extra: bool
    first_rank: int
    number: int
    port: int
    ready: bool
    reason: str
    role: str
    state: str


class _OptionalTaskFields(TypedDict, total=False):
    no_progress_ms: int
    throttled_gpus: list[dict[str, Any]]
    usage: dict[str, Any]


class Task(_OptionalTaskFields):
    """One worker's processes."""

    exit_code: int | None
    gpus: list[int]
    node: str
    phase: str
    rank: int


class _OptionalJobFields(TypedDict, total=False):
    account: str
    array: dict[str, Any]
    events: list[dict[str, Any]]
    goodput: dict[str, Any]
    replica_of: dict[str, Any]
    replicas: list[Replica]
    spare_nodes: list[str]
    steps: list[dict[str, Any]]
    task_of: ArrayTask
    usage: dict[str, Any]


class Job(_OptionalJobFields):
    """An active or finished job."""

    attempt: int
    bound_unix_ms: int | None
    checkpoint_unix_ms: int | None
    ended_unix_ms: int | None
    exit_code: int | None
    failures: int
    gpu_ms: int
    gpus: int
    held_unix_ms: int | None
    id: int
    nodes: list[str]
    person: str | None
    queued_unix_ms: int
    reason: str | None
    running_unix_ms: int | None
    spec: dict[str, Any]
    state: str
    submitted_unix_ms: int
    tasks: list[Task]
    user: str | None
    why: Reason | None


class _OptionalPlanFields(TypedDict, total=False):
    leases: list[dict[str, Any]]
    preempted_unix_ms: int
    spare_nodes: list[str]


class Plan(_OptionalPlanFields):
    """A preview of a job's placement and preemptions."""

    fits_by_eviction: bool
    fits_now: bool
    index: int
    planned_start_unix_ms: int | None
    reason: str | None
    span: str | None
    spec: dict[str, Any]
    start_in_ms: int | None
    tasks: list[Task]
    victims: list[dict[str, Any]]
    why: Reason | None


class _OptionalLogGapFields(TypedDict, total=False):
    lines: int


class LogGap(_OptionalLogGapFields):
    """The truncated middle of a long log."""

    bytes: int
    stream: str


class _OptionalLogLineFields(TypedDict, total=False):
    gone: LogGap
    replica: str


class LogLine(_OptionalLogLineFields):
    """One line without its line ending, or a truncation marker if `gone` is present."""

    node: str
    rank: int
    stream: str
    text: str


class _OptionalInstanceFields(TypedDict, total=False):
    worker_nodes: list[str]


class Instance(_OptionalInstanceFields):
    """One instance of a filler."""

    address: str | None
    deadline_unix_ms: int | None
    gpus: list[int]
    guaranteed: bool
    id: int
    node: str | None
    reason: str | None
    since_unix_ms: int
    state: str


class Filler(TypedDict):
    """A preemptible inference deployment."""

    evictions: int
    failure: dict[str, Any] | None
    gpu_ms: int
    id: int
    instances: list[Instance]
    measured_value_micros_per_gpu_hour: int | None
    measured_warm_up_ms: int | None
    outdated_secrets: list[str]
    commits: dict[str, str]
    reason: str | None
    restarts: int
    rolled_back: bool
    spec: dict[str, Any]
    stage: str
    state: str
    wanted_instances: int | None
    why: Reason | None


class Quote(TypedDict):
    """A price that you can pass to `Leases.buy`."""

    amount_micros: int
    body: dict[str, Any] | None
    differs: str
    duration_ms: int
    every_ms: int
    gpu_model: str
    gpus: int
    highest_gpu_hour_micros: int
    holds_until_unix_ms: int
    kind: str
    node_types: list[dict[str, Any]]
    nodes: list[str]
    notice_ms: int
    shape: dict[str, Any] | None
    start_unix_ms: int
    times: int


class Quotes(TypedDict):
    """The requested quote, if the nodes are available, and any alternatives."""

    others: list[Quote]
    power_limit: str
    quote: Quote | None
    shares_network: bool
    why_not: str


class LeasedNode(TypedDict):
    """A node of a lease."""

    host: str
    name: str
    ssh_error: str
    ssh_port: int
    ssh_user: str
    state: str


class Lease(TypedDict):
    """Whole nodes that a buyer rents for a period."""

    amount_micros: int
    billed_micros: int
    breaches: int
    credit_only: bool
    end_unix_ms: int
    every_ms: int
    failures: int
    gpu_model: str
    gpus: int
    id: int
    kind: str
    last_end_unix_ms: int
    last_failure: str
    missing_gpus: int
    name: str
    nodes: list[LeasedNode]
    notice_ms: int
    part_of: int
    partition_key: int
    queue: str
    shares_network: bool
    shrinks: bool
    ssh_host_key: str
    ssh_host_key_fingerprint: str
    ssh_key_fingerprints: list[str]
    start_unix_ms: int
    state: str
    tags: dict[str, Any]
    taken_back: bool
    tenant: str
