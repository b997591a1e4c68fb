"""The types of the API's requests and responses. `dev/python/generate_api.py` writes this file."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, TypedDict, Union, overload

#: A value that is sent as a string.
Text = Union[str, os.PathLike[str], timedelta, datetime]
JobState = Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]


class AdjustmentRequest(TypedDict):
    """A correction of an invoice. In JSON, the amount is in millionths of a dollar.

    amount_micros: Amount of the correction.
    reason: Reason for the correction, visible to the buyer.
    """

    amount_micros: int
    reason: Text


class AliasRequest(TypedDict, total=False):
    """The target of an alias.

    model: The model that answers. Without it, the alias is removed.
    """

    model: Text | None


class ApiKey(TypedDict):
    """A credential for the gateway.

    budget: The spending limit. Not set if there is none.
    created_unix_ms: When the key was created.
    ends_unix_ms: When a personal key ends, unless its owner signs in or uses a login node before. Not set if it needs
      no confirmation.
    expires_unix_ms: When the key expires. Not set if it does not expire.
    hint: The last four characters of the secret.
    id: The ID of the key.
    inference_only: Whether the key is denied files, batches and the receipts of other keys.
    last_used_unix_ms: When a gateway last reported use of the key.
    limits: The per-minute limits.
    member: The member who created the key, and whose removal revokes it. Empty if no member did.
    models: The models that the key can call. If empty, it can call every model.
    name: The name of the key, which is unique among the tenant's keys that are not revoked.
    no_wait: Whether a request that finds no capacity gets status 429 at once.
    sites: The sites that may process the key's requests. If empty, every site may.
    spent_month_micros: The amount spent in the current UTC month, in millionths of a dollar.
    spent_today_micros: The amount spent in the current UTC day, in millionths of a dollar.
    state: `active`, `expired`, `revoked` or `suspended` (by a restore).
    team: The team that a personal key is charged to. Its owner is `member`.
    tenant: The buyer that pays for the key's requests. Empty for a personal key.
    used: The key's use since it was created.
    """

    budget: Budget | None
    created_unix_ms: int
    ends_unix_ms: int | None
    expires_unix_ms: int | None
    hint: str
    id: int
    inference_only: bool
    last_used_unix_ms: int | None
    limits: RateLimits | None
    member: str
    models: list[str]
    name: str
    no_wait: bool
    sites: list[str]
    spent_month_micros: int
    spent_today_micros: int
    state: Literal["active", "expired", "revoked", "suspended"]
    team: str
    tenant: str
    used: TokenCounts | None


_ArrayViewOptional = TypedDict("_ArrayViewOptional", {
    "failed_indexes": 'list[int]',
}, total=False)


class ArrayView(_ArrayViewOptional):
    """The number of a job array's tasks in each state.

    cancelled: Array tasks that were canceled.
    completed: Array tasks that succeeded.
    failed: Array tasks that failed.
    failed_indexes: The indexes of the first 1,000 failed array tasks. Omitted if there are none, and in lists of jobs.
    queued: Array tasks that are waiting.
    running: Array tasks that are running.
    """

    cancelled: int
    completed: int
    failed: int
    queued: int
    running: int


class AttemptGpus(TypedDict):
    """The GPU samples of one worker in an earlier attempt.

    attempt: The number of the attempt. In a job with roles, it is the replica's attempt.
    node: The name of the node on which the worker ran.
    samples: Up to 120 samples, oldest first.
    """

    attempt: int
    node: str
    samples: list[GpuSample]


class Autoscale(TypedDict):
    """The settings of autoscaling.

    idle_ms: How long demand must stay low before instances are no longer needed. 0 means 5 minutes.
    keep_warm: Whether those instances keep serving until other work wants their GPUs, instead of stopping. If it is
      absent, the cluster's default applies, except on guest nodes and to a filler that sets `idle_ms` or has a minimum
      of 0.
    """

    idle_ms: int
    keep_warm: bool | None


class AutoscaleInput(TypedDict, total=False):
    """The settings of autoscaling.

    idle: How long demand must stay low before instances are no longer needed. Default: 5m.
    keep_warm: Keep those instances serving until other work wants their GPUs, instead of stopping them. Default: the
      cluster's, which is true in a new cluster, but false on guest nodes, if `idle` is set, or if `instances.min` is 0.
    """

    idle: Text | None
    keep_warm: bool | None


class AvailableView(TypedDict):
    """The number of GPUs or whole topology domains that are available.

    likely: The number of those units that remain if demand matches the forecast.
    open: The number of units that are not reserved during that time.
    shape: The unit: `gpu`, `node`, `nvlink` or `block`.
    """

    likely: int
    open: int
    shape: str


class BackupRequest(TypedDict, total=False):
    """Options for a backup.

    passphrase: Include the replica's keys, encrypted with this passphrase. A restore needs these keys.
    """

    passphrase: Text | None


class Batch(TypedDict):
    """A batch of inference requests.

    amount_micros: The cost of that use.
    completed: The number of requests that have an answer.
    created_unix_ms: When the batch was created.
    ended_unix_ms: When the batch ended.
    endpoint: The path of all requests.
    error_file: The ID of the file with the errors, after the batch has ended.
    expected_unix_ms: When the batch is expected to complete. Not set if it is not running, or is expected to expire
      first.
    expires_unix_ms: The end of the completion window.
    failed: The number of requests that have an error.
    id: The ID of the batch.
    input_file: The ID of the file with the requests.
    key: The API key that created the batch.
    metadata: The buyer's labels.
    model: The model of all requests.
    output_file: The ID of the file with the answers, after the batch has ended.
    status: `in_progress`, `completed`, `cancelling`, `cancelled`, `finalizing`, `expired` or `failed`.
    stop_reason: `batch_cancelled`, `batch_expired`, `invalid_api_key`, `model_not_found` or `input_file_lost`.
    stopped_unix_ms: When the batch was stopped early.
    tenant: The buyer that pays for the batch, or `user/NAME` for a personal key.
    total: The number of requests.
    used: The billed use.
    wait_reason: Why no line starts: `insufficient_quota`, `budget_exceeded`, `batches_disabled`, `key_suspended` or
      `no_gateway`.
    """

    amount_micros: int
    completed: int
    created_unix_ms: int
    ended_unix_ms: int | None
    endpoint: str
    error_file: str | None
    expected_unix_ms: int | None
    expires_unix_ms: int
    failed: int
    id: str
    input_file: str
    key: int
    metadata: dict[str, str]
    model: str
    output_file: str | None
    status: Literal["in_progress", "completed", "cancelling", "cancelled", "finalizing", "expired", "failed"]
    stop_reason: str | None
    stopped_unix_ms: int | None
    tenant: str
    total: int
    used: TokenCounts | None
    wait_reason: str | None


class Budget(TypedDict):
    """A spending limit that resets at the start of each UTC day or month.

    amount_micros: The limit, in millionths of a dollar.
    period: `day` or `month`.
    """

    amount_micros: int
    period: str


class BudgetInput(TypedDict):
    """A spending limit that resets at the start of each UTC day or month.

    amount_micros: The limit, in millionths of a dollar.
    period: `day` or `month`.
    """

    amount_micros: int
    period: Text


class BuyLeaseRequest(TypedDict):
    """A purchase of a lease.

    credit_only: Keeps a failed node and credits its time, instead of replacing the node.
    name: A name to show in lists and on invoices.
    quote: The signed quote string.
    request: Deduplicates gRPC retries. It is not set in a quote.
    shrink: When a job preempts this spot lease, gives up only the nodes that the job needs.
    ssh_keys: The OpenSSH public keys that can log in to the nodes.
    tags: Tags to show on invoices.
    tenant: The buyer. A caller that belongs to a tenant can omit it.
    """

    credit_only: bool
    name: str
    quote: str
    request: RequestId | None
    shrink: bool
    ssh_keys: list[str]
    tags: dict[str, str]
    tenant: str


class Buyer(TypedDict):
    """A tenant that can buy leases. Amounts are in millionths of a dollar.

    address: The buyer's address on invoices.
    approved_micros: The amount that an operator has approved for one purchase.
    billed_micros: The total of the buyer's billing records.
    credit_micros: The credit limit.
    is_low: Whether less than `low_credit_micros` is left.
    kinds: The kinds of lease that the buyer can buy.
    left_micros: The credit limit minus the balance.
    low_credit_micros: The buyer is warned when less than this amount is left.
    owed_micros: The balance that counts against the credit limit.
    reserved: The throughput that the buyer has reserved.
    status: `active`, `suspended` or `closed`.
    stores_no_responses: Whether the buyer has turned off stored Responses.
    tenant: The name of the tenant.
    token_limits: The operator's limits on the buyer's use of hosted models.
    """

    address: str
    approved_micros: int
    billed_micros: int
    credit_micros: int
    is_low: bool
    kinds: list[str]
    left_micros: int
    low_credit_micros: int
    owed_micros: int
    reserved: list[Throughput]
    status: Literal["active", "suspended", "closed"]
    stores_no_responses: bool
    tenant: str
    token_limits: TokenLimits | None


class BuyerChangedView(TypedDict):
    """The result of changing a buyer.

    buyer: The buyer's name.
    index: The Raft log index at which the change was committed.
    """

    buyer: str
    index: int


class BuyerRequest(TypedDict, total=False):
    """Settings of a buyer. Omitted settings keep their values. In JSON, amounts are in millionths of a dollar.

    address: A line of the buyer's address on invoices (repeat for each line).
    approved_micros: Approve one purchase of up to this amount that exceeds `market set --approval-above`.
    batches: Whether the buyer can upload files and run batches [default: on]
    concurrency: Maximum number of inference requests in progress, or `none` [default: none]
    credit_micros: Credit limit: the most that the buyer may owe (required for a new buyer). Leases that have not been
      billed yet count against the limit. With 0, the buyer can spend only what it has paid. To stop a buyer, use `rowen
      buyer suspend`.
    kinds: Kinds of leases that the buyer may buy [default: all]
    low_credit_micros: Warn when less credit than this is left; `none` restores the default [default: a tenth of the
      limit or of the prepaid credit]
    requests_per_minute: Maximum number of requests per minute, or `none` for no limit.
    storage_mib: Maximum total size of the buyer's batch files [default: 100GiB]
    tokens_per_minute: Maximum number of input and output tokens per minute, such as 100k or 1M, or `none` for no limit.
    weight: Share of an overloaded model, relative to other buyers [default: 1]
    """

    address: Sequence[Text] | None
    approved_micros: int | None
    batches: bool | None
    concurrency: int | None
    credit_micros: int | None
    kinds: Sequence[Text]
    low_credit_micros: int | None
    requests_per_minute: int | None
    storage_mib: int | None
    tokens_per_minute: int | None
    weight: int | None


_CachedFileRequired = TypedDict("_CachedFileRequired", {
    "from": 'str',
    "include": 'list[str]',
    "name": 'str',
    "private": 'bool',
    "sha256": 'str',
    "size_bytes": 'int | None',
    "token_secret": 'str',
}, total=True)


class CachedFile(_CachedFileRequired):
    """A file that each agent downloads once and caches on its local disk.

    from: A URL, a path that exists on all nodes, or a Hugging Face repository as `hf://OWNER/NAME[@REVISION]`.
    include: For a repository, patterns such as `*.safetensors` that select its files. If empty, all files are
      downloaded.
    name: The file name in the `$ROWEN_CACHE` directory. For a repository, it is the name of a directory.
    private: Whether the file is deleted from a node before the node is leased to a buyer.
    sha256: The expected SHA-256 hash, in hexadecimal. If empty, the hash is not checked.
    size_bytes: The expected size, if one was specified.
    token_secret: The name of the secret that contains the bearer token for the download. Empty if there is none.
    """


_CachedFileInputRequired = TypedDict("_CachedFileInputRequired", {
    "from": 'Text',
}, total=True)


_CachedFileInputOptional = TypedDict("_CachedFileInputOptional", {
    "include": 'Text | Sequence[Text] | None',
    "name": 'Text',
    "private": 'bool',
    "sha256": 'Text',
    "size": 'int | None',
    "token_secret": 'Text | None',
}, total=False)


class CachedFileInput(_CachedFileInputRequired, _CachedFileInputOptional):
    """A file or a Hugging Face repository that each agent fetches once and caches on its disk.

    from: A URL, a path that exists on every node, or a Hugging Face repository as `hf://OWNER/NAME[@REVISION]`.
    include: For a repository, the patterns that select its files, such as `*.safetensors`. Default: all files.
    name: Name of the file, or of the repository's directory, in $ROWEN_CACHE. Default: the last component of `from`.
    private: Delete the files from a node before the node is leased to a buyer.
    sha256: Expected SHA-256 checksum. By default, each job and each deployment checks whether the source has changed.
    size: Expected size in bytes.
    token_secret: Name of the secret that contains the bearer token for the download. See `rowen secret set`.
    """


class CellView(TypedDict):
    """A topology domain that is reserved for a queue's guarantee.

    domain: The domain's level and name.
    nodes: The domain's nodes, as a host list.
    used: Whether the queue's jobs use the domain. Other workloads are evicted when the queue needs it.
    """

    domain: str
    nodes: str
    used: bool


_CheckOptional = TypedDict("_CheckOptional", {
    "gpu_model": 'str | None',
    "interval": 'str | None',
    "labels": 'dict[str, str]',
    "min_bandwidth": 'float | None',
}, total=False)


class Check(_CheckOptional):
    """A command that tests a node.

    command: A list of arguments, or a string to run with `sh -c`.
    format: nagios, exit-code, dcgm or nccl. Default: exit-code for a prolog or an epilog, and otherwise nagios.
    gpu_model: Run only on nodes with this GPU model.
    interval: Time between periodic or idle runs. Default: 5m if the check is periodic, and otherwise 1d.
    labels: Run only on nodes with all of these labels.
    min_bandwidth: The lowest acceptable average bus bandwidth of nccl-tests, in GB/s.
    name: Unique name of the check.
    on_failure: warn, cordon or drain. Default: cordon for a prolog or an epilog, and otherwise drain.
    retries: How often a critical check runs again before its result counts.
    timeout: A check that takes longer is critical. Default: 30m for the formats dcgm and nccl, and otherwise 1m.
    when: One or more of start, periodic, prolog, epilog, after-failure, idle and after-repair.
    """

    command: list[str] | str
    format: str | None
    name: str
    on_failure: str | None
    retries: int
    timeout: str | None
    when: str | list[str]


_CheckInputOptional = TypedDict("_CheckInputOptional", {
    "format": 'Text | None',
    "gpu_model": 'Text | None',
    "interval": 'Text | None',
    "labels": 'Mapping[str, Text]',
    "min_bandwidth": 'float | None',
    "on_failure": 'Text | None',
    "retries": 'int',
    "timeout": 'Text | None',
}, total=False)


class CheckInput(_CheckInputOptional):
    """A command that tests a node.

    command: A list of arguments, or a string to run with `sh -c`.
    format: nagios, exit-code, dcgm or nccl. Default: exit-code for a prolog or an epilog, and otherwise nagios.
    gpu_model: Run only on nodes with this GPU model.
    interval: Time between periodic or idle runs. Default: 5m if the check is periodic, and otherwise 1d.
    labels: Run only on nodes with all of these labels.
    min_bandwidth: The lowest acceptable average bus bandwidth of nccl-tests, in GB/s.
    name: Unique name of the check.
    on_failure: warn, cordon or drain. Default: cordon for a prolog or an epilog, and otherwise drain.
    retries: How often a critical check runs again before its result counts.
    timeout: A check that takes longer is critical. Default: 30m for the formats dcgm and nccl, and otherwise 1m.
    when: One or more of start, periodic, prolog, epilog, after-failure, idle and after-repair.
    """

    command: Sequence[Text] | Text
    name: Text
    when: Text | Sequence[Text]


class CheckResult(TypedDict):
    """The result of a check on a node.

    message: One line of the check's output.
    name: The check's name.
    status: `ok`, `warning`, `unknown` or `critical`.
    """

    message: str
    name: str
    status: Literal["ok", "warning", "unknown", "critical"]


class CheckSummary(TypedDict):
    """A health check across the cluster.

    critical_nodes: The nodes on which its last result was critical.
    name: The check's name.
    nodes: The nodes that it applies to.
    on_failure: `warn`, `cordon` or `drain`.
    triggers: When it runs.
    warning_nodes: The nodes on which its last result was a warning or unknown.
    """

    critical_nodes: int
    name: str
    nodes: int
    on_failure: str
    triggers: list[str]
    warning_nodes: int


class CheckpointAdviceView(TypedDict):
    """A checkpoint interval for the measured rate of node failures.

    between_failures_ms: The expected time between node failures for a job of this size.
    failures: The number of interruptions from which the rate was measured.
    interval_ms: The interval that loses the least time.
    write_ms: The assumed time to write a checkpoint. The best interval is proportional to its square root.
    """

    between_failures_ms: int
    failures: int
    interval_ms: int
    write_ms: int


class ClockRequest(TypedDict):
    """A correction of the cluster's clock, which cannot be undone.

    unix_ms: The time to advance to. The system clocks of most replicas must have reached it.
    """

    unix_ms: int


class ClockView(TypedDict):
    """The result of setting the cluster's clock.

    by_ms: How far the clock was advanced, or 0 if it was not behind. The clock never moves backward.
    index: The Raft log index at which the change was committed.
    """

    by_ms: int
    index: int


class ClusterDefaults(TypedDict):
    """The defaults for jobs and fillers. An upgraded cluster has none until its operator sets them.

    failure_notice_ms: The grace period after a failure, for a job that sets no grace period.
    keep_warm: Whether autoscaled fillers keep the instances that they no longer need, until other work wants their
      GPUs.
    tolerance_ms: The tolerance of a job on several nodes that sets none.
    """

    failure_notice_ms: int | None
    keep_warm: bool | None
    tolerance_ms: int | None


class ClusterView(TypedDict):
    """The status of the control plane.

    applied_index: The index of the last applied Raft log entry.
    checkpoint_index: The latest log index at which a majority of replicas had the same state hash.
    cluster_version: The version of the state format, which every replica can read.
    has_gpu_policy: Whether Kubernetes keeps privileged pods away from Rowen's nodes. Null without `rowen-kube`, or if a
      follower responded.
    incarnation: A counter that increases with each restore from a backup.
    replicas: The members of the Raft group.
    state_hash: The hexadecimal hash of the state at `applied_index`. It is the same on every replica.
    term: The current Raft term.
    timing: The timing settings in effect.
    version: The Rowen version of the replica that responded.
    """

    applied_index: int
    checkpoint_index: int | None
    cluster_version: int
    has_gpu_policy: bool | None
    incarnation: int
    replicas: list[ReplicaView]
    state_hash: str
    term: int
    timing: TimingView
    version: str


class ConfirmKeyQuery(TypedDict, total=False):
    """The query of `confirm_key`.

    tenant: The buyer that owns the key. It is required only if several buyers have a key with this name.
    """

    tenant: Text | Sequence[Text] | None


_ConfirmRestoreRequestOptional = TypedDict("_ConfirmRestoreRequestOptional", {
    "all_sites": 'bool',
}, total=False)


class ConfirmRestoreRequest(_ConfirmRestoreRequestOptional):
    """A confirmation that shortens the wait of a restored backup's jobs.

    all_sites: Lets every job wait for the nodes of all sites. Set it if a job may have moved to another site since the
      backup.
    i_checked: Must be true. It states that the old replicas, and the nodes that were added after the backup, are
      stopped. If one is still running, two attempts of a job may run at once.
    """

    i_checked: bool


class ConsoleLinkView(TypedDict):
    """A link to the web console.

    url: The address to open. If the cluster requires a sign-in, it works once, for five minutes.
    """

    url: str


class CreatedKey(TypedDict):
    """A new API key and its secret.

    key: The key.
    secret: The value that clients send as their API key. It is shown only once.
    warnings: Consequences that the caller may not expect.
    """

    key: ApiKey | None
    secret: str
    warnings: list[str]


class DeployFillerQuery(TypedDict, total=False):
    """The query of `deploy_filler`.

    canary: Update one instance only, until the filler is promoted.
    """

    canary: bool | None


class Diagnostics(TypedDict):
    """One replica's part of a debug bundle.

    audit: The newest lines of the audit log, oldest first. At most 512 KiB. Only the replica that was called sends
      them.
    errors: Why parts are missing.
    log: The newest lines at the level `info` or above, oldest first. At most 512 KiB.
    metrics: The lines of `/metrics`. At most 1 MiB.
    """

    addr: str
    audit: list[str]
    errors: list[str]
    log: list[str]
    metrics: list[str]
    replica: int
    version: str


class Discount(TypedDict):
    """A discount for leases whose term is at least `term_ms`. 100 basis points are 1%.

    """

    basis_points: int
    term_ms: int


class DomainView(TypedDict):
    """A topology domain whose capacity is reduced.

    gpus: The number of GPUs in the domain.
    level: The topology level.
    name: The domain's name.
    offers_gpus: The number of GPUs that are available at full bandwidth.
    """

    gpus: int
    level: str
    name: str
    offers_gpus: int


class DownloadInvoiceQuery(TypedDict, total=False):
    """The query of `download_invoice`.

    format: `html` (the default), `focus-1.2` or `focus-1.4`.
    tenant: The buyer to return the invoice for. Buyers can omit it.
    """

    format: Text | Sequence[Text] | None
    tenant: Text | Sequence[Text] | None


class DryRunEffect(TypedDict):
    """DryRunEffect

    kind: The type of the affected object, such as `job`, `filler`, `lease` or `node`.
    lost_gpu_ms: The work that a job would lose: its GPU time since its last checkpoint, or else since its start.
    message: A phrase that continues "The command would".
    name: The object's ID or name. Empty if the effect concerns the whole cluster.
    user: The user of an affected job.
    """

    kind: str
    lost_gpu_ms: int
    message: str
    name: str
    user: str


class DryRunRejection(TypedDict):
    """DryRunRejection

    code: The gRPC status code.
    """

    code: int
    message: str
    reason_code: str


_DryRunRequestOptional = TypedDict("_DryRunRequestOptional", {
    "body": 'Mapping[str, Any]',
}, total=False)


class DryRunRequest(_DryRunRequestOptional):
    """A request that can stop running work or discard data.

    body: Its JSON body.
    method: Its method: `POST`, `PUT`, `PATCH` or `DELETE`.
    path: Its path and query, for example `/v1/nodes/n1/drain`.
    """

    method: Text
    path: Text


class DryRunResponse(TypedDict):
    """DryRunResponse

    effects: The work that would stop and the data that would be discarded, as far as the caller may see them.
    omitted: The number of further effects that are not listed.
    rejections: The errors that the requests would return.
    warnings: The warnings that the requests would return, and those about work that they would stop only later.
    """

    effects: list[DryRunEffect]
    omitted: int
    rejections: list[DryRunRejection]
    warnings: list[str]


class Earnings(TypedDict):
    """One month's sales. Amounts are in millionths of a dollar, and include the usage until now.

    buyer_micros: The total of each buyer that has charges.
    correction_micros: The operator's corrections.
    cost: The cost to the cluster's own jobs. Not set for tenants.
    job_micros: The charges for buyers' jobs that are billed by the GPU-hour.
    lease_micros: The charges for leases, less the credits for GPUs that were out of service.
    model_micros: The charges for tokens and reserved throughput.
    month: The month, as `YYYY-MM`.
    sold_gpu_ms: The GPU time of leases and buyers' jobs that was billed and not credited.
    total_micros: The sum of all invoices.
    """

    buyer_micros: dict[str, int]
    correction_micros: int
    cost: SalesCost | None
    job_micros: int
    lease_micros: int
    model_micros: int
    month: str
    sold_gpu_ms: int
    total_micros: int


class EmptyInput(TypedDict, total=False):
    """An object without fields.

    """


class EndRequest(TypedDict, total=False):
    """Options for ending a lease.

    waive: Do not bill the remainder of a reserved term (operators only).
    """

    waive: bool


class ErrorDetail(TypedDict):
    """The cause of a failure.

    code: A stable code in snake_case, for example `not_found`.
    message: A human-readable description. Its wording may change between releases.
    """

    code: str
    message: str


class ExportAuditLogQuery(TypedDict, total=False):
    """The query of `export_audit_log`.

    after: Return only the entries after this sequence number.
    """

    after: int | None


class ExportUsageQuery(TypedDict, total=False):
    """The query of `export_usage`.

    after: Return only the records after this number, which is an event's `data.record`.
    tenant: Return only this buyer's records.
    """

    after: int | None
    tenant: Text | Sequence[Text] | None


_ExtensionRequestOptional = TypedDict("_ExtensionRequestOptional", {
    "dry_run": 'bool',
    "max_gpu_hour_micros": 'int | None',
}, total=False)


class ExtensionRequest(_ExtensionRequestOptional):
    """An extension of a lease.

    dry_run: Return the extended lease without changing anything.
    duration: The time to add, for example `2h`.
    max_gpu_hour_micros: The maximum price per GPU-hour that you accept, in millionths of a dollar.
    """

    duration: Text


class FabricChangeView(TypedDict):
    """One change, which affects several nodes or switches in the same way.

    action: `add`, `change`, `remove` or `replace`. A node is replaced if its GPU model or count changes.
    keys: The old and the new value of each changed key. An absent value is empty.
    kind: `node`, `leaf` or `spine`.
    names: The affected nodes or switches.
    """

    action: str
    keys: dict[str, list[str]]
    kind: str
    names: list[str]


class FabricChangedView(TypedDict):
    """The result of setting the fabric.

    index: The Raft log index at which the change was committed.
    irregularities: Irregularities that are allowed but make placement worse.
    """

    index: int
    irregularities: list[str]


class FabricDiffView(TypedDict):
    """The changes that setting a fabric would make.

    changes: The changes. Empty if the fabrics are equal.
    """

    changes: list[FabricChangeView]


class FailureView(TypedDict):
    """The failure of a filler instance.

    at_unix_ms: When the instance failed.
    exit_code: The exit code, or 128 plus the number of the signal that killed the instance.
    in_a_row: The number of consecutive failures.
    instance: The instance number.
    message: A description of the failure.
    next_unix_ms: The earliest time at which another instance starts.
    node: The node that the instance ran on.
    """

    at_unix_ms: int
    exit_code: int
    in_a_row: int
    instance: int
    message: str | None
    next_unix_ms: int
    node: str


_FaultRequestOptional = TypedDict("_FaultRequestOptional", {
    "mended": 'bool',
    "reason": 'Text',
}, total=False)


class FaultRequest(_FaultRequestOptional):
    """A new state of GPUs or links.

    mended: Mark the part as repaired and use it immediately. By default, a recovered part is used only after it has
      worked for a while.
    parts: GPUs or links to mark: gpu:NODE/3, nvlink:NODE/3, rail:NODE/LEAF or uplink:LEAF/SPINE.
    reason: Reason to record with the change.
    state: New state: `down`, `up`, or a link's remaining bandwidth, for example 50%.
    """

    parts: Sequence[Text]
    state: Text


class FillerChangedView(TypedDict):
    """The result of changing a filler.

    filler: The filler's name.
    index: The Raft log index at which the change was committed.
    """

    filler: str
    index: int


class FillerEvent(TypedDict):
    """One event in the history of a filler.

    at_unix_ms: When the event occurred.
    code: A stable code for the type of event.
    instance: The instance number, if the event concerns an instance.
    node: The node, if the event concerns one.
    what: A human-readable description. Its wording can change between releases.
    """

    at_unix_ms: int
    code: str
    instance: int | None
    node: str | None
    what: str


_FillerInputOptional = TypedDict("_FillerInputOptional", {
    "cache": 'Text | CachedFileInput | Sequence[Text | CachedFileInput]',
    "container": 'Text | None',
    "env": 'Mapping[str, Text | int | float | bool | FillerInputEnvSecret]',
    "evictions_per_hour": 'int | None',
    "model": 'Text',
    "nodes": 'FillerNodesInput',
    "notice": 'Text',
    "queue": 'Text | None',
    "ranks": 'bool',
    "readiness": 'Readiness2Input | None',
    "resources": 'ResourcesInput',
    "serve": 'ServeInput | None',
    "settle": 'Text | None',
    "sigterm": 'Literal["all", "main"]',
    "spread": 'Text | None',
    "tenant": 'Text',
    "topology": 'FillerTopologyInput',
    "value_per_gpu_hour": 'Text | float',
    "warm_up": 'Text',
    "withdraw": 'Text | None',
    "workers": 'int | None',
    "working_dir": 'Text | None',
}, total=False)


class FillerInput(_FillerInputOptional):
    """A filler: a preemptible inference deployment whose instances run on GPUs that jobs leave idle.

    cache: Files and Hugging Face repositories that each node fetches once and caches. Instances find them in the
      $ROWEN_CACHE directory.
    command: Command for each instance: a list of arguments, or a string to run with `sh -c`.
    container: Container image to run the instances in, in the syntax of the node's container runtime. Default: no
      container.
    env: Environment variables for each instance. Values are not expanded. Use `{secret: NAME}` for the value of a
      secret.
    evictions_per_hour: After this many evictions within an hour, start no instances above the minimum until the rate
      drops. Default: no limit.
    instances: Minimum and maximum number of instances.
    model: Name of the model that the filler serves, for display.
    name: Unique name of the filler. Deploying the same name again updates the filler.
    nodes: Constraints on the nodes that run the instances.
    notice: Grace period between an instance's eviction and SIGKILL.
    queue: Queue whose guarantee covers the minimum number of instances. Gangs do not evict these instances.
    ranks: Set RANK, WORLD_SIZE and related variables. Most frameworks then assume that they run as one of several
      processes.
    readiness: Readiness probe. By default, an instance is ready as soon as it runs.
    resources: Resources for each worker of an instance.
    serve: Serve the filler's model through gateways. By default, gateways do not expose or scale the filler.
    settle: Instances above the minimum start only on GPUs that no gang has used for this long, which trades idle time
      for fewer evictions. Fillers with a shorter delay may take the GPUs first. Default: one fifth of `warm_up`.
    sigterm: Which processes of an instance receive SIGTERM. SIGKILL always reaches all of them.
    spread: Spread the minimum number of instances across as many of these domains as possible: node, rack, nvlink,
      block, pod, site, or a kind of failure domain defined in the fabric.
    tenant: Tenant that the filler's earnings are credited to.
    topology: Topology constraint for the workers of an instance.
    value_per_gpu_hour: Revenue in dollars per GPU-hour. Fillers with a higher value are scheduled first, and preempt
      fillers with a lower value.
    warm_up: Time from an instance's start until it can serve. With a readiness probe, the measured time is used
      instead.
    withdraw: Drain delay: the part of the grace period before SIGTERM, during which an instance is removed from the
      endpoints but still serves. Default: one sixth of `notice`.
    workers: Number of workers in each instance. Each runs `command` on a different node, and worker 0 has the endpoint.
      Default: 1.
    working_dir: Working directory of the instances. A relative path is resolved against the directory in which you run
      `rowen filler deploy`, which is also the default. A change of the default alone replaces no instances.
    """

    command: Sequence[Text] | Text
    instances: InstancesInput
    name: Text


class FillerInputEnvSecret(TypedDict):
    """FillerInputEnvSecret

    """

    secret: Text


class FillerNodesInput(TypedDict, total=False):
    """Constraints on the nodes that run a filler's instances.

    labels: Node label rules, all of which must match.
    """

    labels: Sequence[LabelRuleInput]


_FillerSpecViewOptional = TypedDict("_FillerSpecViewOptional", {
    "cache": 'list[CachedFile]',
    "container": 'str',
    "node_labels": 'list[LabelRule]',
    "queue": 'str',
    "ranks": 'bool',
    "required_level": 'str',
    "secrets": 'dict[str, str]',
    "serve": 'Serve',
    "spread": 'str',
    "workers": 'int',
}, total=False)


class FillerSpecView(_FillerSpecViewOptional):
    """A filler's specification.

    cache: The files that are cached on the node before an instance starts. Omitted if there are none.
    command: The program and its arguments.
    container: The container image. Omitted if the instances do not run in a container.
    env: The environment variables that the filler sets.
    evictions_per_h: After this many evictions in an hour, only `min_instances` are started. Null if there is no limit.
    max_instances: The maximum number of instances.
    min_instances: The minimum number of instances.
    model: The name of the model that the filler serves. It is only a label.
    name: The filler's name.
    node_labels: Rules that the labels of every node must satisfy. Omitted if there are none.
    notice_ms: The grace period before an evicted instance is killed.
    queue: The queue whose guarantee protects `min_instances` from eviction. Omitted if there is none.
    ranks: Whether `RANK` and related variables are set. Omitted if false.
    readiness: The readiness probe.
    required_level: The workers of an instance are inside one domain of this level. Omitted if there is one worker.
    resources: The resources of each worker of an instance.
    secrets: The name of the secret for each environment variable. Omitted if there are none.
    serve: How gateways serve the filler's model. Omitted if they do not serve it.
    settle_ms: How long a GPU must have been free of jobs before an instance starts on it.
    spread: The topology level or kind of failure domain across which `min_instances` are spread. Omitted if there is
      none.
    tenant: The tenant that the filler belongs to.
    value_micros_per_gpu_hour: The value of one GPU-hour, in millionths of a dollar.
    warm_up_ms: The expected time that an instance takes to become ready.
    withdraw_ms: The drain delay: the time between an instance's removal from the endpoints and SIGTERM.
    workers: The number of workers of each instance. Omitted if there is one.
    working_dir: The working directory.
    """

    command: list[str]
    env: dict[str, str]
    evictions_per_h: int | None
    max_instances: int
    min_instances: int
    model: str | None
    name: str
    notice_ms: int
    readiness: ProbeView | None
    resources: ResourcesView
    settle_ms: int
    tenant: str
    value_micros_per_gpu_hour: int
    warm_up_ms: int
    withdraw_ms: int
    working_dir: str | None


class FillerStory(TypedDict):
    """The event history of a filler.

    events: The events, oldest first.
    is_cut: Whether older events were omitted.
    """

    events: list[FillerEvent]
    is_cut: bool


class FillerTopologyInput(TypedDict, total=False):
    """The topology constraint for the workers of an instance.

    required: Place the workers in one domain of this level. Smaller domains are always preferred. Default: site.
    """

    required: Literal["site", "pod", "block", "nvlink", "node"] | None


class FillerView(TypedDict):
    """A filler: a preemptible inference deployment that runs on idle GPUs.

    commits: The commit that each `hf://` source with a branch or a tag was resolved to.
    evictions: The number of instances that have been evicted.
    failure: The most recent failure of an instance since the filler was deployed.
    gpu_ms: The GPU time used so far.
    id: The filler's ID.
    instances: The filler's instances.
    measured_value_micros_per_gpu_hour: The value of one GPU-hour that the filler's tokens earn, in millionths of a
      dollar. Null until it is measured.
    measured_warm_up_ms: The measured time that an instance takes to become ready.
    outdated_secrets: The secrets that have changed since a running instance read them.
    reason: Why the filler has fewer instances than requested.
    restarts: The number of instances that failed or stopped responding.
    rolled_back: Whether the last deployed revision failed and was rolled back automatically.
    spec: The filler's current specification.
    stage: The rollout stage of the specification: `proven`, `fresh` (it has never served), `trial` (a rolling update is
      in progress) or `canary`.
    state: One of `active`, `draining` or `removing`.
    wanted_instances: The number of instances that autoscaling requests. Null without autoscaling.
    warm_instances: The number of further instances that serve until other work wants their GPUs. Null if the filler
      keeps none warm.
    why: The machine-readable form of `reason`.
    """

    commits: dict[str, str]
    evictions: int
    failure: FailureView | None
    gpu_ms: int
    id: int
    instances: list[InstanceView]
    measured_value_micros_per_gpu_hour: int | None
    measured_warm_up_ms: int | None
    outdated_secrets: list[str]
    reason: str | None
    restarts: int
    rolled_back: bool
    spec: FillerSpecView
    stage: str
    state: Literal["active", "draining", "removing"]
    wanted_instances: int | None
    warm_instances: int | None
    why: ReasonView | None


class ForecastView(TypedDict):
    """A forecast of the jobs' demand for GPUs, and its past accuracy.

    held: The number of trials in which demand did not exceed the forecast.
    most_gpus: The predicted peak number of GPUs in use by jobs.
    short_gpus: The largest number of GPUs by which demand exceeded the forecast in a trial.
    trials: The number of past hours against which the forecast was tested.
    """

    held: int
    most_gpus: int
    short_gpus: int
    trials: int


class ForgetRequest(TypedDict):
    """The confirmation that a node is off.

    checked: You have verified that the machine is off. Otherwise, its jobs could run twice.
    """

    checked: bool


class GetFillerEventsQuery(TypedDict, total=False):
    """The query of `get_filler_events`.

    instance: Select only the events of this instance.
    limit: Return this many of the newest events. The default is 100, and the maximum is 10,000.
    since: Select only events within this period, for example `1h`.
    """

    instance: int | None
    limit: int | None
    since: Text | Sequence[Text] | None


class GetInventoryQuery(TypedDict, total=False):
    """The query of `get_inventory`.

    durations: Comma-separated durations for which the GPUs must be free. The default is `1h,6h,1d,7d`.
    notice: The grace period that a buyer receives before the GPUs are reclaimed. The default is `2m`.
    """

    durations: Text | Sequence[Text] | None
    notice: Text | Sequence[Text] | None


class GetInvoiceQuery(TypedDict, total=False):
    """The query of `get_invoice`.

    tenant: The buyer to show the invoice for. Buyers can omit it.
    """

    tenant: Text | Sequence[Text] | None


class GetJobGpusQuery(TypedDict, total=False):
    """The query of `get_job_gpus`.

    rank: A worker to include in any case.
    span: The period that the samples cover, up to `1d`. The default is `1h`.
    """

    rank: int | None
    span: Text | Sequence[Text] | None


class GetKeyQuery(TypedDict, total=False):
    """The query of `get_key`.

    tenant: The buyer that owns the key. It is required only if several buyers have a key with this name.
    """

    tenant: Text | Sequence[Text] | None


class GetKeyUsageQuery(TypedDict, total=False):
    """The query of `get_key_usage`.

    tenant: The buyer that owns the key. It is required only if several buyers have a key with this name.
    """

    tenant: Text | Sequence[Text] | None


class GetLedgerQuery(TypedDict, total=False):
    """The query of `get_ledger`.

    by: Comma-separated columns to group by: `day`, `month`, `tenant`, `team`, `user`, `queue`, `model` or `site`. The
      default is `day`.
    gpu_model: Include only GPUs of this model.
    queue: Include only this queue's jobs.
    since: The first day in UTC: `YYYY-MM-DD`, `today`, `yesterday`, or a number of days that ends with today, such as
      `7d`. The default is six days before the last day.
    site: Include only GPUs in this site.
    team: Include only the use of this team, and of the teams below it.
    tenant: Include only this tenant's use.
    until: The last day. The default is today.
    user: Include only this user's use.
    """

    by: Text | Sequence[Text] | None
    gpu_model: Text | Sequence[Text] | None
    queue: Text | Sequence[Text] | None
    since: Text | Sequence[Text] | None
    site: Text | Sequence[Text] | None
    team: Text | Sequence[Text] | None
    tenant: Text | Sequence[Text] | None
    until: Text | Sequence[Text] | None
    user: Text | Sequence[Text] | None


class GetQuoteResponse(TypedDict):
    """A quote and its alternatives.

    others: Alternatives that are cheaper, or that are available instead.
    power_limit: The power limit of the quoted nodes during the term, and its effect on the lease. Empty if there is
      none.
    quote: The quote for the requested lease. Not set if that lease is unavailable.
    shares_network: Whether the nodes would share the network with other workloads, because the cluster has no private
      partitions.
    why_not: Why the requested lease is unavailable. Empty if there is a quote.
    """

    others: list[Quote]
    power_limit: str
    quote: Quote | None
    shares_network: bool
    why_not: str


_GetReportQueryOptional = TypedDict("_GetReportQueryOptional", {
    "by": 'Text | Sequence[Text] | None',
    "from": 'Text | Sequence[Text] | None',
    "month": 'Text | Sequence[Text] | None',
    "queue": 'Text | Sequence[Text] | None',
    "team": 'Text | Sequence[Text] | None',
    "tenant": 'Text | Sequence[Text] | None',
    "to": 'Text | Sequence[Text] | None',
    "user": 'Text | Sequence[Text] | None',
}, total=False)


class GetReportQuery(_GetReportQueryOptional, total=False):
    """The query of `get_report`.

    by: Comma-separated columns to group by: `month`, `tenant`, `team`, `user` or `queue`. The default is
      `month,user,queue`.
    from: The first month, as `YYYY-MM` in UTC or `now`. The default is the oldest month.
    month: Include only this month, unless `from` or `to` is set.
    queue: Include only this queue's jobs.
    team: Include only the jobs of this team, and of the teams below it.
    tenant: Include only this tenant's jobs.
    to: The last month. The default is the current month.
    user: Include only this user's jobs.
    """


class GpuBudgetView(TypedDict):
    """A GPU-hour budget in its current period.

    borrowed_gpu_ms: The usage of jobs that ran over budget, which is not charged.
    gpu_ms: The budget.
    is_low: Whether at most a fifth is left.
    left_gpu_ms: The part that is neither used nor reserved.
    period: `month`, `quarter` or `total`.
    reserved_gpu_ms: The rest of the time limits of the jobs that are running or about to start.
    reset_ms: When the period ends, in Unix time. Null for a total budget.
    used_gpu_ms: The usage, including that of running jobs.
    wasted_gpu_ms: The part of the usage that was lost to preemptions, node faults and outages.
    """

    borrowed_gpu_ms: int | None
    gpu_ms: int
    is_low: bool
    left_gpu_ms: int
    period: str
    reserved_gpu_ms: int | None
    reset_ms: int | None
    used_gpu_ms: int | None
    wasted_gpu_ms: int | None


class GpuKind(TypedDict):
    """The GPUs of a node, which must be identical.

    count: The number of GPUs, from 1 to 64.
    memory_mib: Memory of one GPU.
    model: For example `H100`.
    """

    count: int
    memory_mib: int
    model: str


class GpuKindInput(TypedDict):
    """The GPUs of a node, which must be identical.

    count: The number of GPUs, from 1 to 64.
    memory_mib: Memory of one GPU.
    model: For example `H100`.
    """

    count: int
    memory_mib: int
    model: Text


class GpuSample(TypedDict):
    """A measurement of one worker's GPUs. Each value is the mean of these GPUs.

    age_ms: The time from the measurement until the response.
    load_percent: The share of time in which a kernel ran.
    memory_mib: The memory in use.
    power_watts: The power draw, or 0 if the driver does not report it.
    """

    age_ms: int
    load_percent: int
    memory_mib: int
    power_watts: int


class GpuTimeView(TypedDict):
    """The GPU time since each GPU was added. The four values add up to the total.

    down_gpu_ms: The GPU time spent out of service.
    filler_gpu_ms: The GPU time used by fillers.
    gang_gpu_ms: The GPU time used by jobs.
    idle_gpu_ms: The GPU time spent idle.
    """

    down_gpu_ms: int
    filler_gpu_ms: int
    gang_gpu_ms: int
    idle_gpu_ms: int


_GpuViewOptional = TypedDict("_GpuViewOptional", {
    "hardware": 'HardwareView',
}, total=False)


class GpuView(_GpuViewOptional):
    """One GPU of a node.

    hardware: The hardware that the agent detected. Omitted in lists.
    held_for: The job that is waiting for the GPU to be vacated.
    ordinal: The GPU's index on the node.
    owner: The workload that has the whole GPU.
    shares: The allocated fractions of a shared GPU.
    state: One of `idle`, `allocated`, `draining`, `held`, `absent` or `down`.
    """

    held_for: OwnerView | None
    ordinal: int
    owner: OwnerView | None
    shares: list[ShareView]
    state: Literal["idle", "allocated", "draining", "held", "absent", "down"]


_GroupInputOptional = TypedDict("_GroupInputOptional", {
    "preferred": 'bool',
}, total=False)


class GroupInput(_GroupInputOptional):
    """Divides the workers into groups of consecutive ranks, each placed in one domain of a level.

    level: Place each group in one domain of this level.
    preferred: Treat this grouping as a preference instead of a requirement.
    workers: Number of workers in each group. It must divide the size of the enclosing group.
    """

    level: Literal["site", "pod", "block", "nvlink", "node"]
    workers: int


class GroupView(TypedDict):
    """A group of workers that share a topology domain.

    level: The topology level of the domain.
    preferred: Whether the grouping is a preference instead of a requirement.
    workers: The number of workers in each group.
    """

    level: str
    preferred: bool
    workers: int


class GuaranteedShape(TypedDict):
    """A number of topology domains, such as 32 nodes in each of two blocks. Queue guarantees, reservations and leases
      use it.

    count: The number of domains.
    level: `site`, `pod`, `block`, `nvlink` or `node`.
    nodes: The number of nodes in each domain. If 0, the whole domain is included.
    """

    count: int
    level: str
    nodes: int


class GuestDemand(TypedDict):
    """The missing instances of a filler.

    cpus: The cores of each worker.
    gpu_milli: The GPUs of each worker, in thousandths.
    gpu_model: The GPU model that the filler needs. If empty, it accepts all.
    memory_mib: The memory of each worker.
    spans_nodes: Whether each worker needs a node of its own.
    stay_ms: How long a guest must stay for an instance to start.
    workers: The number of workers of these instances.
    """

    cpus: int
    filler: str
    gpu_milli: int
    gpu_model: str
    memory_mib: int
    spans_nodes: bool
    stay_ms: int
    workers: int


class GuestNode(TypedDict):
    """A connected guest.

    job: The ID of its Slurm job.
    ready: The number of those instances that are ready.
    stage: `arriving`, `open`, `ending` (near its time limit), `leaving`, `cordoned` or `unreachable`.
    """

    gpu_model: str
    gpus: int
    instances: int
    job: str
    name: str
    ready: int
    stage: str


class Guests(TypedDict):
    """The connected guests, the demand for more, and the totals since the cluster was created.

    demand: The fillers that lack instances, and that guests may run.
    earned_micros: The price of the billed tokens, multiplied by the guests' share of each model's instances.
    feeders: Describes the pending Slurm jobs of each running `rowen guest`.
    held_gpu_ms: The idle GPU time that guests have held.
    longest_delay_ms: The longest such time.
    losses: How often a guest has disappeared without notice.
    mean_delay_ms: The mean time from that signal until the guest's last task had exited.
    preemptions: The number of visits that Slurm has ended with SIGTERM.
    problems: The current problems of `rowen guest`.
    served_gpu_ms: The part of that time in which instances were ready.
    slurm_waits: How long guests have delayed Slurm's jobs. Absent unless `rowen guest` is running.
    visits: The number of Slurm jobs whose agents have connected.
    """

    demand: list[GuestDemand]
    earned_micros: int
    feeders: list[str]
    held_gpu_ms: int
    longest_delay_ms: int
    losses: int
    mean_delay_ms: int
    nodes: list[GuestNode]
    preemptions: int
    problems: list[str]
    served_gpu_ms: int
    slurm_waits: SlurmWaits | None
    visits: int


class HardwareView(TypedDict):
    """A GPU as the agent detected it.

    health: A description of the fault, if there is one.
    healthy: Whether the GPU passes its health checks.
    memory_mib: The amount of GPU memory.
    model: The model name that the driver reports.
    nvlink_peers: The indexes of the GPUs that are connected to this GPU by NVLink.
    pci_bus_id: The PCI bus ID.
    uuid: The GPU's UUID.
    """

    health: str | None
    healthy: bool
    memory_mib: int
    model: str
    nvlink_peers: list[int]
    pci_bus_id: str | None
    uuid: str


class HealthChanged(TypedDict):
    """A change that has been committed.

    index: The Raft log index of the change.
    """

    index: int


class HealthChangedView(TypedDict):
    """The result of reporting the health of parts.

    index: The Raft log index at which the change was committed.
    parts: The number of parts that were reported.
    """

    index: int
    parts: int


class HealthPolicy(TypedDict):
    """The health checks of a cluster, and its rules for repair and probation.

    checks: The checks, in the order in which they run.
    large_gang_gpus: A job that requests at least this many GPUs is a large gang. Default: 64.
    max_drained: The circuit breaker trips if checks would keep more nodes out of service. Default: 10%.
    max_idle_nodes: How many nodes may run idle checks at once. Default: 5%.
    probation: How long a repaired node runs only fillers and small jobs. Default: 1d.
    repair: The rules for the repair command.
    repeat_faults: Large gangs avoid nodes with at least this many faults in 28 days. 0 turns this off. Default: 1.
    """

    checks: list[Check]
    large_gang_gpus: int | None
    max_drained: int | str | None
    max_idle_nodes: int | str | None
    probation: str | None
    repair: Repair
    repeat_faults: int | None


_HealthPolicyInputOptional = TypedDict("_HealthPolicyInputOptional", {
    "large_gang_gpus": 'int | None',
    "max_drained": 'int | Text | None',
    "max_idle_nodes": 'int | Text | None',
    "probation": 'Text | None',
    "repair": 'RepairInput',
    "repeat_faults": 'int | None',
}, total=False)


class HealthPolicyInput(_HealthPolicyInputOptional):
    """The health checks of a cluster, and its rules for repair and probation.

    checks: The checks, in the order in which they run.
    large_gang_gpus: A job that requests at least this many GPUs is a large gang. Default: 64.
    max_drained: The circuit breaker trips if checks would keep more nodes out of service. Default: 10%.
    max_idle_nodes: How many nodes may run idle checks at once. Default: 5%.
    probation: How long a repaired node runs only fillers and small jobs. Default: 1d.
    repair: The rules for the repair command.
    repeat_faults: Large gangs avoid nodes with at least this many faults in 28 days. 0 turns this off. Default: 1.
    """

    checks: Sequence[CheckInput]


class HealthStatus(TypedDict):
    """The results of the health checks, and the nodes that are not fully trusted.

    breaker_tripped_unix_ms: When the circuit breaker tripped. While it is set, checks take no node out of service.
    checks: The checks.
    drained_nodes: The nodes that count toward the circuit breaker.
    max_drained_nodes: The limit of the circuit breaker.
    nodes: The nodes that are suspect, in repair or on probation, without their events.
    """

    breaker_tripped_unix_ms: int | None
    checks: list[CheckSummary]
    drained_nodes: int
    max_drained_nodes: int
    nodes: list[NodeHealth]


class HealthView(TypedDict):
    """The known faults of GPUs and network links.

    domains: The topology domains whose capacity is reduced.
    index: The Raft log index of the state that was read.
    parts: The faulty or recovering parts.
    unix_ms: The cluster's current time.
    """

    domains: list[DomainView]
    index: int
    parts: list[PartView]
    unix_ms: int


class HostedModel(TypedDict):
    """A model that gateways serve.

    aliases: The other names by which clients can call the model.
    fillers: The fillers that serve the model. Empty for buyers.
    name: The name that clients send as `model`.
    price: The current price. Not set if the model has none.
    ration: The limits that apply to each tenant. Not set if the model is not rationed.
    ready_instances: The number of instances that accept requests. Not set for buyers.
    revisions: The revisions of the instances that accept requests, as receipts name them.
    sites: The sites in which the model currently runs.
    state: `ready`, `starting`, `idle` (scaled to zero), `unavailable` or `unpriced`.
    teams: The teams whose members can call the model for free, or `*` for all teams. If there are any, no buyer can.
    """

    aliases: list[str]
    fillers: list[str]
    name: str
    price: TokenPrice | None
    ration: RateLimits | None
    ready_instances: int | None
    revisions: list[str]
    sites: list[str]
    state: Literal["ready", "starting", "idle", "unavailable", "unpriced"]
    teams: list[str]


_HoursRequired = TypedDict("_HoursRequired", {
    "from": 'int',
    "to": 'int',
}, total=True)


class Hours(_HoursRequired):
    """A daily period in UTC, from the start of the hour `from` to the start of the hour `to`.

    """


class IdentityChangedView(TypedDict):
    """The result of revoking certificates.

    identity: The identity, as `ROLE/NAME`.
    index: The Raft log index at which the change was committed.
    """

    identity: str
    index: int


class IdleJob(TypedDict):
    """A running job that has idle GPUs.

    gpus: The number of the job's GPUs.
    id: The job's ID.
    idle_gpus: The number of those that are idle.
    idle_ms: The shortest time for which any of the idle GPUs has been idle.
    name: The job's name.
    queue: The job's queue.
    stops_unix_ms: When the queue cancels the job if it stays idle. Set once the job has been warned.
    user: The user who owns the job.
    """

    gpus: int
    id: str
    idle_gpus: int
    idle_ms: int
    name: str
    queue: str
    stops_unix_ms: int | None
    user: str


class IdleJobs(TypedDict):
    """The jobs that hold GPUs without using them.

    jobs: Up to 1,000 jobs, those with the most idle GPU time first.
    omitted: The number of further jobs.
    """

    jobs: list[IdleJob]
    omitted: int


_InstanceViewOptional = TypedDict("_InstanceViewOptional", {
    "worker_nodes": 'list[str]',
}, total=False)


class InstanceView(_InstanceViewOptional):
    """One instance of a filler.

    address: The `host:port` of a ready instance.
    deadline_unix_ms: When an instance that is stopping will be killed.
    gpus: The indexes of the instance's GPUs on that node.
    guaranteed: Whether a queue's guarantee protects the instance from eviction.
    id: The instance number.
    node: The node of worker 0, which has the instance's endpoint.
    reason: Why the instance is in its state.
    since_unix_ms: When the instance entered its state.
    state: One of `pending`, `warming`, `ready`, `unready` or `draining`.
    worker_nodes: The node of each worker, by rank. Omitted if the instance has one worker.
    """

    address: str | None
    deadline_unix_ms: int | None
    gpus: list[int]
    guaranteed: bool
    id: int
    node: str | None
    reason: str | None
    since_unix_ms: int
    state: Literal["pending", "warming", "ready", "unready", "draining"]


_InstancesInputOptional = TypedDict("_InstancesInputOptional", {
    "min": 'int',
}, total=False)


class InstancesInput(_InstancesInputOptional):
    """The minimum and maximum number of instances of a filler.

    max: Maximum number of instances. It is exceeded only while replacements start before old instances stop.
    min: Minimum number of instances. They start before any other filler exceeds its minimum.
    """

    max: int


class InterruptionCostView(TypedDict):
    """The cost of the interruptions with one cause.

    interruptions: The number of interrupted attempts.
    lost_gpu_ms: The GPU time lost since the last checkpoint.
    waiting_gpu_ms: The GPU time spent waiting to restart.
    """

    interruptions: int
    lost_gpu_ms: int
    waiting_gpu_ms: int


_InterruptionViewOptional = TypedDict("_InterruptionViewOptional", {
    "reason": 'str | None',
}, total=False)


class InterruptionView(_InterruptionViewOptional):
    """An attempt that ended before its job was done.

    attempt: The number of the attempt.
    cause: One of `node`, `preemption`, `job` or `outage`.
    lost_gpu_ms: The GPU time lost since the last checkpoint.
    node: The node that caused the interruption.
    reason: A message that names the job for which the attempt was moved or preempted. Omitted for other interruptions.
    unix_ms: When the attempt was told to stop.
    waiting_gpu_ms: The GPU time spent waiting to restart.
    """

    attempt: int
    cause: str
    lost_gpu_ms: int
    node: str | None
    unix_ms: int
    waiting_gpu_ms: int


_InventoryOptional = TypedDict("_InventoryOptional", {
    "links": 'list[LinkGroup]',
    "site": 'str | None',
    "spines": 'str | None',
}, total=False)


class Inventory(_InventoryOptional):
    """A fabric as written in a file.

    leafs: The leaf switches.
    links: The bandwidth and health of links. These values are displayed and checked, but the cluster does not store
      them.
    nodes: The nodes.
    site: The default site of all node groups.
    spines: The spine switches, as a host list such as `spine[1-4]`.
    """

    leafs: list[LeafGroup]
    nodes: list[NodeGroup]


_InventoryInputOptional = TypedDict("_InventoryInputOptional", {
    "leafs": 'Sequence[LeafGroupInput]',
    "links": 'Sequence[LinkGroupInput]',
    "site": 'Text | None',
    "spines": 'Text | None',
}, total=False)


class InventoryInput(_InventoryInputOptional):
    """A fabric as written in a file.

    leafs: The leaf switches.
    links: The bandwidth and health of links. These values are displayed and checked, but the cluster does not store
      them.
    nodes: The nodes.
    site: The default site of all node groups.
    spines: The spine switches, as a host list such as `spine[1-4]`.
    """

    nodes: Sequence[NodeGroupInput]


_InventoryViewOptional = TypedDict("_InventoryViewOptional", {
    "power_limits": 'list[PowerLimit]',
}, total=False)


class InventoryView(_InventoryViewOptional):
    """The GPUs that jobs are not expected to need.

    index: The Raft log index of the state that was read.
    notice_ms: The assumed grace period for buyers of these GPUs.
    power_limits: The current and announced power limits.
    surplus: The surplus of each GPU model.
    unix_ms: The cluster's current time.
    """

    index: int
    notice_ms: int
    surplus: list[SurplusView]
    unix_ms: int


class InvitationView(TypedDict):
    """A newly created invitation.

    expires_unix_ms: When the invitation expires.
    name: The name by which the invitation is listed and revoked among the tokens.
    path: The path to open on any replica. It works once, and cannot be retrieved later.
    """

    expires_unix_ms: int
    name: str
    path: str


class InviteMemberQuery(TypedDict, total=False):
    """The query of `invite_member`.

    tenant: The buyer. Buyers can omit it.
    """

    tenant: Text | Sequence[Text] | None


_InviteRequestOptional = TypedDict("_InviteRequestOptional", {
    "admin": 'bool',
}, total=False)


class InviteRequest(_InviteRequestOptional):
    """An invitation, which is valid for a week.

    admin: Let the member manage the other members and all API keys; an existing member is promoted at once.
    name: Name of the member, such as ann or ann.lee.
    """

    name: Text


class Invoice(TypedDict):
    """A buyer's charges for one month. Amounts are in millionths of a dollar.

    balance_micros: All charges minus all payments, at the end of this month.
    buyer_address: The buyer's address.
    due_unix_ms: When payment is due.
    from_unix_ms: The start of the billing period.
    id: The invoice ID, as `TENANT-YYYY-MM`.
    is_final: Whether the month has ended.
    payments: The payments that were recorded in this month.
    rows: The charges, credits and corrections.
    seller: The seller's name.
    seller_address: The seller's address.
    tenant: The buyer.
    to_unix_ms: The end of the billing period.
    total_micros: The sum of the rows.
    """

    balance_micros: int
    buyer_address: str
    due_unix_ms: int
    from_unix_ms: int
    id: str
    is_final: bool
    payments: list[Payment]
    rows: list[InvoiceRow]
    seller: str
    seller_address: str
    tenant: str
    to_unix_ms: int
    total_micros: int


class InvoiceRow(TypedDict):
    """One row of an invoice. Prices and amounts are in millionths of a dollar.

    amount_micros: The amount that the row adds to the total.
    charge: `usage`, `shortfall` (the remainder of a reserved term that was ended early), `credit` or `correction`.
    from_unix_ms: The start of the period that the row covers.
    gpu_hour_micros: The price per GPU-hour after discounts.
    gpu_model: The GPU model.
    gpu_ms: The GPU time, in GPU-milliseconds.
    kind: `spot`, `on-demand`, `reserved`, `tokens` or `throughput`. Empty for a correction.
    lease: The ID of the lease. It is 0 for a correction, and for jobs that are billed by the GPU-hour.
    list_gpu_hour_micros: The price per GPU-hour before discounts.
    name: The name of the lease, or the reason for a correction.
    records: The numbers of the billing records that the row summarizes.
    tags: The tags of the lease.
    throughput: The fee that the row bills. Not set unless the row is for reserved throughput.
    to_unix_ms: The end of that period.
    tokens: The tokens that the row bills. Not set unless the row is for a hosted model.
    """

    amount_micros: int
    charge: str
    from_unix_ms: int
    gpu_hour_micros: int
    gpu_model: str
    gpu_ms: int
    kind: str
    lease: int
    list_gpu_hour_micros: int
    name: str
    records: list[int]
    tags: dict[str, str]
    throughput: ThroughputCharge | None
    to_unix_ms: int
    tokens: TokenCharge | None


class JobActionInputSet(TypedDict):
    """JobActionInputSet

    """

    set: JobSettingsRequest


class JobActionInputSignal(TypedDict):
    """JobActionInputSignal

    """

    signal: SignalRequest


_JobChangedViewOptional = TypedDict("_JobChangedViewOptional", {
    "new_job": 'int',
}, total=False)


class JobChangedView(_JobChangedViewOptional):
    """The result of changing a job.

    index: The Raft log index at which the change was committed.
    job: The job ID, or `ARRAY_INDEX` for an array task.
    new_job: The ID of the new job. Present only if a job that had ended was requeued.
    """

    index: int
    job: str


_JobChangesRequestOptional = TypedDict("_JobChangesRequestOptional", {
    "filter": 'JobFilterInput | None',
    "jobs": 'Sequence[int | Text] | None',
}, total=False)


class JobChangesRequest(_JobChangesRequestOptional):
    """One change for many jobs. Specify either `jobs` or `filter`.

    action: What to do with each job.
    filter: Selects active jobs. An empty filter selects all of your jobs. If you repeat the request, the filter also
      selects jobs that were submitted in the meantime, even with the same idempotency key.
    jobs: The jobs to change.
    """

    action: Literal["cancel", "requeue", "hold", "release"] | JobActionInputSet | JobActionInputSignal


class JobEventView(TypedDict):
    """An entry in a job's event history.

    index: The Raft log index of the event.
    unix_ms: When the event occurred.
    what: A description of the event.
    why: The machine-readable form of `what`.
    """

    index: int
    unix_ms: int
    what: str
    why: ReasonView | None


class JobFilterInput(TypedDict, total=False):
    """JobFilterInput

    name: Select only jobs with this name. The wildcards `*` and `?` are supported.
    queue: Select only jobs in this queue.
    state: Select only jobs in these comma-separated states, for example `queued,holding`.
    tenant: Select only this tenant's jobs.
    user: Select this user's jobs instead of your own.
    """

    name: Text | None
    queue: Text | None
    state: Text | None
    tenant: Text | None
    user: Text | None


class JobGoodputView(TypedDict):
    """The goodput of a job, or of all tasks of an array.

    by_job: Interruptions by a job's own failures, growth, time limit and requeues.
    by_node: Interruptions by lost or drained nodes and by faulty GPUs.
    by_outage: Interruptions by outages of the control plane or of the whole network.
    by_preemption: Interruptions for other jobs, reservations and leases.
    checkpoint_advice: Null until three node failures have been measured.
    estimated_lost_gpu_ms: The part of the lost time that is an estimate, because the job had reported no checkpoint.
    interruptions: The last ten interruptions, oldest first.
    lost_gpu_ms: From the last checkpoint until an interrupted attempt released its GPUs.
    productive_gpu_ms: Work that was kept, or that is still in progress.
    starting_gpu_ms: From the allocation of the GPUs until all tasks were running.
    unmeasured_gpu_ms: The GPU time that the job used before the cluster measured goodput.
    waiting_gpu_ms: From then until the next attempt, and the time of the workers that a shrunken job lacks.
    """

    by_job: InterruptionCostView
    by_node: InterruptionCostView
    by_outage: InterruptionCostView
    by_preemption: InterruptionCostView
    checkpoint_advice: CheckpointAdviceView | None
    estimated_lost_gpu_ms: int
    interruptions: list[InterruptionView]
    lost_gpu_ms: int
    productive_gpu_ms: int
    starting_gpu_ms: int
    unmeasured_gpu_ms: int
    waiting_gpu_ms: int


class JobGpus(TypedDict):
    """The GPU samples of a job's latest attempts.

    unix_ms: The time to which the ages of the samples refer.
    worker_count: The number of the job's workers that have GPUs.
    workers: Up to six workers: the outliers, and others that are spread evenly over the ranks.
    """

    unix_ms: int
    worker_count: int
    workers: list[WorkerGpus]


_JobInputOptional = TypedDict("_JobInputOptional", {
    "after": 'Text | int | Sequence[Text | int] | None',
    "any_site": 'bool',
    "array": 'Text | int | Sequence[Text | int] | None',
    "begin": 'Text | None',
    "below_min": 'Text | None',
    "cache": 'Text | CachedFileInput | Sequence[Text | CachedFileInput]',
    "checkpoint_interval": 'Text | None',
    "checkpoint_on_notice": 'bool | None',
    "checkpoint_resets_restarts": 'bool',
    "command": 'Sequence[Text] | Text | None',
    "container": 'Text | None',
    "env": 'Mapping[str, Text | int | float | bool | JobInputEnvSecret]',
    "error": 'Text | None',
    "failure_notice": 'Text | None',
    "grow_after": 'Text | None',
    "hold": 'bool',
    "idle_start": 'Text | None',
    "keep_waiting": 'bool',
    "kind": 'Literal["gang", "batch"]',
    "min_workers": 'int | None',
    "move_after": 'Text | None',
    "nodes": 'NodesInput',
    "notice": 'Text | None',
    "on_time_limit": 'Literal["fail", "requeue"]',
    "output": 'Text | None',
    "port": 'bool',
    "preemptible": 'bool | None',
    "priority": 'int',
    "processes_per_worker": 'int',
    "progress": 'ProgressInput | None',
    "queue": 'Text | None',
    "ranks": 'bool',
    "resources": 'ResourcesInput',
    "restarts": 'int',
    "roles": 'Sequence[RoleInput]',
    "share_logs": 'bool',
    "signal": 'Text | None',
    "team": 'Text | None',
    "tenant": 'Text',
    "time_limit": 'Text | None',
    "tolerance": 'Text | None',
    "topology": 'TopologyInput',
    "until": 'Text | int | Sequence[Text | int] | None',
    "workers": 'int',
    "working_dir": 'Text | None',
}, total=False)


class JobInput(_JobInputOptional):
    """A job: workers that start together or not at all.

    after: Dependencies on other jobs: `ok:JOB`, `any:JOB`, `not-ok:JOB`, `started:JOB`, `same:ARRAY` or `singleton`. If
      you separate them with `?` instead of commas, one satisfied dependency is enough.
    any_site: Let the job restart in another site than the one where it ran. Its data must be available there.
    array: Run one array task for each of these indexes, for example `1-200`, `1,3,5` or `1-7:2`. Append `%10` to run at
      most 10 at once.
    begin: Earliest start time, for example `22:00` (UTC), `22:00[Europe/Berlin]`, `2027-01-31T22:00` or `+2h`.
    below_min: Requeue the whole job if a role has fewer replicas than it needs for this long. Default: 10m.
    cache: Files to cache on each node before the tasks start, such as data or a checkpoint. They appear in
      $ROWEN_CACHE.
    checkpoint_interval: Interval at which the job writes checkpoints, which determines how much work a preemption
      loses.
    checkpoint_on_notice: The job saves a checkpoint within its grace period, and resumes from it. Rowen may then move
      it, or start it early on GPUs that are reserved for another job. The default depends on the queue, and is usually
      false.
    checkpoint_resets_restarts: Reset the counts of failures and hangs whenever the job reports a checkpoint, so that
      `restarts` and `progress.restarts` limit only the restarts without progress.
    command: Command for each worker: a list of arguments, or a string to run with `sh -c`. Required unless each role
      has one.
    container: Container image to run the tasks in, in the syntax of the node's container runtime. Default: no
      container.
    env: Environment variables for each task. Values are not expanded. Use `{secret: NAME}` for the value of a secret.
    error: File on the node that receives standard error. Default: the `output` file.
    failure_notice: Grace period of the remaining workers after a crash, a hang or the loss of a node. If it is longer
      than `notice`, `notice` applies. Default: `notice` if you set that, and otherwise the cluster's default (10s in a
      new cluster).
    grow_after: Minimum time that an attempt with fewer than all workers runs before a larger attempt replaces it. With
      0s, the job never grows. Default: 10m.
    hold: Submit the job on hold. Use `rowen job release` to allow it to start.
    idle_start: How long each attempt may leave its GPUs idle, for example to load data, before the queue's idle limits
      begin to count. The queue sets the maximum.
    keep_waiting: Keep the job queued if its dependencies can no longer be met. By default, the job is canceled.
    kind: Where the command runs.
    min_workers: Minimum number of workers with which the job may start. It can grow later. Default: all workers.
    move_after: After the job has run this long, it may be stopped with its grace period and restarted elsewhere
      immediately, to make room for another gang. By default, it is never moved.
    name: Name of the job. It does not have to be unique.
    nodes: Constraints on the nodes that run the workers.
    notice: Grace period between SIGTERM and SIGKILL when the job is preempted. Default: 2m.
    on_time_limit: Action to take at the time limit. With `requeue`, the job continues in a new attempt.
    output: File on the node that receives task output, in addition to the logs that `rowen logs` prints. A relative
      path is resolved against `working_dir`. As in Slurm, `%j` is the job ID, `%x` the job name, `%t` the rank and `%N`
      the node.
    port: Give each worker a free port in $ROWEN_PORT, for a server such as Jupyter. `rowen port-forward` finds it.
    preemptible: Whether a job without GPUs may borrow the cores and memory of idle GPUs, and be preempted when a gang
      needs them. By default, it borrows them only if it would otherwise wait.
    priority: Priority from 0 to 1000. Higher priorities are scheduled first.
    processes_per_worker: Number of processes per worker. WORLD_SIZE is `workers` multiplied by this number.
    progress: Restart the job if it stops making progress. By default, a job is never treated as hung.
    queue: Queue to submit to. By default, it is the team's queue, or else `default`.
    ranks: Set RANK, WORLD_SIZE and related variables even for a single process with several GPUs. Most frameworks then
      assume that they run as one of several processes.
    resources: Resources for each worker.
    restarts: Number of times to restart the job after it fails. Preemptions do not count.
    roles: Parts of the job that have their own sizes and commands. They replace `workers` and `resources`.
    share_logs: Let everybody who can view the job read its logs. By default, only you and operators can.
    signal: Signal to send before the time limit so that the command can save its work, for example `USR1@120s`. Use
      `children:USR1@120s` to send it to the command's child processes.
    team: Team that the job is charged to. By default, it is your default team.
    tenant: Tenant that the job is billed to.
    time_limit: Maximum run time. Default: no limit.
    tolerance: How long the tasks keep running on a node that is cut off, in addition to the heartbeat timeout. A
      restart after a node failure takes that much longer. The queue must allow it. Default: 0s on one node, and the
      cluster's default (45s in a new cluster) on several nodes.
    topology: Topology constraints for the workers.
    until: Roles that must finish for the job to complete. The others are then stopped. Default: all roles.
    workers: Number of workers. Each worker is one task on one node.
    working_dir: Working directory of the tasks. A relative path is resolved against the directory in which you run
      `rowen submit`, which is also the default. `~` is the home directory of the user that the tasks run as.
    """

    name: Text


class JobInputEnvSecret(TypedDict):
    """JobInputEnvSecret

    """

    secret: Text


class JobResultView(TypedDict):
    """The result for one job.

    error: Why the change failed, or null if it succeeded.
    index: The Raft log index of the change, or null if it failed. Tenants see 0.
    job: The job's ID or name.
    """

    error: ErrorDetail | None
    index: int | None
    job: str


class JobResultsView(TypedDict):
    """The results of a change to many jobs.

    results: One result per job, in the order in which the jobs were changed.
    """

    results: list[JobResultView]


class JobSettingsRequest(TypedDict, total=False):
    """New settings for a job. Omitted settings keep their values.

    any_site: Whether the job can restart in another site than the one where it ran.
    hang_restarts: How many times the job restarts after a hang. The job must have a progress timeout.
    name: The new name.
    priority: The new priority, from 0 to 1000.
    queue: The queue to move a waiting job to.
    replicas: The new number or range of replicas for a role, such as `train=4` or `train=2-8`.
    restarts: How many times the job restarts after a failure. It applies to every array task and every role.
    throttle: The maximum number of array tasks that run at once, or 0 for no limit.
    time_limit: The new time limit, such as `26h`. Use `+2h` to extend the limit, or `none` to remove it.
    """

    any_site: bool | None
    hang_restarts: int | None
    name: Text | None
    priority: int | None
    queue: Text | None
    replicas: Text | None
    restarts: int | None
    throttle: int | None
    time_limit: Text | None


_JobSpecViewOptional = TypedDict("_JobSpecViewOptional", {
    "after": 'list[str]',
    "any_dependency": 'bool',
    "any_site": 'bool',
    "array": 'str | None',
    "begin_unix_ms": 'int | None',
    "below_min_ms": 'int',
    "cache": 'list[CachedFile]',
    "checkpoint_on_notice": 'bool',
    "checkpoint_resets_restarts": 'bool',
    "container": 'str',
    "error": 'str',
    "exclude_nodes": 'str | None',
    "failure_notice_ms": 'int',
    "hold": 'bool',
    "idle_start_ms": 'int | None',
    "keep_waiting": 'bool',
    "kind": 'str',
    "never_preemptible": 'bool',
    "no_requeue": 'bool',
    "on_time_limit": 'str | None',
    "only_nodes": 'str | None',
    "origin": 'OriginView',
    "output": 'str',
    "port": 'bool',
    "preemptible": 'bool',
    "progress": 'ProgressView',
    "ranks": 'bool',
    "roles": 'list[RoleView]',
    "script": 'str',
    "secrets": 'dict[str, str]',
    "shape": 'ShapeView',
    "share_logs": 'bool',
    "signal": 'str | None',
    "team": 'str',
    "tolerance_ms": 'int',
}, total=False)


class JobSpecView(_JobSpecViewOptional):
    """A job's specification.

    after: The job's dependencies, each as `CONDITION:JOB`. All of them must be met, unless `any_dependency` is true.
    any_dependency: Whether the job can start as soon as one of its dependencies is met.
    any_site: Whether the job can restart in another site than the one where it ran.
    array: The indexes of a job array, for example `1-200%10`.
    begin_unix_ms: The earliest start time.
    below_min_ms: How long a role may have too few replicas before the job is requeued. Omitted if the job has no roles.
    cache: The files that each node caches for the job. Omitted if there are none.
    checkpoint_interval_ms: How often the job expects to save a checkpoint.
    checkpoint_on_notice: Whether the job saves a checkpoint on notice. Omitted if neither the job nor its queue has set
      it.
    checkpoint_resets_restarts: Whether each checkpoint resets the counts of failures and hangs. Omitted if false.
    command: The program and its arguments.
    container: The container image. Omitted if the job does not run in a container.
    env: The environment variables that the job sets.
    error: The file on the node for standard error. Omitted if it is the same as `output`.
    exclude_nodes: The nodes that the job must not use, as a host list.
    failure_notice_ms: The grace period after a crash, a hang or the loss of a node, unless `notice_ms` is shorter.
      Omitted if the job has none of its own.
    hold: Whether the job was submitted on hold.
    idle_start_ms: How long each attempt may be idle before the queue's idle limits begin to count. Omitted if it is not
      set.
    keep_waiting: Whether the job stays queued, instead of being canceled, when a dependency can never be met.
    kind: `batch` or `interactive` if only the first worker runs the command. Omitted for a gang.
    name: The job's name. Names need not be unique.
    never_preemptible: Whether a job without GPUs waits instead of borrowing those cores. A job file sets this with
      `preemptible: false`.
    no_requeue: Whether the job fails, instead of restarting, if it is preempted or loses a node. `sbatch --no-requeue`
      sets this.
    notice_ms: The grace period before the tasks are killed. Null if the default applies.
    on_time_limit: `requeue` if the job is requeued at its time limit. Null if it fails.
    only_nodes: The nodes that the job may use, as a host list.
    origin: Identifies the job. If you submit this spec, the values that it does not show come from that job. Omitted in
      plans.
    output: The file on the node for standard output. Omitted if there is none.
    port: Whether each worker has a port of its own. Omitted if not.
    preemptible: Whether a job without GPUs may borrow the CPU cores of idle GPUs, and be preempted when they are
      needed.
    preferred_level: The workers are placed in one domain of this topology level if possible.
    priority: The priority, from 0 to 1000. Jobs with a higher priority start first.
    processes_per_worker: The number of processes that each worker starts.
    progress: The progress deadline. Omitted if there is none.
    queue: The queue that the job is submitted to.
    ranks: Whether `RANK` and related variables are also set for a single process with several GPUs. Omitted if false.
    required_level: All workers must be in one domain of this topology level: `site`, `pod`, `block`, `nvlink` or
      `node`.
    resources: The resources of each worker.
    restarts: How many times the job is restarted after one of its tasks fails.
    roles: The job's roles. If there are any, `workers` is their required total, and `resources` are those of the
      largest role.
    script: The batch script, which receives `command` as its arguments. Omitted in lists and after the job has ended.
    secrets: The name of the secret for each environment variable. Omitted if there are none.
    shape: Additional placement constraints. Omitted if there are none.
    share_logs: Whether everybody who can view the job can read its logs. Omitted if false.
    signal: The signal that is sent before the time limit, for example `SIGUSR1@2m`. The prefix `children:` sends it to
      the command's child processes instead.
    team: The team that is charged. Omitted for a job without one.
    tenant: The tenant that the job belongs to.
    time_limit_ms: The time limit. Null if there is none.
    tolerance_ms: How long the tasks keep running on a node whose heartbeat timeout has expired. Omitted if the job sets
      no tolerance.
    workers: The number of workers. They start together.
    working_dir: The working directory. Null if each task runs in a directory of its own.
    """

    checkpoint_interval_ms: int | None
    command: list[str]
    env: dict[str, str]
    name: str
    notice_ms: int | None
    preferred_level: str | None
    priority: int
    processes_per_worker: int
    queue: str
    required_level: str | None
    resources: ResourcesView
    restarts: int
    tenant: str
    time_limit_ms: int | None
    workers: int
    working_dir: str | None


_JobViewOptional = TypedDict("_JobViewOptional", {
    "account": 'str',
    "array": 'ArrayView',
    "attempt_limit_ms": 'int',
    "cache_warnings": 'list[str]',
    "events": 'list[JobEventView]',
    "goodput": 'JobGoodputView',
    "replica_of": 'ReplicaOf',
    "replicas": 'list[Replica]',
    "spare_nodes": 'list[str]',
    "steps": 'list[StepView]',
    "task_of": 'TaskOfView',
    "tenant_job": 'str',
    "tolerance_ms": 'int',
    "usage": 'UsageView',
}, total=False)


class JobView(_JobViewOptional):
    """A job: its specification, its state and its current attempt.

    account: A tenant that the submitter named but does not belong to. It is an accounting label, or the job's team.
    array: The number of array tasks in each state. Present only for a job array.
    attempt: The number of times that the job has been started.
    attempt_limit_ms: The time limit of the latest attempt, if a budget has shortened it. Omitted otherwise.
    bound_unix_ms: When the current attempt was allocated its GPUs.
    cache_warnings: A warning for each cached file of which the job uses an older copy. Omitted if there are none.
    checkpoint_unix_ms: When the job last reported a checkpoint.
    ended_unix_ms: When the job reached a final state.
    events: The event history, oldest first. Omitted in lists.
    exit_code: The exit code of the first task that failed, or 0. Null until the job has ended.
    failures: The number of attempts in which one of the job's own tasks failed.
    goodput: How the job's GPU time was spent. Omitted in lists, and until the job has had GPUs.
    gpu_ms: The GPU time used by all attempts so far.
    gpus: The number of whole GPUs that all workers request together, without those of extra replicas.
    held_unix_ms: When the current attempt began waiting for its GPUs to be vacated.
    id: The job ID. IDs are never reused.
    nodes: The node of each worker, ordered by rank. Empty if the job has no allocation.
    person: The user who owns the job, regardless of the token or login that submitted it.
    queued_unix_ms: When the job last entered the queue.
    reason: Why the job is waiting, or why it ended.
    replica_of: The job and role that this replica belongs to. Present only for a replica.
    replicas: The replicas of all roles. Omitted if the job has no roles or has never started.
    running_unix_ms: When all tasks of the current attempt were running.
    spare_nodes: The spare nodes that are reserved for the job. Omitted if there are none.
    spec: The job as it was requested.
    state: One of `queued`, `holding`, `starting`, `running`, `stopping`, `completed`, `failed` or `cancelled`.
    steps: The active steps and the latest finished steps. Omitted in lists.
    submitted_unix_ms: When the job was accepted.
    task_of: The job array that this job belongs to. Present only for an array task.
    tasks: The tasks of the current attempt, ordered by rank.
    tenant_job: `TENANT/NUMBER`: how the job's tenant names it. Omitted for that tenant itself, and for a job without
      one.
    tolerance_ms: The tolerance of the current attempt, after the cluster's default and the queue's limit. Omitted if
      there is none.
    usage: The measured resource usage of all workers and attempts. Omitted if it is not available.
    user: The identity that submitted the job, as `ROLE/NAME`.
    why: The machine-readable form of `reason`.
    """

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
    spec: JobSpecView
    state: Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]
    submitted_unix_ms: int
    tasks: list[TaskView]
    user: str | None
    why: ReasonView | None


class JoinToken(TypedDict):
    """A join token, without its secret.

    joins: The number of machines that have joined with the token.
    rejoin: Whether machines can take over the names of nodes that are down.
    replaces: The node whose machine the token replaces. Empty for a token that admits new machines.
    role: `node`, `guest`, `login`, `gateway` or `replica`.
    """

    expires_unix_ms: int
    joins: int
    name: str
    rejoin: bool
    replaces: str
    role: str


class JoinTokenCreatedView(TypedDict):
    """A newly created join token.

    expires_unix_ms: When the token expires.
    index: The Raft log index at which the change was committed.
    name: The name by which the token is listed and revoked.
    token: The value for `ROWEN_JOIN_TOKEN`. It cannot be retrieved later.
    """

    expires_unix_ms: int
    index: int
    name: str
    token: str


class JoinTokenRequest(TypedDict, total=False):
    """A new join token. By default, it admits nodes.

    name: Name of the token in lists and in the audit log [default: a random name]
    rejoin: Also admit diskless and reimaged machines, which take over the name of a node that is down.
    replace: Admit only one machine, which takes over this node's name and revokes its earlier certificates.
    role: Kind of machine to admit; a login or gateway token works once, and a replica token gives full control of the
      cluster.
    valid_for: Validity period, at most one year [default: 24h for nodes, 1h for replicas]
    """

    name: Text | None
    rejoin: bool
    replace: Text | None
    role: Text | None
    valid_for: Text | None


class KeyDay(TypedDict):
    """The use of an API key on one day.

    amount_micros: The cost, in millionths of a dollar.
    requests: The number of requests.
    tokens: The number of input, cached and output tokens.
    unix_ms: The start of the day.
    """

    amount_micros: int
    requests: int
    tokens: int
    unix_ms: int


class KeySettingsRequest(TypedDict, total=False):
    """Settings of an API key. Omitted settings keep their values. In JSON, write null for `none`.

    budget: Spending limit per UTC day or month, such as 50/day or 1000/month, or `none`.
    expires: When the key expires: a period such as 30d, a time such as 2027-01-01 (UTC), or `none`.
    inference_only: Deny the key files, batches and the receipts of other keys [default: off]
    models: Model that the key can call (repeatable), or `none` for no restriction.
    no_wait: Answer with status 429 at once if the model has no free capacity, instead of waiting [default: off]
    requests_per_minute: Maximum number of requests per minute, or `none` for no limit.
    sites: Site that may process the key's requests (repeatable), or `none` for no restriction.
    tokens_per_minute: Maximum number of input and output tokens per minute, such as 100k or 1M, or `none` for no limit.
    """

    budget: BudgetInput | None
    expires: Text | None
    inference_only: bool | None
    models: Sequence[Text] | None
    no_wait: bool | None
    requests_per_minute: int | None
    sites: Sequence[Text] | None
    tokens_per_minute: int | None


class KeyUsage(TypedDict):
    """The recent use of an API key.

    days: The last 31 days in UTC, oldest first.
    """

    days: list[KeyDay]


class KeysRequest(TypedDict, total=False):
    """Changes to a lease's SSH keys.

    add: OpenSSH public keys to add.
    revoke: Public keys or fingerprints to revoke.
    """

    add: Sequence[Text]
    revoke: Sequence[Text]


class LabelRule(TypedDict):
    """A condition on a node label.

    key: The name of the label.
    test: `in`, `not-in`, `exists` or `missing`.
    values: The values for `in` and `not-in`.
    """

    key: str
    test: str
    values: list[str]


_LabelRuleInputOptional = TypedDict("_LabelRuleInputOptional", {
    "exists": 'bool | None',
    "in": 'Sequence[Text] | None',
    "not_in": 'Sequence[Text] | None',
}, total=False)


class LabelRuleInput(_LabelRuleInputOptional):
    """A rule for one node label. Set exactly one of `in`, `not_in` and `exists`.

    exists: Whether the label must be present or absent.
    in: The label must have one of these values.
    key: The label's key.
    not_in: The label must have none of these values. A node without the label matches.
    """

    key: Text


class LabelView(TypedDict):
    """A rule for a node label.

    key: The label key.
    test: The operator: `in`, `not-in`, `exists` or `missing`.
    values: The values for `in` and `not-in`.
    """

    key: str
    test: str
    values: list[str]


class LeaderRequest(TypedDict, total=False):
    """A change of the leader.

    to: The ID of the new leader. The default is the most up-to-date replica.
    """

    to: int


_LeafGroupOptional = TypedDict("_LeafGroupOptional", {
    "rail": 'int | None',
    "spines": 'str | None',
}, total=False)


class LeafGroup(_LeafGroupOptional):
    """A group of leaf switches with the same properties.

    names: The names, as a host list such as `leaf[1-4]`.
    rail: The rail of these switches. By default, a switch's rail is its index in a node's `leafs`.
    spines: The spine switches that each of these switches is connected to, as a host list.
    """

    names: str


_LeafGroupInputOptional = TypedDict("_LeafGroupInputOptional", {
    "rail": 'int | None',
    "spines": 'Text | None',
}, total=False)


class LeafGroupInput(_LeafGroupInputOptional):
    """A group of leaf switches with the same properties.

    names: The names, as a host list such as `leaf[1-4]`.
    rail: The rail of these switches. By default, a switch's rail is its index in a node's `leafs`.
    spines: The spine switches that each of these switches is connected to, as a host list.
    """

    names: Text


class Lease(TypedDict):
    """Whole nodes that a buyer rents for one or more windows.

    amount_micros: The purchase price, in millionths of a dollar.
    billed_micros: The total of the lease's billing records so far, in millionths of a dollar.
    breaches: The number of SLA violations.
    credit_only: Whether a failed node is kept and credited, instead of being replaced.
    end_unix_ms: The end of that window.
    every_ms: The interval between the starts of two windows, or 0 if the lease does not repeat.
    failures: The number of times that a provisioning or deprovisioning hook failed.
    gpu_model: The GPU model.
    gpus: The total number of GPUs.
    id: The ID of the lease.
    kind: `spot`, `on-demand` or `reserved`.
    last_end_unix_ms: The end of the last window.
    last_failure: The error of the last hook that failed.
    missing_gpus: The number of leased GPUs that are currently out of service.
    name: The name that the buyer chose.
    nodes: The leased nodes. Empty in a list of leases.
    notice_ms: The grace period of a spot lease.
    part_of: The ID of the lease from which these nodes were reclaimed, or 0.
    partition_key: The key of the buyer's InfiniBand partition, or 0 if the network is shared or the lease has no nodes
      now.
    power_limit_unix_ms: When an announced power limit would end or shrink a spot lease, given the current work. Not set
      in a list of leases.
    queue: The queue for the buyer's jobs.
    shares_network: Whether the nodes share the network with other workloads, because the cluster has no private
      partitions.
    shrinks: Whether a job that preempts the lease takes only the nodes that it needs.
    ssh_host_key: The public host key that all nodes of the lease share. Empty in a list of leases.
    ssh_host_key_fingerprint: The fingerprint of `ssh_host_key`.
    ssh_key_fingerprints: The fingerprints of the keys that can log in, as `ssh-keygen -l` prints them.
    ssh_key_owners: For each of `ssh_key_fingerprints`, the member who added the key, or an empty string if no member
      did.
    start_unix_ms: The start of the current window, or else of the next or the last window.
    state: `planned`, `preparing`, `active`, `ending` (in its grace period), `given-up` (a reserved lease that was ended
      early and is still billed) or `ended`.
    tags: The buyer's tags.
    taken_back: Whether a job preempted the lease.
    tenant: The buyer.
    """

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
    power_limit_unix_ms: int | None
    queue: str
    shares_network: bool
    shrinks: bool
    ssh_host_key: str
    ssh_host_key_fingerprint: str
    ssh_key_fingerprints: list[str]
    ssh_key_owners: list[str]
    start_unix_ms: int
    state: Literal["planned", "preparing", "active", "ending", "given-up", "ended"]
    tags: dict[str, str]
    taken_back: bool
    tenant: str


class LeaseChange(TypedDict):
    """The effect that a planned change would have on a lease.

    becomes: `ends`, `shrinks`, or `degrades` if some of its GPUs would be out of service.
    lease: The ID of the lease.
    lost_gpus: The number of GPUs that the lease would lose.
    """

    becomes: str
    lease: int
    lost_gpus: int


class LeaseOffer(TypedDict):
    """Nodes that are for sale during a period. You can lease any part of the shape for any part of the period.

    end_unix_ms: The end of the period. Not set if no later use of the nodes is planned.
    gpu_model: The GPU model.
    gpus: The total number of GPUs.
    highest_gpu_hour_micros: The highest price per GPU-hour, in millionths of a dollar.
    kind: `spot`, `on-demand` or `reserved`.
    lowest_gpu_hour_micros: The lowest price per GPU-hour, in millionths of a dollar.
    node: The hardware of each node.
    notice_ms: The grace period of a spot lease.
    shape: The nodes for sale, as topology domains.
    start_unix_ms: The start of the period.
    """

    end_unix_ms: int | None
    gpu_model: str
    gpus: int
    highest_gpu_hour_micros: int
    kind: str
    lowest_gpu_hour_micros: int
    node: NodeType | None
    notice_ms: int
    shape: GuaranteedShape | None
    start_unix_ms: int


class LeasedNode(TypedDict):
    """One node of a lease.

    host: The host name or IP address.
    name: The name of the node.
    ssh_error: Why the SSH server is not running. Empty if it has not failed.
    ssh_port: The port of the SSH server, or 0 if no server is running.
    ssh_user: The user to log in as.
    state: `promised`, `clearing`, `handing-over` (provisioning), `ready`, `failed`, `leaving`, `handing-back`
      (deprovisioning), `late` or `returned`.
    """

    host: str
    name: str
    ssh_error: str
    ssh_port: int
    ssh_user: str
    state: Literal["promised", "clearing", "handing-over", "ready", "failed", "leaving", "handing-back", "late", "returned"]


class LedgerReport(TypedDict):
    """Where the GPU time of some days went.

    has_all_time: Whether the report has all time of its GPUs, because no tenant, team, user or queue was selected.
    recorded_since_unix_ms: When the record begins, if that is after the start of the first day. Nothing is known about
      the time before.
    recorded_until_unix_ms: When the record ends: the end of the last day, or the time of the latest change of the
      cluster.
    rows: One row for each group.
    since: The first day, as `YYYY-MM-DD` in UTC.
    total: The sum of all rows. Not set if none of the days is recorded.
    until: The last day.
    warnings: The filters that match nothing.
    wasted_by_team: The five teams whose jobs left the most allocated GPU time idle.
    wasted_by_user: The same for users.
    """

    has_all_time: bool
    recorded_since_unix_ms: int | None
    recorded_until_unix_ms: int
    rows: list[LedgerRow]
    since: str
    total: LedgerSums | None
    until: str
    warnings: list[str]
    wasted_by_team: list[Waste]
    wasted_by_user: list[Waste]


_LedgerRowOptional = TypedDict("_LedgerRowOptional", {
    "active_gpu_ms": 'int',
    "cached_tokens": 'int',
    "delay_gpu_ms": 'int',
    "delayed_starts": 'int',
    "down_gpu_ms": 'int',
    "filler_changing_gpu_ms": 'int',
    "filler_ready_gpu_ms": 'int',
    "free_gpu_ms": 'int',
    "gpu_ms": 'int',
    "held_gpu_ms": 'int',
    "hourly_gpu_ms": 'int',
    "input_tokens": 'int',
    "leased_gpu_ms": 'int',
    "lost_gpu_ms": 'int',
    "output_tokens": 'int',
    "preemptions": 'int',
    "requests": 'int',
    "unmeasured_gpu_ms": 'int',
    "wasted_gpu_ms": 'int',
}, total=False)


class LedgerRow(_LedgerRowOptional):
    """One group. A name is not set unless the report is grouped by it, and is `(none)` for time that has no such name.

    active_gpu_ms: Jobs used their GPUs.
    cached_tokens: Their cached input tokens.
    day: The day, as `YYYY-MM-DD` in UTC.
    delay_gpu_ms: The length of these waits, multiplied by the GPUs of the attempts.
    delayed_starts: The attempts of jobs that waited for fillers or leases to leave.
    down_gpu_ms: GPUs without work were unreachable, out of service or faulty.
    filler_changing_gpu_ms: Filler instances were starting or stopping.
    filler_ready_gpu_ms: Filler instances were ready.
    free_gpu_ms: Idle GPUs were free.
    gpu_model: The GPU model.
    gpu_ms: All GPU time.
    held_gpu_ms: Idle GPUs were held for a job, a reservation or a lease.
    hourly_gpu_ms: Buyers' jobs ran, and were billed by the GPU-hour.
    input_tokens: Their input tokens, without the cached ones.
    is_recorded: False for a day or month before the record began. Such a row has no amounts.
    leased_gpu_ms: Nodes were leased.
    lost_gpu_ms: The work since the last checkpoints of these attempts.
    month: The month, as `YYYY-MM`.
    output_tokens: Their output tokens.
    preemptions: The attempts that were stopped because a lease started.
    queue: The queue, without its child queues.
    requests: The requests to hosted models.
    site: The site.
    team: The team, without the teams below it.
    tenant: The tenant.
    unmeasured_gpu_ms: Jobs had GPUs whose use was not measured, or is not reported yet.
    user: The user, as `TENANT/NAME` if it has a tenant.
    wasted_gpu_ms: Jobs had GPUs, and left them idle.
    """

    day: str | None
    gpu_model: str | None
    is_recorded: bool
    month: str | None
    queue: str | None
    site: str | None
    team: str | None
    tenant: str | None
    user: str | None


class LedgerSums(TypedDict):
    """The amounts of a group. The ten classes from `active_gpu_ms` to `down_gpu_ms` add up to `gpu_ms`.

    active_gpu_ms: Jobs used their GPUs.
    cached_tokens: Their cached input tokens.
    delay_gpu_ms: The length of these waits, multiplied by the GPUs of the attempts.
    delayed_starts: The attempts of jobs that waited for fillers or leases to leave.
    down_gpu_ms: GPUs without work were unreachable, out of service or faulty.
    filler_changing_gpu_ms: Filler instances were starting or stopping.
    filler_ready_gpu_ms: Filler instances were ready.
    free_gpu_ms: Idle GPUs were free.
    gpu_ms: All GPU time.
    held_gpu_ms: Idle GPUs were held for a job, a reservation or a lease.
    hourly_gpu_ms: Buyers' jobs ran, and were billed by the GPU-hour.
    input_tokens: Their input tokens, without the cached ones.
    leased_gpu_ms: Nodes were leased.
    lost_gpu_ms: The work since the last checkpoints of these attempts.
    output_tokens: Their output tokens.
    preemptions: The attempts that were stopped because a lease started.
    requests: The requests to hosted models.
    unmeasured_gpu_ms: Jobs had GPUs whose use was not measured, or is not reported yet.
    wasted_gpu_ms: Jobs had GPUs, and left them idle.
    """

    active_gpu_ms: int
    cached_tokens: int
    delay_gpu_ms: int
    delayed_starts: int
    down_gpu_ms: int
    filler_changing_gpu_ms: int
    filler_ready_gpu_ms: int
    free_gpu_ms: int
    gpu_ms: int
    held_gpu_ms: int
    hourly_gpu_ms: int
    input_tokens: int
    leased_gpu_ms: int
    lost_gpu_ms: int
    output_tokens: int
    preemptions: int
    requests: int
    unmeasured_gpu_ms: int
    wasted_gpu_ms: int


class Limit(TypedDict):
    """An optional limit. Without a value, there is no limit.

    """

    value: int | None


class LimitListView(TypedDict):
    """A list of limits and their usage.

    index: The Raft log index of the state that was read.
    limits: For each queue, the row for all users together, and then one for each user.
    team_limits: The same rows for teams, whose limits apply in every queue.
    """

    index: int
    limits: list[LimitUsageView]
    team_limits: list[LimitUsageView]


_LimitUsageViewOptional = TypedDict("_LimitUsageViewOptional", {
    "team": 'str',
}, total=False)


class LimitUsageView(_LimitUsageViewOptional):
    """The limits of one user in a queue or a team, or of all users together. A limit is null if there is none. The
      usage is null if it includes other tenants than the caller's.

    budget: The GPU-hour budget.
    gpus: The GPUs in use.
    max_gpus: The most GPUs in use.
    max_job_gpus: The most GPUs of one job.
    max_job_nodes: The most nodes of one job.
    max_running: The most running jobs.
    max_submitted: The most unfinished jobs.
    queue: The queue that has the limits. Empty for a team's.
    running: The running jobs. They are counted only in queues with limits on jobs or GPU-hours.
    submitted: The unfinished jobs, counted like `running`.
    team: The team that has the limits. Omitted for a queue's.
    user: The user. Null for all users together.
    """

    budget: GpuBudgetView | None
    gpus: int | None
    max_gpus: int | None
    max_job_gpus: int | None
    max_job_nodes: int | None
    max_running: int | None
    max_submitted: int | None
    queue: str
    running: int | None
    submitted: int | None
    user: str | None


_LinkGroupOptional = TypedDict("_LinkGroupOptional", {
    "cables": 'int | None',
    "gbps": 'int | None',
    "health": 'Literal["up", "degraded", "down"] | None',
    "nodes": 'str | None',
    "spines": 'str | None',
}, total=False)


class LinkGroup(_LinkGroupOptional):
    """The attributes of all links between the listed leaf switches and the listed nodes or spine switches.

    cables: The number of parallel cables. The default is 1.
    gbps: The total bandwidth of all cables in one direction, in Gb/s.
    health: `up` (the default), `degraded` (slow or flapping) or `down`.
    leafs: The leaf switches at one end, as a host list.
    nodes: The nodes at the other end, as a host list.
    spines: The spine switches at the other end, as a host list. Use this instead of `nodes`.
    """

    leafs: str


_LinkGroupInputOptional = TypedDict("_LinkGroupInputOptional", {
    "cables": 'int | None',
    "gbps": 'int | None',
    "health": 'Literal["up", "degraded", "down"] | None',
    "nodes": 'Text | None',
    "spines": 'Text | None',
}, total=False)


class LinkGroupInput(_LinkGroupInputOptional):
    """The attributes of all links between the listed leaf switches and the listed nodes or spine switches.

    cables: The number of parallel cables. The default is 1.
    gbps: The total bandwidth of all cables in one direction, in Gb/s.
    health: `up` (the default), `degraded` (slow or flapping) or `down`.
    leafs: The leaf switches at one end, as a host list.
    nodes: The nodes at the other end, as a host list.
    spines: The spine switches at the other end, as a host list. Use this instead of `nodes`.
    """

    leafs: Text


class ListBatchFilesQuery(TypedDict, total=False):
    """The query of `list_batch_files`.

    tenant: Select only this buyer's files.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    tenant: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListBatchesQuery(TypedDict, total=False):
    """The query of `list_batches`.

    all: Include the batches that have ended.
    tenant: Select only this buyer's batches.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    all: bool | None
    tenant: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListBuyersResponse(TypedDict):
    """The buyers that the caller can view.

    """

    buyers: list[Buyer]


class ListFillersQuery(TypedDict, total=False):
    """The query of `list_fillers`.

    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListFinishedJobsQuery(TypedDict, total=False):
    """The query of `list_finished_jobs`.

    me: Select only your own jobs.
    name: Select only jobs with this name. The wildcards `*` and `?` are supported.
    queue: Select only jobs in this queue.
    since: Select only jobs that finished within this period. The default is `1d`.
    state: Select only jobs in these comma-separated states, for example `queued,holding`.
    tasks: List each array task separately.
    tenant: Select only the jobs of this tenant or team. The parameter can also be called `team`.
    user: Select only this user's jobs.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    me: bool | None
    name: Text | Sequence[Text] | None
    queue: Text | Sequence[Text] | None
    since: Text | Sequence[Text] | None
    state: Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"] | Sequence[Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]] | None
    tasks: bool | None
    tenant: Text | Sequence[Text] | None
    user: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListIdleJobsQuery(TypedDict, total=False):
    """The query of `list_idle_jobs`.

    min_idle: Count a GPU as idle if it has had no load for this long. The default is `10m`.
    """

    min_idle: Text | Sequence[Text] | None


class ListJobsQuery(TypedDict, total=False):
    """The query of `list_jobs`.

    all: Include recently finished jobs.
    me: Select only your own jobs.
    name: Select only jobs with this name. The wildcards `*` and `?` are supported.
    queue: Select only jobs in this queue.
    state: Select only jobs in these comma-separated states, for example `queued,holding`.
    tasks: List each array task separately.
    tenant: Select only the jobs of this tenant or team. The parameter can also be called `team`.
    user: Select only this user's jobs.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    all: bool | None
    me: bool | None
    name: Text | Sequence[Text] | None
    queue: Text | Sequence[Text] | None
    state: Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"] | Sequence[Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]] | None
    tasks: bool | None
    tenant: Text | Sequence[Text] | None
    user: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListKeysQuery(TypedDict, total=False):
    """The query of `list_keys`.

    all: Include revoked and expired keys.
    tenant: Select only this buyer's keys.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    all: bool | None
    tenant: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListLeasesQuery(TypedDict, total=False):
    """The query of `list_leases`.

    all: Include leases that ended in the last week.
    tenant: Select only this buyer's leases.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    all: bool | None
    tenant: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListLimitsQuery(TypedDict, total=False):
    """The query of `list_limits`.

    mine: Only the caller, in addition to the limits for all users together.
    queue: Only the limits that apply to this queue's jobs.
    user: Only this user, in addition to the limits for all users together.
    """

    mine: bool | None
    queue: Text | Sequence[Text] | None
    user: Text | Sequence[Text] | None


class ListMembersQuery(TypedDict, total=False):
    """The query of `list_members`.

    tenant: The buyer. Buyers can omit it.
    """

    tenant: Text | Sequence[Text] | None


class ListMembersResponse(TypedDict):
    """The members of a buyer.

    """

    members: list[Member]


class ListModelsResponse(TypedDict):
    """The hosted models that the caller can view.

    """

    models: list[HostedModel]


class ListNodesQuery(TypedDict, total=False):
    """The query of `list_nodes`.

    state: Select only nodes in these comma-separated states or duties, for example `down,cordoned`.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    state: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListOffersResponse(TypedDict):
    """The offers, and the cluster's current time.

    """

    offers: list[LeaseOffer]
    unix_ms: int


class ListPricesQuery(TypedDict, total=False):
    """The query of `list_prices`.

    all: Include past prices.
    """

    all: bool | None


class ListPricesResponse(TypedDict):
    """The price book.

    hourly_queue: The queue in which the jobs of buyers are billed at the on-demand price. Empty if there is none.
    prices: The prices of leases.
    token_prices: The prices of hosted models.
    """

    hourly_queue: str
    prices: list[Price]
    token_prices: list[TokenPrice]


class ListQueuesQuery(TypedDict, total=False):
    """The query of `list_queues`.

    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListReservationsQuery(TypedDict, total=False):
    """The query of `list_reservations`.

    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    cursor: Text | Sequence[Text] | None
    limit: int | None


class ListTeamsQuery(TypedDict, total=False):
    """The query of `list_teams`.

    mine: Only the caller's teams.
    user: Only this user's teams.
    cursor: Where to continue: the cursor from the previous response.
    limit: The maximum number of items in the response.
    """

    mine: bool | None
    user: Text | Sequence[Text] | None
    cursor: Text | Sequence[Text] | None
    limit: int | None


_LogGapViewOptional = TypedDict("_LogGapViewOptional", {
    "lines": 'int',
}, total=False)


class LogGapView(_LogGapViewOptional):
    """The truncated middle of a long log.

    bytes: The number of bytes that were removed.
    lines: The number of lines that were removed. Omitted if they were not counted.
    stream: The stream that was truncated.
    """

    bytes: int
    stream: str


_LogLineViewOptional = TypedDict("_LogLineViewOptional", {
    "gone": 'LogGapView',
    "replica": 'str',
    "unix_ms": 'int',
}, total=False)


class LogLineView(_LogLineViewOptional):
    """One line of a task's log, or a marker for lines that were truncated.

    gone: The part of the log that was truncated here. Present only in a truncation marker.
    node: The node that the task ran on.
    rank: The rank of the worker that wrote the line.
    replica: The role and number of the worker's replica, such as `train_3`. Present only in the log of a job with
      roles.
    stream: `stdout` or `stderr`, with a suffix such as `.3` if the worker has several processes. `rowen` for a
      truncation marker.
    text: The line without its line ending. Invalid UTF-8 is replaced by U+FFFD.
    unix_ms: When the node read the line. Omitted if that was not recorded.
    """

    node: str
    rank: int
    stream: str
    text: str


class LogSharing(TypedDict):
    """Who shares logs. Otherwise, only a job's user and operators can read its logs, unless the job sets `share_logs`.

    is_cluster_wide: Whether everybody who can view a job or a filler can read its logs.
    tenants: The tenants whose users can read the logs of all the tenant's jobs and fillers. A tenant sees only itself.
    """

    is_cluster_wide: bool
    tenants: list[str]


_LogSharingRequestOptional = TypedDict("_LogSharingRequestOptional", {
    "tenant": 'Text | None',
}, total=False)


class LogSharingRequest(_LogSharingRequestOptional):
    """Whether a tenant or the whole cluster shares logs.

    shared: Whether the logs are shared.
    tenant: The tenant whose users may read each other's logs. If omitted, the setting of the whole cluster changes.
    """

    shared: bool


class LogoutResponse(TypedDict):
    """The name of the token that was revoked.

    """

    name: str


class MarketRules(TypedDict):
    """The operator's rules for sales and billing. In a request, an absent rule keeps its value.

    approval_above_micros: A buyer needs approval for a lease that costs more than this, in millionths of a dollar.
    closed: Whether purchases and extensions are disabled.
    floor_micros: The minimum price per GPU-hour after discounts, in millionths of a dollar.
    hand_back_ms: The time limit of the deprovisioning hook.
    hand_over_ms: The time limit of the provisioning hook.
    keep_ms: How long billing records are kept.
    max_gpus: The maximum number of GPUs in all current and future leases together.
    max_notice_ms: The longest grace period of a job that is billed by the GPU-hour.
    max_on_demand_gpus: The maximum number of GPUs in on-demand leases.
    max_reserved_gpus: The maximum number of GPUs in reserved leases.
    max_spot_gpus: The maximum number of GPUs in spot leases.
    max_start_ms: How far from now a lease may start.
    max_term_ms: The maximum time from the start or extension of a lease to its end.
    min_term_ms: The minimum length of each window of a lease.
    nodes: A host list of the nodes for sale. If empty, all nodes are for sale.
    payment_term_ms: The time from the end of a month until its invoice is due.
    queue: The queue in which the jobs of buyers are billed by the GPU-hour. Empty if there is none.
    removes_agent: Whether provisioning removes the agent, so that an unreachable leased node does not count as failed.
    replace_after_ms: How long a leased node can be out of service before it is replaced.
    seller: The seller's name on invoices.
    seller_address: The seller's address on invoices.
    uses_forecast: Whether on-demand and reserved sales leave room for the demand forecast.
    """

    approval_above_micros: Limit | None
    closed: bool | None
    floor_micros: int | None
    hand_back_ms: int | None
    hand_over_ms: int | None
    keep_ms: int | None
    max_gpus: int | None
    max_notice_ms: int | None
    max_on_demand_gpus: Limit | None
    max_reserved_gpus: Limit | None
    max_spot_gpus: Limit | None
    max_start_ms: Limit | None
    max_term_ms: Limit | None
    min_term_ms: int | None
    nodes: str | None
    payment_term_ms: int | None
    queue: str | None
    removes_agent: bool | None
    replace_after_ms: int | None
    seller: str | None
    seller_address: str | None
    uses_forecast: bool | None


class MarketSecretReplaced(TypedDict):
    """The result of replacing the market's secret.

    index: The Raft log index of the change.
    restarted_fillers: The fillers whose instances are being replaced, so that their engines get new keys.
    warnings: The keys that still derive from an earlier secret, and what replaces them.
    """

    index: int
    restarted_fillers: list[str]
    warnings: list[str]


class Member(TypedDict):
    """A person or a service that acts for a buyer.

    expires_unix_ms: When the token expires, or else the invitation. Not set if the member has neither.
    invited_by: The member who created the latest invitation. Empty if an operator did.
    is_admin: Whether the member manages the other members and all API keys.
    joined_unix_ms: When the member first accepted an invitation.
    name: The name of the member.
    state: `active` (has a token), `invited` (has only an invitation) or `expired` (has neither).
    tenant: The buyer.
    """

    expires_unix_ms: int | None
    invited_by: str
    is_admin: bool
    joined_unix_ms: int | None
    name: str
    state: Literal["active", "invited", "expired"]
    tenant: str


class MemberChanged(TypedDict):
    """The result of changing a member.

    member: The name of the member.
    tenant: The buyer.
    warnings: What the change has left in place.
    """

    member: str
    tenant: str
    warnings: list[str]


class MemberInvitedView(TypedDict):
    """A newly created invitation for a member of a buyer.

    member: The name of the member.
    tenant: The buyer.
    url: The address to open. It works once, for a week, and cannot be retrieved later.
    """

    member: str
    tenant: str
    url: str


class MemberRequest(TypedDict):
    """Settings of a member.

    admin: Whether the member manages the other members and all API keys.
    """

    admin: bool


class ModelChangedView(TypedDict):
    """The result of changing a hosted model.

    index: The Raft log index at which the change was committed.
    model: The model's name.
    """

    index: int
    model: str


_ModelQuotaInputOptional = TypedDict("_ModelQuotaInputOptional", {
    "guarantee_gpus": 'int',
    "limit_gpus": 'int | None',
}, total=False)


class ModelQuotaInput(_ModelQuotaInputOptional):
    """ModelQuotaInput

    gpu_model: The GPU model.
    guarantee_gpus: The number of guaranteed GPUs of this model.
    limit_gpus: The maximum number of GPUs of this model.
    """

    gpu_model: Text


_NewKeyRequestOptional = TypedDict("_NewKeyRequestOptional", {
    "budget": 'BudgetInput | None',
    "expires": 'Text | None',
    "inference_only": 'bool | None',
    "models": 'Sequence[Text] | None',
    "no_wait": 'bool | None',
    "requests_per_minute": 'int | None',
    "sites": 'Sequence[Text] | None',
    "team": 'Text | None',
    "tenant": 'Text | None',
    "tokens_per_minute": 'int | None',
}, total=False)


class NewKeyRequest(_NewKeyRequestOptional):
    """A new API key. By default, it has no limits.

    budget: Spending limit per UTC day or month, such as 50/day or 1000/month, or `none`.
    expires: When the key expires: a period such as 30d, a time such as 2027-01-01 (UTC), or `none`.
    inference_only: Deny the key files, batches and the receipts of other keys [default: off]
    models: Model that the key can call (repeatable), or `none` for no restriction.
    name: Name of the key, unique among its owner's keys.
    no_wait: Answer with status 429 at once if the model has no free capacity, instead of waiting [default: off]
    requests_per_minute: Maximum number of requests per minute, or `none` for no limit.
    sites: Site that may process the key's requests (repeatable), or `none` for no restriction.
    team: Team that a personal key is charged to [default: the first of your teams that has a model]
    tenant: Buyer that pays for the key's requests; buyers can omit this option. Without a buyer, the key is personal.
    tokens_per_minute: Maximum number of input and output tokens per minute, such as 100k or 1M, or `none` for no limit.
    """

    name: Text


class NodeChangedView(TypedDict):
    """The result of changing a node.

    index: The Raft log index at which the change was committed.
    node: The node's name.
    """

    index: int
    node: str


class NodeEvent(TypedDict):
    """An entry in a node's history.

    detail: The message of a check, a driver or an operator.
    event: For example, `check-failed`, `drained`, `repaired` or `probation-started`.
    fault: Whether it counted as a fault.
    unix_ms: When it happened.
    """

    detail: str
    event: str
    fault: bool
    unix_ms: int


_NodeGroupOptional = TypedDict("_NodeGroupOptional", {
    "addr": 'str | None',
    "failure_domains": 'dict[str, str]',
    "gpu": 'GpuKind',
    "labels": 'dict[str, str]',
    "leafs": 'str | None',
    "nic": 'str | None',
    "nvlink_domain": 'str | None',
    "rack": 'str | None',
    "site": 'str | None',
}, total=False)


class NodeGroup(_NodeGroupOptional):
    """A group of nodes with the same properties.

    addr: The agents' addresses, as a host list with one address per node.
    cpus: The number of hardware threads per node.
    failure_domains: The failure domains by kind, for example `power: feed-a`. The rack and the site are failure domains
      automatically. With a host list such as `feed[1-2]`, the nodes are divided evenly among the domains.
    gpu: The GPUs of each node. Omit this for CPU-only nodes.
    labels: Arbitrary labels. Topograph's keys `network.topology.nvidia.com/accelerator`, `leaf`, `spine` and `core`,
      and their equivalents in topograph 1.x, provide defaults for the NVLink domain, leaf switch, spine switch and
      site.
    leafs: The leaf switches that each node is connected to, as a host list in rail order.
    memory_mib: Main memory of each node.
    names: The names, as a host list such as `node[1101-1118]`.
    nic: The NIC model, for example `ConnectX-7`.
    nvlink_domain: The NVLink domain. By default, each node is its own domain, as on HGX machines. With a host list of
      several domains, the nodes are divided evenly among them.
    rack: The rack. With a host list of several racks, the nodes are divided evenly among them, in order.
    site: The site. The default is the inventory's `site`, or otherwise topograph's `core` label.
    """

    cpus: int
    memory_mib: int
    names: str


_NodeGroupInputOptional = TypedDict("_NodeGroupInputOptional", {
    "addr": 'Text | None',
    "failure_domains": 'Mapping[str, Text]',
    "gpu": 'GpuKindInput',
    "labels": 'Mapping[str, Text]',
    "leafs": 'Text | None',
    "nic": 'Text | None',
    "nvlink_domain": 'Text | None',
    "rack": 'Text | None',
    "site": 'Text | None',
}, total=False)


class NodeGroupInput(_NodeGroupInputOptional):
    """A group of nodes with the same properties.

    addr: The agents' addresses, as a host list with one address per node.
    cpus: The number of hardware threads per node.
    failure_domains: The failure domains by kind, for example `power: feed-a`. The rack and the site are failure domains
      automatically. With a host list such as `feed[1-2]`, the nodes are divided evenly among the domains.
    gpu: The GPUs of each node. Omit this for CPU-only nodes.
    labels: Arbitrary labels. Topograph's keys `network.topology.nvidia.com/accelerator`, `leaf`, `spine` and `core`,
      and their equivalents in topograph 1.x, provide defaults for the NVLink domain, leaf switch, spine switch and
      site.
    leafs: The leaf switches that each node is connected to, as a host list in rail order.
    memory_mib: Main memory of each node.
    names: The names, as a host list such as `node[1101-1118]`.
    nic: The NIC model, for example `ConnectX-7`.
    nvlink_domain: The NVLink domain. By default, each node is its own domain, as on HGX machines. With a host list of
      several domains, the nodes are divided evenly among them.
    rack: The rack. With a host list of several racks, the nodes are divided evenly among them, in order.
    site: The site. The default is the inventory's `site`, or otherwise topograph's `core` label.
    """

    cpus: int
    memory_mib: int
    names: Text


class NodeHealth(TypedDict):
    """The health of a node.

    events: The events of the last 28 days, oldest first.
    failing: The checks whose last result was not OK.
    faults: The number of faults in the last 28 days.
    health: `healthy`, `suspect`, `awaiting repair`, `in repair`, `testing`, `needs operator` or `probation`.
    name: The node's name.
    probation_until_unix_ms: When the node's probation ends.
    reason: Why the node is not healthy.
    running: The idle, after-failure or after-repair checks that the node has been asked to run.
    """

    events: list[NodeEvent]
    failing: list[CheckResult]
    faults: int
    health: Literal["healthy", "suspect", "awaiting repair", "in repair", "testing", "needs operator", "probation"]
    name: str
    probation_until_unix_ms: int | None
    reason: str | None
    running: list[str]


class NodeReasonRequest(TypedDict, total=False):
    """Why a node is taken out of service.

    reason: The reason to record on the node.
    """

    reason: Text


class NodeType(TypedDict):
    """The hardware of a node, as the fabric describes it.

    cpus: The number of CPUs.
    gpu_memory_mib: The memory of each GPU.
    gpus: The number of GPUs.
    memory_mib: The main memory.
    network_links: The number of network links.
    nic_model: The model of the network cards.
    site: The site that contains the node.
    """

    cpus: int
    gpu_memory_mib: int
    gpus: int
    memory_mib: int
    network_links: int
    nic_model: str
    site: str


_NodeViewOptional = TypedDict("_NodeViewOptional", {
    "cpu_tasks": 'list[OwnerView]',
    "guest": 'bool',
    "health": 'Literal["suspect", "awaiting repair", "in repair", "testing", "needs operator", "probation"]',
    "outlasts_outage": 'bool',
    "spare_of": 'int',
    "unlimited": 'str',
    "witnesses": 'list[str]',
}, total=False)


class NodeView(_NodeViewOptional):
    """A node: its state, its hardware and its workloads.

    agent_version: The version of the node's agent.
    block: The block that contains the node. A block is a set of nodes that share the same leaf switches.
    boot_id: The ID of the node's current boot.
    cpu_tasks: The job of each task that runs on the node without GPUs. Omitted if there are none.
    cpus: The number of CPU cores.
    duty: One of `in service`, `cordoned`, `draining` or `drained`.
    gpu_model: The model of the node's GPUs.
    gpus: The node's GPUs.
    guest: Whether the node is a guest, whose state is `absent` between two Slurm jobs. Omitted for other nodes.
    health: One of `suspect`, `awaiting repair`, `in repair`, `testing`, `needs operator` or `probation`. Omitted if the
      node is healthy.
    lease: The ID of the lease that has exclusive use of the node.
    memory_mib: The amount of memory.
    name: The node's name.
    outlasts_outage: Whether the node's tasks keep running during a control plane outage. Omitted in lists, and if they
      do not.
    rack: The rack that contains the node.
    reason: Why the node is down, cordoned or drained.
    simulated: Whether the agent simulates the GPUs.
    spare_of: The ID of the job that reserves the node as a spare. Omitted if there is none.
    state: One of `absent`, `unknown`, `up`, `silent` (unreachable) or `down`.
    unlimited: Why resource limits are not enforced on the node. Omitted in lists, and if limits are enforced.
    witnesses: The nodes that keep this node's tasks running during a control plane outage. Omitted in lists, and if
      there are none.
    """

    agent_version: str | None
    block: str | None
    boot_id: str | None
    cpus: int
    duty: Literal["in service", "cordoned", "draining", "drained"]
    gpu_model: str
    gpus: list[GpuView]
    lease: int | None
    memory_mib: int
    name: str
    rack: str | None
    reason: str | None
    simulated: bool
    state: Literal["absent", "unknown", "up", "silent", "down"]


class NodesInput(TypedDict, total=False):
    """Constraints on the nodes that run the workers.

    exclude: Do not run on nodes in this host list.
    exclusive: Do not share these nodes with other jobs or fillers. With `nvlink`, do not share their NVLink domains
      either.
    gpu_models: Acceptable GPU models. Default: the value of `resources.gpu_model`.
    labels: Node label rules, all of which must match.
    only: Run only on nodes in this host list, for example `node[1-8]`.
    preferred: Preferred node label rules. Each rule applies if matching nodes are free and allow an equally compact
      placement.
    spares: Number of spare nodes to withhold from other gangs. If the job loses a node, its next attempt uses a spare.
      Fillers may run on idle spares.
    """

    exclude: Text | int | Sequence[Text | int] | None
    exclusive: Literal[False, True] | Literal["node", "nvlink"]
    gpu_models: Sequence[Text]
    labels: Sequence[LabelRuleInput]
    only: Text | int | Sequence[Text | int] | None
    preferred: Sequence[LabelRuleInput]
    spares: int


class OccupancyView(TypedDict):
    """All nodes, with the owner of each GPU.

    index: The Raft log index of the state that was read.
    nodes: The nodes, in topology order.
    unix_ms: The cluster's current time.
    """

    index: int
    nodes: list[NodeView]
    unix_ms: int


class OfferView(TypedDict):
    """The capacity that is available for one duration.

    for_ms: The duration.
    forecast: The demand forecast. Null if there is less than a day of history.
    powered_gpus: The open GPUs that spot leases can use within the power limits. Null if they can use all.
    shapes: The available capacity in each unit.
    """

    for_ms: int
    forecast: ForecastView | None
    powered_gpus: int | None
    shapes: list[AvailableView]


class OriginView(TypedDict):
    """The job that a spec belongs to.

    job: The job's ID.
    submitted_unix_ms: Distinguishes the jobs that have the same ID in other clusters or tenants.
    """

    job: str
    submitted_unix_ms: int


_OwnerViewOptional = TypedDict("_OwnerViewOptional", {
    "label": 'str',
}, total=False)


class OwnerView(_OwnerViewOptional):
    """A workload that has GPUs or is waiting for them.

    id: The ID of the job, filler or lease.
    kind: One of `job`, `filler` or `lease`.
    label: The ID of an array task or a replica as users write it, such as `12_3`. Omitted for other workloads.
    name: The workload's name.
    part: The attempt number of a job, or the instance number of a filler.
    """

    id: int
    kind: str
    name: str
    part: int


class PartView(TypedDict):
    """A faulty or recovering GPU or network link.

    left_milli: The remaining bandwidth that the scheduler assumes, in thousandths.
    part: The part, in the syntax of `rowen fabric health set`, for example `gpu:n1/3`.
    reason: The reported cause.
    relapses: The number of times that the part failed again after recovering.
    said_milli: The remaining bandwidth in the latest report, in thousandths.
    said_unix_ms: The time of the latest report.
    seen_by: The source of the report: `agent` or `operator`.
    since_unix_ms: When the part became faulty.
    state: One of `down`, `slow` or `mending` (recovering).
    trusted_unix_ms: When the scheduler will accept the latest report, if the part stays stable. Null if it already has.
    """

    left_milli: int
    part: str
    reason: str | None
    relapses: int
    said_milli: int
    said_unix_ms: int
    seen_by: str
    since_unix_ms: int
    state: Literal["down", "slow", "mending"]
    trusted_unix_ms: int | None


class Payment(TypedDict):
    """A payment from a buyer. The amount is in millionths of a dollar.

    reference: The payment processor's ID. Empty if the payment has none.
    """

    amount_micros: int
    reason: str
    reference: str
    unix_ms: int


class PaymentRecordedView(TypedDict):
    """The result of recording a payment.

    buyer: The buyer's name.
    index: The Raft log index at which the change was committed.
    is_repeated: Whether a payment with this reference was recorded before, so that nothing has changed.
    """

    buyer: str
    index: int
    is_repeated: bool


_PaymentRequestOptional = TypedDict("_PaymentRequestOptional", {
    "reason": 'Text | None',
    "reference": 'Text | None',
    "refunds": 'Text | None',
}, total=False)


class PaymentRequest(_PaymentRequestOptional):
    """A payment or its refund. In JSON, the amount is in millionths of a dollar.

    amount_micros: Amount of the payment, or a negative amount for a refund.
    reason: Description of the payment, visible to the buyer (required without a reference).
    reference: Unique ID of the payment or refund; repeating it with the same amount has no effect.
    refunds: Reference of the payment that this amount refunds, or of the failed refund that it reverses.
    """

    amount_micros: int


class PlanJobQuery(TypedDict, total=False):
    """The query of `plan_job`.

    batch: Whether a batch script runs once, as in Slurm, instead of on every node. A script with `#SBATCH` lines,
      several nodes and no `srun` requires this.
    """

    batch: bool | None


_PlanViewOptional = TypedDict("_PlanViewOptional", {
    "leases": 'list[LeaseChange]',
    "preempted_unix_ms": 'int',
    "spare_nodes": 'list[str]',
}, total=False)


class PlanView(_PlanViewOptional):
    """The placement that a job would get if it were submitted now.

    fits_by_eviction: Whether the job would start after other workloads have vacated its GPUs.
    fits_now: Whether the job would start immediately, without evicting anything.
    index: The Raft log index of the state that was read.
    leases: The spot leases that would be reclaimed. Omitted if there are none.
    planned_start_unix_ms: The expected start time, based on the time limits of other jobs.
    preempted_unix_ms: When a future lease would preempt the job. Omitted if no lease would.
    reason: Why the job would not start.
    span: The smallest topology domain that would contain the job, for example `block b1`.
    spare_nodes: The spare nodes that would be reserved. Omitted if there are none.
    spec: The job that was planned.
    start_in_ms: The maximum delay before the start, which is the longest grace period among the victims. Null if the
      job does not fit.
    tasks: The placement of each worker, ordered by rank.
    victims: The allocations that would be evicted.
    why: The machine-readable form of `reason`.
    """

    fits_by_eviction: bool
    fits_now: bool
    index: int
    planned_start_unix_ms: int | None
    reason: str | None
    span: str | None
    spec: JobSpecView
    start_in_ms: int | None
    tasks: list[TaskView]
    victims: list[VictimView]
    why: ReasonView | None


class PowerChanged(TypedDict):
    """The result of a change to the power limits.

    index: The Raft log index at which the change was committed.
    """

    index: int


class PowerDomain(TypedDict):
    """The draw of a domain that has a limit.

    domain: The site or failure domain.
    idle_watts: The declared draw with all GPUs idle.
    limit_watts: The lowest limit that is in force. Not set if there is none.
    measured_watts: `planned_watts`, with the measured draw of the GPUs that report it. Not set if none does, or if a
      follower responds.
    peak_watts: The declared draw with all GPUs busy.
    planned_watts: The declared draw of the current work.
    stopping_watts: The part of `planned_watts` whose work has received its notice.
    """

    domain: str
    idle_watts: int
    limit_watts: int | None
    measured_watts: int | None
    peak_watts: int
    planned_watts: int
    stopping_watts: int


class PowerLimit(TypedDict):
    """A limit for one period.

    domain: The site or failure domain, such as `site=east` or `power=feed-a`.
    end_unix_ms: The end of the period. Not set if the limit is permanent.
    name: The name of the limit. Where limits with different names overlap, the lowest applies.
    ramp_ms: The time over which preemptible work returns after the end.
    start_unix_ms: The start of the period.
    state: `announced`, `active` or `ramping`.
    watts: The limit.
    """

    domain: str
    end_unix_ms: int | None
    name: str
    ramp_ms: int
    start_unix_ms: int
    state: Literal["announced", "active", "ramping"]
    watts: int


_PowerLimitRequestOptional = TypedDict("_PowerLimitRequestOptional", {
    "duration": 'Text | None',
    "end": 'Text | None',
    "name": 'Text | None',
    "ramp": 'Text | None',
    "replace": 'bool',
    "start": 'Text | None',
}, total=False)


class PowerLimitRequest(_PowerLimitRequestOptional):
    """A power limit. During its period, it replaces the domain's limit with the same name.

    domain: Site or failure domain, for example site=east or power=feed-a.
    duration: Duration of the period, instead of its end.
    end: End of the period, by default in the time zone of its start [default: never]
    limit: Limit, for example 800kW or 6MW, or `none` to remove the limit for the period.
    name: Name of the limit, by default `api`. Where limits with different names overlap, the lowest applies.
    ramp: Time over which preemptible work returns after the limit has ended [default: 10m]
    replace: Also remove the name's other periods, for example to reschedule an event.
    start: Start of the period, for example 16:00 (UTC), 16:00[America/Phoenix] or +2h [default: now]
    """

    domain: Text
    limit: Text


class PowerRating(TypedDict):
    """The declared watts of the nodes with one GPU model.

    busy_gpu_watts: The draw of an allocated or leased GPU.
    gpu_model: The GPU model. Empty for nodes without GPUs.
    host_watts: The draw of a node without its GPUs.
    idle_gpu_watts: The draw of a GPU that is not allocated.
    """

    busy_gpu_watts: int
    gpu_model: str
    host_watts: int
    idle_gpu_watts: int


_PowerRatingRequestOptional = TypedDict("_PowerRatingRequestOptional", {
    "busy_gpu": 'Text | None',
    "idle_gpu": 'Text | None',
}, total=False)


class PowerRatingRequest(_PowerRatingRequestOptional):
    """The watts of the nodes with one GPU model.

    busy_gpu: Draw of one allocated or leased GPU, for example 700W. Required for nodes with GPUs.
    gpu_model: GPU model, or `none` for the nodes without GPUs.
    host: Draw of a node without its GPUs, for example 2.4kW.
    idle_gpu: Draw of one GPU that is not allocated, for example 80W. Required for nodes with GPUs.
    """

    gpu_model: Text
    host: Text


class PowerStatus(TypedDict):
    """The power limits of the cluster.

    domains: The domains that have limits.
    index: The Raft log index of the state that was read.
    limits: The limits, by domain and start.
    ratings: The declared watts.
    """

    domains: list[PowerDomain]
    index: int
    limits: list[PowerLimit]
    ratings: list[PowerRating]


_PriceOptional = TypedDict("_PriceOptional", {
    "site": 'str',
}, total=False)


class Price(_PriceOptional):
    """The price of one GPU model for one kind of lease.

    discounts: The discounts for long terms.
    from_unix_ms: When the price takes effect. In a request, 0 means now.
    gpu_hour_micros: The price per GPU-hour, in millionths of a dollar. 0 withdraws the price.
    gpu_model: The GPU model.
    hours: The hours of the day in which the price applies. If not set, it applies all day.
    kind: `spot`, `on-demand` or `reserved`.
    notice_ms: The grace period of a spot lease. It is 0 for other kinds.
    site: The site whose leases have this price. If empty, it applies wherever a site has no price of its own.
    state: In a list, `current`, `coming` or `past`.
    """

    discounts: list[Discount]
    from_unix_ms: int
    gpu_hour_micros: int
    gpu_model: str
    hours: Hours | None
    kind: str
    notice_ms: int
    state: Literal["current", "coming", "past", ""]


class PriceChangedView(TypedDict):
    """The result of setting a price.

    gpu_model: The GPU model.
    index: The Raft log index at which the change was committed.
    """

    gpu_model: str
    index: int


_PriceRequestOptional = TypedDict("_PriceRequestOptional", {
    "discounts": 'Sequence[Text]',
    "from": 'Text | None',
    "hours": 'Text | None',
    "notice": 'Text | None',
    "site": 'Text | None',
    "void_quotes": 'bool',
}, total=False)


class PriceRequest(_PriceRequestOptional):
    """The price of a GPU model. In JSON, amounts are in millionths of a dollar.

    discounts: Discount for leases of at least this term, for example 30d=10% (repeatable).
    from: Apply the price to time leased from this point on, such as 2027-01-01 00:00 (UTC) or +7d [default: now].
    gpu_hour_micros: Price per GPU-hour, or 0 to stop selling this offer.
    gpu_model: GPU model.
    hours: Hours of the day in which the price applies, in UTC, for example 22-6 [default: all day] A price with hours
      takes precedence over an all-day price.
    kind: Kind of lease: spot, on-demand or reserved.
    notice: Grace period that the buyer receives before a spot lease is preempted [default: 2m]
    site: Apply the price only to leases in this site, where it overrides the prices without a site.
    void_quotes: Invalidate all earlier quotes for this model and kind, for example after a pricing mistake.
    """

    gpu_hour_micros: int
    gpu_model: Text
    kind: Text


class Privacy(TypedDict):
    """What gateways may store for a buyer.

    stores_responses: Whether gateways may store the buyer's Responses, if the operator has enabled that.
    tenant: The buyer.
    """

    stores_responses: bool
    tenant: str


class PrivacyRequest(TypedDict):
    """What gateways may store for a buyer.

    store_responses: Whether gateways may store Responses, which `previous_response_id` needs.
    """

    store_responses: bool


_ProbeViewOptional = TypedDict("_ProbeViewOptional", {
    "failures": 'int',
    "replace_after_ms": 'int',
    "start_limit_ms": 'int',
    "timeout_ms": 'int',
}, total=False)


class ProbeView(_ProbeViewOptional):
    """A readiness probe.

    exec: A command to run instead of a network probe. Exit code 0 means that the instance is ready.
    failures: The number of consecutive failures that remove an instance from the endpoints. Omitted for the default.
    http_path: The path of an HTTP GET request. A 2xx status means that the instance is ready.
    period_ms: The interval between probes, or 0 for the default.
    port: The port to probe. Null for the port in `ROWEN_PORT`.
    replace_after_ms: How long an instance may be unready before it is replaced. Omitted for the default.
    start_limit_ms: How long a new instance may take to become ready before it is replaced. Omitted for the default.
    timeout_ms: The timeout of one probe. Omitted for the default.
    """

    exec: list[str]
    http_path: str | None
    period_ms: int
    port: int | None


class ProblemView(TypedDict):
    """Something that needs an operator's attention.

    alert: The name of the Prometheus alert for this kind.
    kind: A stable name, which is also a value of the `kind` label of the metric `rowen_problems`.
    message: What is wrong, and what to do.
    runbook: The section of the documentation that describes the fix.
    """

    alert: str
    kind: str
    message: str
    runbook: str


_ProgressInputOptional = TypedDict("_ProgressInputOptional", {
    "diagnostic": 'Sequence[Text] | Text | None',
    "diagnostic_timeout": 'Text | None',
    "restarts": 'int',
}, total=False)


class ProgressInput(_ProgressInputOptional):
    """A progress deadline, which restarts a hung job.

    diagnostic: Command to run on each worker before a hung job is stopped: a list of arguments, or a string to run with
      `sh -c`.
    diagnostic_timeout: Time limit of the diagnostic command. Default: 1m.
    restarts: Number of times to restart the job after a hang. The next hang fails the job.
    timeout: The job is hung after this long without output, a checkpoint or a heartbeat call from any worker.
    """

    timeout: Text


class ProgressView(TypedDict):
    """A progress deadline, which restarts a hung job.

    diagnostic: The command that runs on each worker before a hung job is stopped. Empty if there is none.
    diagnostic_timeout_ms: The time limit of that command. Null means one minute.
    restarts: How many times the job restarts after a hang.
    timeout_ms: The longest time without output, a checkpoint or a heartbeat call from any worker.
    """

    diagnostic: list[str]
    diagnostic_timeout_ms: int | None
    restarts: int
    timeout_ms: int


_PurchaseRequestOptional = TypedDict("_PurchaseRequestOptional", {
    "credit_only": 'bool',
    "name": 'Text',
    "request": 'None',
    "shrink": 'bool',
    "ssh_keys": 'Sequence[Text]',
    "tags": 'Mapping[str, Text]',
    "tenant": 'Text',
}, total=False)


class PurchaseRequest(_PurchaseRequestOptional):
    """A purchase. The `body` of a quote is a valid request.

    credit_only: Keep a failed node instead of replacing it.
    name: A name to show in lists and on invoices.
    quote: The quote string, from `quote.body.quote`.
    request: Always null. Use the `Idempotency-Key` header to identify the request.
    shrink: When a job preempts this spot lease, give up only the nodes that it needs.
    ssh_keys: OpenSSH public keys that may log in to the nodes.
    tags: Tags to show on invoices.
    tenant: The buyer to buy the lease for (operators only).
    """

    quote: Text


class QueueChangedView(TypedDict):
    """The result of changing a queue.

    index: The Raft log index at which the change was committed.
    queue: The queue's name.
    """

    index: int
    queue: str


class QueueLimitsView(TypedDict):
    """The limits that are set on a queue. Each value is written as for `rowen queue set`, and is null without a limit.

    budget: The GPU-hours of all users together, for example `5000/month`.
    max_job_gpus: The most GPUs of one job.
    max_job_nodes: The most nodes of one job.
    max_running: The most running jobs of all users together.
    max_submitted: The most unfinished jobs of all users together.
    over_budget: What a job over a budget does: `wait` or `borrow`.
    user_budget: The GPU-hours of each user.
    user_limits: The users with their own limits, for example `alice:gpus=4,budget=500/month`.
    user_max_running: The most running jobs of each user.
    user_max_submitted: The most unfinished jobs of each user.
    """

    budget: str | None
    max_job_gpus: int | None
    max_job_nodes: int | None
    max_running: int | None
    max_submitted: int | None
    over_budget: str
    user_budget: str | None
    user_limits: list[str]
    user_max_running: int | None
    user_max_submitted: int | None


class QueuePolicyView(TypedDict):
    """The limits and defaults for a queue's jobs. A setting that is absent is null or empty.

    allow_accounts: The only tenants that may submit jobs.
    checkpoint_on_notice_gpus: New jobs with at most this many GPUs have `checkpoint_on_notice` by default.
    default_cpus_per_gpu: The CPUs per GPU for a job that requests no CPUs.
    default_memory_per_cpu_mib: The memory per CPU for a job that requests none, unless another memory default applies.
    default_memory_per_gpu_mib: The memory per GPU for a job that requests GPUs but no memory.
    default_memory_per_node_mib: The memory per worker for a job that requests none, unless the default per GPU applies.
    default_time_ms: The time limit of a job that has none. If null, the job receives the maximum.
    deny_accounts: The tenants and accounting labels whose jobs are rejected.
    idle_gpus_percent: A job is idle while at least this share of its GPUs is. Null stands for 100.
    idle_stop_ms: A job is canceled when it has been idle for this long.
    idle_threshold_percent: A GPU is idle while its utilization is at most this. Null stands for 0.
    idle_warn_ms: A job is warned when it has been idle for this long.
    max_idle_start_ms: The longest `idle_start` that a job can request.
    max_time_ms: The longest time limit that a job may request.
    """

    allow_accounts: list[str]
    checkpoint_on_notice_gpus: int | None
    default_cpus_per_gpu: int | None
    default_memory_per_cpu_mib: int | None
    default_memory_per_gpu_mib: int | None
    default_memory_per_node_mib: int | None
    default_time_ms: int | None
    deny_accounts: list[str]
    idle_gpus_percent: int | None
    idle_stop_ms: int | None
    idle_threshold_percent: int | None
    idle_warn_ms: int | None
    max_idle_start_ms: int | None
    max_time_ms: int | None


class QueueRequest(TypedDict, total=False):
    """Settings of a queue. Omitted settings keep their values. In JSON, write null for `none`.

    allow_accounts: Accept only the jobs of these teams and tenants, or `all` [default: all] The list replaces the
      previous one. A team includes the teams below it. Jobs without a tenant also have the account `default`.
    budget: GPU-hours for all users together, such as 5000/month, or `none` [default: none] The period is `month`,
      `quarter` or `total`. By default, it stays as it is, or is `total` for a new budget. Jobs with GPUs then need a
      time limit.
    by_model: Guarantees and limits for GPU models. The list replaces the previous one.
    checkpoint_on_notice_gpus: Assume that new jobs with at most this many GPUs save a checkpoint on notice, or `none`
      [default: none] Rowen may then move them, or start them early on GPUs that are reserved for another job. A job can
      opt out. Interactive, `--no-requeue` and buyers' jobs are excluded.
    default_cpus_per_gpu: CPUs per GPU for a job that requests no CPUs, or `none` [default: none]
    default_mem_per_cpu: Memory per CPU for a job that requests none, unless another memory default applies [default:
      none]
    default_mem_per_gpu: Memory per GPU for a job that requests GPUs but no memory, or `none` [default: none]
    default_mem_per_node: Memory per worker for a job that requests none, unless the default per GPU applies [default:
      none]
    default_time: Time limit of a job that has none, or `none` [default: the maximum time]
    deny_accounts: Reject the jobs with these teams, tenants or accounting labels, or `none` [default: none] The list
      replaces the previous one.
    for_user: Other limits for one user, for example alice:gpus=4,budget=500/month (repeatable). The limits are `gpus`,
      `running`, `submitted`, `job-gpus`, `job-nodes` and `budget`. The value `none` exempts the user, and `default`
      restores the limit for each user. Use USER:default to restore all. USER is a name in any tenant, TENANT/NAME, or
      TENANT/* for each user of a tenant. With a list such as ann,bob, each user has these limits.
    guarantee_gpus: Number of GPUs guaranteed to the queue's jobs [default: 0]
    guaranteed_shapes: Whole topology domains guaranteed to the queue's jobs, or `none` [default: none] For example:
      2xnvlink, 1xblock, or 1xblock:16 for 16 nodes in one block. The list replaces all previously guaranteed shapes.
    idle_share: Count a job as idle while at least this share of its GPUs is idle, or `none` [default: 100%]
    idle_stop: Idle limit: cancel a job when it has been idle for this long, or `none` [default: none] This also applies
      to jobs that are already running. They are always warned first.
    idle_threshold: Count a GPU as idle while its utilization is at most this, or `none` [default: 0%]
    idle_warn: Warn a job when it has been idle for this long, or `none` [default: half of the idle limit]
    lend_gpus: Number of unused guaranteed GPUs that other queues may borrow, or `all` [default: all]
    limit_gpus: Maximum number of GPUs that the queue's jobs may use, or `none` [default: none]
    max_idle_start: Longest --idle-start that a job can request, or `none` [default: none]
    max_job_gpus: Maximum number of GPUs of one job, or `none` [default: none]
    max_job_nodes: Maximum number of nodes of one job, or `none` [default: none] Each worker counts as a node, unless
      the job requires all workers to be on one node.
    max_priority: Highest priority that users may set, or `none`; operators may exceed it [default: none]
    max_running: Maximum number of running jobs of all users together, or `none` [default: none]
    max_submitted: Maximum number of waiting and running jobs of all users together, or `none` [default: none] Each task
      of an array counts as a job.
    max_time: Longest time limit that a job may request, or `none` [default: none]
    max_tolerance: Longest `--tolerance` that a job may have; with `none`, a cluster's default tolerance is the limit
      [default: 0s] A value, even 0s, also caps the cluster's default tolerance. A tolerance delays the release of a
      job's GPUs on an unreachable node, and therefore other queues' guarantees.
    members: Accept only the jobs of these users, groups and teams, or `all` [default: all] For example,
      ann,@staff,team:nlp. The list replaces the previous one, and also applies to the queues below.
    min_run: Minimum time that a job runs before another job may preempt it [default: 0s]
    nodes: Run the queue's jobs only on nodes with these labels, or `none` for all nodes [default: none] For example,
      site=fra matches one value, zone=a|b matches either value, and ssd matches any value.
    order: Scheduling order of jobs with equal priority [default: fifo] `fifo` starts the earliest submitted job first.
      `shortest` starts the job with the least remaining GPU time first, estimated from time limits and the run times of
      earlier jobs.
    over_budget: Whether a job over one of these budgets waits, or borrows idle GPUs until it is preempted [default:
      wait]
    parent: Parent queue, or `none` [default: none]
    preempts: Whether jobs may preempt other jobs in this queue [default: false] A job may preempt jobs of lower
      priority. With `--order shortest`, it may also preempt longer jobs of equal priority that write checkpoints.
    replica_value: Value of a GPU-hour of the queue's extra replicas in dollars, or `none` [default: the parent's value,
      or 2] An extra replica takes idle GPUs from fillers with a lower value, and yields them to fillers with a higher
      one.
    tenant: Accept only this tenant's jobs, or `none` for no restriction [default: none] A queue without a tenant
      inherits its parent's tenant.
    user_budget: GPU-hours for each user, such as 500/month, or `none` [default: none]
    user_limit_gpus: Maximum number of GPUs per user in this queue, or `none` [default: none]
    user_limits: The users with their own limits, each as in `for_user`, but with one exact name. The list replaces the
      previous one.
    user_max_running: Maximum number of running jobs per user, or `none` [default: none]
    user_max_submitted: Maximum number of waiting and running jobs per user, or `none` [default: none]
    weight: Fair-share weight for GPUs that are not guaranteed to any queue [default: 1]
    """

    allow_accounts: Sequence[Text] | None
    budget: Text | None
    by_model: Sequence[ModelQuotaInput] | None
    checkpoint_on_notice_gpus: int | None
    default_cpus_per_gpu: int | None
    default_mem_per_cpu: Text | None
    default_mem_per_gpu: Text | None
    default_mem_per_node: Text | None
    default_time: Text | None
    deny_accounts: Sequence[Text] | None
    for_user: Sequence[Text] | None
    guarantee_gpus: int | None
    guaranteed_shapes: Sequence[Text] | None
    idle_share: int | None
    idle_stop: Text | None
    idle_threshold: int | None
    idle_warn: Text | None
    lend_gpus: int | None
    limit_gpus: int | None
    max_idle_start: Text | None
    max_job_gpus: int | None
    max_job_nodes: int | None
    max_priority: int | None
    max_running: int | None
    max_submitted: int | None
    max_time: Text | None
    max_tolerance: Text | None
    members: Sequence[Text] | None
    min_run: Text | None
    nodes: Sequence[Text] | None
    order: Text | None
    over_budget: Text | None
    parent: Text | None
    preempts: bool | None
    replica_value: Text | None
    tenant: Text | None
    user_budget: Text | None
    user_limit_gpus: int | None
    user_limits: Sequence[Text] | None
    user_max_running: int | None
    user_max_submitted: int | None
    weight: int | None


class QueueUserView(TypedDict):
    """One user's usage of a queue.

    gpus: The number of GPUs in use.
    name: The user's name.
    spent_gpu_ms: The GPU time used, decayed by the fair share half-life.
    """

    gpus: int
    name: str
    spent_gpu_ms: int


_QueueViewOptional = TypedDict("_QueueViewOptional", {
    "forbids_tolerance": 'bool',
}, total=False)


class QueueView(_QueueViewOptional):
    """A queue: its settings and its usage.

    by_model: The quotas for individual GPU models.
    cells: The domains that are currently reserved for `guaranteed_shapes`.
    effective_policy: The limits and defaults that apply to the queue's jobs, including those that are inherited.
    extra_gpus: The GPUs of extra replicas. `used_gpus` does not include them.
    forbids_tolerance: Whether the queue's maximum tolerance is set to 0. Omitted if false.
    guarantee_gpus: The number of GPUs that are guaranteed to the queue.
    guaranteed_shapes: The topology domains that are guaranteed to the queue, for example `2xnvlink`.
    jobs_queued: The number of queued jobs.
    jobs_running: The number of running jobs.
    lend_gpus: The maximum number of unused guaranteed GPUs that other queues may borrow. Null if there is no limit.
    limit_gpus: The maximum number of GPUs. Null if there is no limit.
    limits: The limits on the number, size and GPU-hours of jobs that are set on this queue.
    max_priority: The highest priority that users may give their jobs. Null if there is no limit.
    max_tolerance_ms: The longest tolerance that a job may have. If 0, the cluster's default tolerance is the limit,
      unless `forbids_tolerance` is set.
    members: The only users, groups (`@NAME`) and teams (`team:NAME`) whose jobs it accepts. If empty, it accepts
      everybody's.
    min_run_ms: How long a job runs before another job may preempt it.
    name: The queue's name.
    nodes: Label rules that select the nodes for the queue's jobs, for example `site=fra`.
    order: The order of jobs with equal priority: `fifo` or `shortest`.
    over: Whether the queue exceeds a limit because the limit was lowered.
    parent: The name of the parent queue.
    policy: The limits and defaults for jobs that are set on this queue.
    preempts: Whether jobs that are earlier in the scheduling order preempt later jobs.
    replica_value_micros: The value of a GPU-hour of the queue's extra replicas, in micro-dollars. They compete with
      fillers by this value.
    spent_gpu_ms: The GPU time used, decayed by the fair share half-life.
    tenant: The only tenant that may submit to the queue. If null, the parent's restriction applies, if there is one.
    used_by_model: The number of GPUs in use, by GPU model.
    used_gpus: The number of GPUs in use by the queue and its descendants.
    user_limit_gpus: The maximum number of GPUs for a single user. Null if only the queue's limit applies.
    users: The users who use the queue's GPUs now or used them recently.
    weight: The queue's fair share weight.
    """

    by_model: list[QuotaView]
    cells: list[CellView]
    effective_policy: QueuePolicyView
    extra_gpus: int
    guarantee_gpus: int
    guaranteed_shapes: list[str]
    jobs_queued: int
    jobs_running: int
    lend_gpus: int | None
    limit_gpus: int | None
    limits: QueueLimitsView
    max_priority: int | None
    max_tolerance_ms: int
    members: list[str]
    min_run_ms: int
    name: str
    nodes: list[str]
    order: str
    over: bool
    parent: str | None
    policy: QueuePolicyView
    preempts: bool
    replica_value_micros: int
    spent_gpu_ms: int
    tenant: str | None
    used_by_model: dict[str, int]
    used_gpus: int
    user_limit_gpus: int | None
    users: list[QueueUserView]
    weight: int


class QuotaView(TypedDict):
    """A queue's quota for one GPU model.

    gpu_model: The GPU model.
    guarantee_gpus: The number of GPUs that are guaranteed.
    limit_gpus: The maximum number of GPUs. Null if there is no limit.
    """

    gpu_model: str
    guarantee_gpus: int
    limit_gpus: int | None


class Quote(TypedDict):
    """The price and terms of a lease that you can buy. A quote does not reserve its nodes.

    amount_micros: The total price, in millionths of a dollar.
    body: The request that buys this lease.
    differs: How an alternative differs from the request: `later`, `shape`, `model`, or `terms` (the kind or grace
      period).
    duration_ms: The length of each window.
    every_ms: The interval between the starts of two windows, or 0 if the lease does not repeat.
    gpu_model: The GPU model.
    gpus: The total number of GPUs.
    highest_gpu_hour_micros: The highest price per GPU-hour during the lease, in millionths of a dollar.
    holds_until_unix_ms: When the quote expires.
    kind: `spot`, `on-demand` or `reserved`.
    node_types: The distinct hardware types of the nodes.
    nodes: The names of the nodes.
    notice_ms: The grace period of a spot lease.
    shape: The nodes, as topology domains.
    start_unix_ms: The start of the first window. Spot and on-demand leases start as soon as their nodes are
      provisioned.
    times: The number of windows.
    """

    amount_micros: int
    body: BuyLeaseRequest | None
    differs: str
    duration_ms: int
    every_ms: int
    gpu_model: str
    gpus: int
    highest_gpu_hour_micros: int
    holds_until_unix_ms: int
    kind: str
    node_types: list[NodeType]
    nodes: list[str]
    notice_ms: int
    shape: GuaranteedShape | None
    start_unix_ms: int
    times: int


_QuoteRequestOptional = TypedDict("_QuoteRequestOptional", {
    "before": 'Text | None',
    "every": 'Text | None',
    "gpu_model": 'Text | None',
    "gpus": 'int | None',
    "kind": 'Text | None',
    "max_gpu_hour_micros": 'int | None',
    "notice": 'Text | None',
    "shape": 'Text | None',
    "site": 'Text | None',
    "start": 'Text | None',
    "times": 'int | None',
}, total=False)


class QuoteRequest(_QuoteRequestOptional):
    """The lease to quote. Specify either `shape` or `gpus`.

    before: Choose the cheapest start time that is no later than this time.
    duration: Duration of the lease.
    every: Repeat at this interval, measured from start to start, for example 1d or 7d.
    gpu_model: GPU model [default: the cheapest available]
    gpus: Number of GPUs to lease instead of a shape, rounded up to whole nodes.
    kind: Kind of lease: spot, on-demand or reserved [default: on-demand] With a start time, the default is reserved.
      With a grace period, the default is spot.
    max_gpu_hour_micros: Maximum price per GPU-hour that you accept [default: no limit]
    notice: Grace period of a spot lease [default: the longest that has a price]
    shape: Nodes to lease, for example 4xnode, 1xblock or 1xsite. Add :NODES to lease part of each domain. For example,
      2xblock:32 leases 32 nodes in each of two blocks.
    site: Site of the nodes [default: the cheapest available]
    start: Start time, for example 22:00, 2026-12-24 08:00 (both UTC), 22:00[Europe/Berlin] or +2h.
    times: Total number of windows of a repeating lease.
    """

    duration: Text


class RateLimits(TypedDict):
    """Per-minute limits that all gateways enforce together.

    requests_per_minute: The number of requests per minute. Not set if there is no limit.
    tokens_per_minute: The number of input and output tokens per minute. Not set if there is no limit.
    """

    requests_per_minute: int | None
    tokens_per_minute: int | None


class RationRequest(TypedDict, total=False):
    """The limits for each tenant. They replace the previous limits, so an empty object ends the rationing.

    requests_per_minute: The number of requests per minute.
    tokens_per_minute: The number of input and output tokens per minute.
    """

    requests_per_minute: int | None
    tokens_per_minute: int | None


class Readiness2Input(TypedDict, total=False):
    """A readiness probe. Set exactly one of `http`, `tcp` and `exec`.

    exec: Command that must exit with code 0.
    failures: Number of consecutive failures after which an instance is removed from the endpoints. Default: 3, or one
      probe that hangs for three periods.
    http: Path for which an HTTP GET must return a 2xx status.
    period: Interval between probes. Default: 1s.
    port: Port for `http` and `tcp`. Default: the instance's ROWEN_PORT.
    replace_after: Replace an instance that has been out of the endpoints for this long. Default: 5m.
    start_limit: Replace an instance that is not ready this long after its start. Default: 1h, or ten times `warm_up`.
    tcp: Check that the port accepts a TCP connection.
    timeout: Timeout for one probe. Default: 5s.
    """

    exec: Sequence[Text] | Text | None
    failures: int | None
    http: Text | None
    period: Text | None
    port: int | None
    replace_after: Text | None
    start_limit: Text | None
    tcp: bool
    timeout: Text | None


class ReadinessInput(TypedDict, total=False):
    """A readiness probe. Set exactly one of `http`, `tcp` and `exec`.

    exec: Command that must exit with code 0.
    http: Path for which an HTTP GET must return a 2xx status.
    period: Interval between probes. Default: 1s.
    port: Port for `http` and `tcp`. Default: the replica's ROWEN_PORT.
    tcp: Check that the port accepts a TCP connection.
    timeout: Time after which a running replica fails if it has not passed the probe. Default: no limit.
    """

    exec: Sequence[Text] | Text | None
    http: Text | None
    period: Text | None
    port: int | None
    tcp: bool
    timeout: Text | None


_ReasonViewOptional = TypedDict("_ReasonViewOptional", {
    "event": 'str',
}, total=False)


class ReasonView(_ReasonViewOptional):
    """A machine-readable reason. Additional keys contain the names and numbers in the message, and depend on `code`.

    code: A stable code in snake_case, for example `over_limit`.
    event: A stable code for the effect on the job, for example `waits`. Omitted if the reason is not about a job.
    """

    code: str


class ReleaseUserQuery(TypedDict, total=False):
    """The query of `release_user`.

    tenant: The user's tenant, if there is one.
    """

    tenant: Text | Sequence[Text] | None


class RemoveMemberQuery(TypedDict, total=False):
    """The query of `remove_member`.

    tenant: The buyer. Buyers can omit it.
    """

    tenant: Text | Sequence[Text] | None


_RepairOptional = TypedDict("_RepairOptional", {
    "down_after": 'str | None',
}, total=False)


class Repair(_RepairOptional):
    """The rules for the command that `repair` in serve.toml defines.

    attempts: How often a node is repaired without completing its probation, before it needs an operator. Default: 3.
    down_after: Also repair a node that has been down for this long. Default: never.
    max_nodes: How many nodes may be in repair at once. Default: 8.
    reboots: Wait for the node to reboot before testing it.
    timeout: The time limit of the command, and then for the node's agent to connect. Default: 30m.
    """

    attempts: int | None
    max_nodes: int | str | None
    reboots: bool
    timeout: str | None


class RepairInput(TypedDict, total=False):
    """The rules for the command that `repair` in serve.toml defines.

    attempts: How often a node is repaired without completing its probation, before it needs an operator. Default: 3.
    down_after: Also repair a node that has been down for this long. Default: never.
    max_nodes: How many nodes may be in repair at once. Default: 8.
    reboots: Wait for the node to reboot before testing it.
    timeout: The time limit of the command, and then for the node's agent to connect. Default: 30m.
    """

    attempts: int | None
    down_after: Text | None
    max_nodes: int | Text | None
    reboots: bool
    timeout: Text | None


class RepairNodeQuery(TypedDict, total=False):
    """The query of `repair_node`.

    planned: The repair is planned maintenance, and does not count as a fault.
    """

    planned: bool | None


class Replica(TypedDict):
    """One replica of a role.

    addr: The address of the replica's first worker. Empty if the replica has no allocation.
    attempt: The number of times that the replica has been started.
    extra: Whether the replica is above the role's minimum, so that it runs only on idle GPUs.
    first_rank: The rank in the job of the replica's first worker.
    number: The number of the replica within its role, from 0.
    port: The port that is reserved at that address.
    ready: Whether the replica is running and has passed its role's readiness probe.
    reason: Why the replica is waiting or stopping.
    role: The name of the role.
    state: One of the states of a job, such as `queued` or `running`.
    """

    addr: str
    attempt: int
    extra: bool
    first_rank: int
    number: int
    port: int
    ready: bool
    reason: str
    role: str
    state: Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]


class ReplicaChangedView(TypedDict):
    """The result of removing a replica or transferring leadership.

    index: The Raft log index at which the change was committed. Null for a leadership transfer.
    leader: The replica that has won the election after a transfer. Null for a removal, and while a transfer is pending.
    replica: The ID of the removed replica or of the next leader.
    """

    index: int | None
    leader: int | None
    replica: int


class ReplicaOf(TypedDict):
    """The position of a replica in its job.

    job: The ID of the job.
    number: The number of the replica within its role.
    role: The name of the role.
    """

    job: int
    number: int
    role: str


class ReplicaView(TypedDict):
    """A member of the Raft group and its replication progress.

    addr: The replica's `host:port`.
    clock_offset_ms: How far the replica's system clock is ahead of the clock of the replica that responded.
    down: Whether the replica did not respond. Its role is then the last one that is known.
    id: The replica's ID.
    lag: The number of log entries that the replica is missing.
    matched_index: The highest log index that is known to be on the replica's disk.
    pending: The membership change that has not finished: `joining` or `leaving`.
    reads_version: The latest cluster version that the replica can read. Null if it did not respond.
    role: One of `leader`, `voter` or `learner`.
    round_trip_us: The round-trip time from the replica that responded, which is normally the leader.
    sync_us: The median of the replica's last three log syncs, or the age of the current sync if that is longer.
    """

    addr: str
    clock_offset_ms: int | None
    down: bool
    id: int
    lag: int | None
    matched_index: int | None
    pending: str | None
    reads_version: int | None
    role: str
    round_trip_us: int | None
    sync_us: int | None


_ReportRowViewOptional = TypedDict("_ReportRowViewOptional", {
    "team": 'str',
}, total=False)


class ReportRowView(_ReportRowViewOptional):
    """One group of jobs. A name is null unless the report is grouped by it.

    by_job: Interruptions by a job's own failures, growth, time limit and requeues.
    by_node: Interruptions by lost or drained nodes and by faulty GPUs.
    by_outage: Interruptions by outages of the control plane or of the whole network.
    by_preemption: Interruptions for other jobs, reservations and leases.
    estimated_lost_gpu_ms: The part of the lost time that is an estimate, because the job had reported no checkpoint.
    goodput_milli: The goodput in thousandths.
    gpu_ms: The allocated GPU time: productive, starting and lost.
    lost_gpu_ms: From the last checkpoint until an interrupted attempt released its GPUs.
    max_wait_ms: The longest of those waits.
    mean_wait_ms: How long those jobs waited on average after they became eligible.
    month: The month in UTC, as `YYYY-MM`.
    productive_gpu_ms: Work that was kept, or that is still in progress.
    queue: The queue, without its child queues.
    started_jobs: The number of jobs and array tasks that started their first attempt.
    starting_gpu_ms: From the allocation of the GPUs until all tasks were running.
    team: The team, without the teams below it. Omitted unless the report is grouped by team.
    tenant: The tenant or accounting label. It is also set if the report is grouped by user.
    user: The user.
    waiting_gpu_ms: From then until the next attempt, and the time of the workers that a shrunken job lacks.
    """

    by_job: InterruptionCostView
    by_node: InterruptionCostView
    by_outage: InterruptionCostView
    by_preemption: InterruptionCostView
    estimated_lost_gpu_ms: int
    goodput_milli: int | None
    gpu_ms: int
    lost_gpu_ms: int
    max_wait_ms: int | None
    mean_wait_ms: int | None
    month: str | None
    productive_gpu_ms: int
    queue: str | None
    started_jobs: int
    starting_gpu_ms: int
    tenant: str | None
    user: str | None
    waiting_gpu_ms: int


class ReportView(TypedDict):
    """The usage, waiting time and goodput of jobs with GPUs.

    rows: One row for each group, ordered by month, tenant, team, user and queue.
    total: The sum of all rows.
    """

    rows: list[ReportRowView]
    total: ReportRowView


class RequestId(TypedDict):
    """Deduplicates retries. The server returns the original response for an ID that it has seen, and rejects an ID that
      is too old to deduplicate.

    client: A unique ID that the client chooses, of at most 64 bytes.
    seq: A sequence number that starts at 1 and increases by one with each request. If request 1 is rejected as invalid,
      start again with a new client ID, because the server treats an unknown client's later requests as too old.
    """

    client: str
    seq: int


class RequeueRequest(TypedDict, total=False):
    """Options for requeuing a job.

    failed: Rerun only the failed and canceled tasks of an array, as a new array.
    """

    failed: bool


class ReservationChangedView(TypedDict):
    """The result of changing a reservation.

    index: The Raft log index at which the change was committed.
    reservation: The reservation's name.
    """

    index: int
    reservation: str


_ReservationRequestOptional = TypedDict("_ReservationRequestOptional", {
    "every": 'Text | None',
    "evict": 'bool',
    "keep_empty": 'Text | None',
    "nodes": 'Text | None',
    "queue": 'Text | None',
    "shape": 'Text | None',
    "start": 'Text | None',
    "tenant": 'Text | None',
}, total=False)


class ReservationRequest(_ReservationRequestOptional):
    """A reservation. Specify either `shape` or `nodes`.

    duration: Duration of the reservation.
    every: Repeat at this interval, measured from start to start, for example 1d or 7d.
    evict: Allow jobs without a time limit on the nodes until the reservation starts. These jobs are then stopped with
      their grace period and requeued. Maintenance reservations always behave this way.
    keep_empty: For this long after the start, keep fillers off reserved nodes that the queue is not using yet.
    name: Name of the reservation.
    nodes: Reserve exactly these nodes, for example n[1-4],n9.
    queue: Queue to reserve the nodes for. Without a queue or a tenant, the nodes are taken out of service for
      maintenance.
    shape: Topology domains to reserve, for example 2xnvlink or 1xblock. Add :NODES to reserve part of each domain. For
      example, 2xblock:32 reserves 32 nodes in each of two blocks.
    start: Start time [default: as soon as possible] For example: 22:00, 2026-12-24 08:00 (both UTC),
      22:00[Europe/Berlin] or +2h. By default, the reservation starts after the grace periods of all jobs and fillers on
      the nodes.
    tenant: Reserve the nodes for this tenant's queue, instead of naming the queue.
    """

    duration: Text
    name: Text


class ReservationView(TypedDict):
    """A reservation of nodes for one time window or for a recurring window.

    breaches: The number of windows in which some of the reserved capacity was unavailable.
    end_unix_ms: The end of that window.
    every_ms: The interval between the starts of windows. Null if the reservation does not repeat.
    evicts: Whether jobs without a time limit may use the nodes until a window starts, and are then evicted.
    gpus: The number of reserved GPUs.
    keep_empty_ms: How long after a window starts fillers are kept off its unused GPUs.
    missing: The capacity that was unavailable most recently, or that would be unavailable now.
    name: The reservation's name.
    nodes: The reserved nodes, as a host list.
    phase: One of `planned`, `open` or `over`.
    queue: The queue that may use the nodes. Null for a maintenance reservation.
    start_unix_ms: The start of the open window, or else of the next window, or else of the last window.
    windows: The number of windows that have opened.
    """

    breaches: int
    end_unix_ms: int
    every_ms: int | None
    evicts: bool
    gpus: int
    keep_empty_ms: int
    missing: str | None
    name: str
    nodes: str
    phase: Literal["planned", "open", "over"]
    queue: str | None
    start_unix_ms: int
    windows: int


class ResourcesInput(TypedDict, total=False):
    """The resources that one worker or filler instance needs on its node.

    cpus: Number of CPU cores to reserve. Default: 0, which reserves none.
    gpu_milli: Fraction of one GPU in thousandths, instead of `gpus`. For example, 250 is a quarter.
    gpu_model: Required GPU model, as shown by `rowen node list`. Default: any model.
    gpus: Number of whole GPUs on one node. A job may request 0. Default: 1, or 0 if `gpu_milli` is set.
    memory: Main memory to reserve, for example `64GiB`. A number without a unit is in MiB. Default: none.
    """

    cpus: int
    gpu_milli: int | None
    gpu_model: Text | None
    gpus: int | None
    memory: Text | int | None


class ResourcesView(TypedDict):
    """The resources of one worker or one filler instance.

    cpus: The number of CPU cores, or 0 if not specified.
    gpu_milli: A fraction of one GPU in thousandths, instead of `gpus`.
    gpu_model: The required GPU model. Null if any model is acceptable.
    gpus: The number of whole GPUs.
    memory_mib: The amount of memory, or 0 if not specified.
    """

    cpus: int
    gpu_milli: int | None
    gpu_model: str | None
    gpus: int
    memory_mib: int


class RestoreConfirmedView(TypedDict):
    """The result of confirming that the cluster from before a restore is stopped.

    awaited_nodes: The nodes that have not reported yet, and have not been forgotten.
    index: The Raft log index at which the confirmation was committed.
    wait_ms: The time for which the backup's jobs still wait. Null if the cluster is not waiting after a restore.
    """

    awaited_nodes: list[str]
    index: int
    wait_ms: int | None


_RevocationRequestOptional = TypedDict("_RevocationRequestOptional", {
    "issued_before": 'Text | None',
}, total=False)


class RevocationRequest(_RevocationRequestOptional):
    """The certificates to revoke.

    identity: The identity, as `ROLE/NAME`.
    issued_before: Revoke only the certificates that were issued before this time, for example `2026-12-24T08:00Z`.
    """

    identity: Text


class RevokeKeyQuery(TypedDict, total=False):
    """The query of `revoke_key`.

    tenant: The buyer that owns the key. It is required only if several buyers have a key with this name.
    """

    tenant: Text | Sequence[Text] | None


_RoleInputOptional = TypedDict("_RoleInputOptional", {
    "after": 'Text | int | Sequence[Text | int] | None',
    "command": 'Sequence[Text] | Text | None',
    "container": 'Text | None',
    "env": 'Mapping[str, Text | int | float | bool | RoleInputEnvSecret]',
    "max_replicas": 'int | None',
    "nodes": 'NodesInput',
    "pool": 'Text | None',
    "processes_per_worker": 'int | None',
    "readiness": 'ReadinessInput | None',
    "replicas": 'int | None',
    "resources": 'ResourcesInput',
    "restart": 'Literal["job", "replica"] | None',
    "restarts": 'int | None',
    "topology": 'TopologyInput',
    "workers": 'int | None',
}, total=False)


class RoleInput(_RoleInputOptional):
    """A part of a job that has its own size and command. Each of its replicas is a gang.

    after: Earlier roles that must be ready before this role's tasks are launched. Its GPUs are set aside in the
      meantime.
    command: Command for each worker. Default: the job's command.
    container: Container image. Default: the job's image.
    env: Environment variables, in addition to the job's.
    max_replicas: Maximum number of replicas. Those above `replicas` run only on idle GPUs. Default: the value of
      `replicas`.
    name: Name of the role: up to 32 lowercase letters, digits and `-`, starting with a letter.
    nodes: Constraints on the role's nodes, in addition to the job's.
    pool: Queue whose nodes a role without GPUs uses. The job's `nodes.labels` then do not apply. Default: the job's
      queue.
    processes_per_worker: Number of processes per worker. Default: 1.
    readiness: Probe of each replica's first worker. By default, a replica is ready when all its tasks are running.
    replicas: Number of replicas that the job needs. They start together with those of the other roles. Default: 1.
    resources: Resources for each worker.
    restart: What restarts if a replica fails or is preempted. Default: `replica` if `max_replicas` is set, otherwise
      `job`.
    restarts: Number of times that one replica restarts alone after it fails. Preemptions do not count. Default: 10.
    topology: Topology constraints for each replica.
    workers: Number of workers in each replica. Default: 1.
    """

    name: Text


class RoleInputEnvSecret(TypedDict):
    """RoleInputEnvSecret

    """

    secret: Text


class RoleProbeView(TypedDict):
    """The readiness probe of a role.

    exec: A command to run instead of a network probe.
    http: The path of an HTTP GET request.
    period_ms: The interval between probes. Null for the default.
    port: The port to probe. Null for the port in `ROWEN_PORT`.
    tcp: Whether the probe only opens a TCP connection.
    timeout_ms: How long a replica may run without passing the probe. Null if there is no limit.
    """

    exec: list[str]
    http: str | None
    period_ms: int | None
    port: int | None
    tcp: bool
    timeout_ms: int | None


_RoleViewOptional = TypedDict("_RoleViewOptional", {
    "exclude_nodes": 'str',
    "only_nodes": 'str',
    "pool": 'str',
}, total=False)


class RoleView(_RoleViewOptional):
    """A part of a job that has its own size and command. Each of its replicas is a gang.

    after: The roles that must be ready before this role's tasks are launched.
    command: The program and its arguments. Empty if the role runs the job's command.
    container: The container image. Null if the job's image applies.
    env: The environment variables that the role adds to the job's.
    exclude_nodes: The nodes that the role must not use, as a host list. Omitted if there are none.
    max_replicas: The maximum number of replicas. Those above the minimum run only on idle GPUs.
    min_replicas: The number of replicas that the job needs.
    must_finish: Whether the job is complete only after this role has finished.
    name: The role's name.
    only_nodes: The nodes that the role may use, as a host list. Omitted if there is no restriction.
    pool: The queue whose nodes the role uses. Omitted for the job's queue.
    preferred_level: Each replica is placed in one domain of this topology level if possible.
    processes_per_worker: The number of processes that each worker starts.
    readiness: The readiness probe. Null if there is none.
    required_level: Each replica must be in one domain of this topology level.
    resources: The resources of each worker.
    restart: What restarts if a replica stops: `job` or `replica`.
    restarts: How many times one replica restarts alone after it fails.
    shape: Additional placement constraints. Null if there are none.
    workers: The number of workers in each replica.
    """

    after: list[str]
    command: list[str]
    container: str | None
    env: dict[str, str]
    max_replicas: int
    min_replicas: int
    must_finish: bool
    name: str
    preferred_level: str | None
    processes_per_worker: int
    readiness: RoleProbeView | None
    required_level: str | None
    resources: ResourcesView
    restart: str
    restarts: int
    shape: ShapeView | None
    workers: int


class RotateMemberTokenQuery(TypedDict, total=False):
    """The query of `rotate_member_token`.

    tenant: The buyer. Buyers can omit it.
    """

    tenant: Text | Sequence[Text] | None


class RulesRequest(TypedDict, total=False):
    """Rules of the market. Omitted rules keep their values. In JSON, null removes a limit.

    approval_above_micros: Require operator approval for leases that cost more than this, or `none` [new clusters:
      100000].
    closed: Whether purchases and extensions are disabled.
    floor_micros: Minimum price per GPU-hour, after all discounts [default: 0]
    forecast: Whether on-demand and reserved sales leave room for the demand forecast [new clusters: true].
    hand_back: Time limit of the deprovisioning hook, `hand_back` [default: 1m] A gang waits at most this long for a
      node to be deprovisioned.
    hand_over: Time limit of the provisioning hook, `hand_over` [default: 1m] Nodes are closed to other workloads this
      long before a lease starts.
    keep: Retention period of billing records [default: 3653d]
    max_gpus: Maximum total GPUs in current and future leases, or `all` [default: all]
    max_notice: Longest grace period of a buyer's job in that queue [default: 5m]
    max_on_demand_gpus: Like --max-gpus, for on-demand leases [default: all].
    max_reserved_gpus: Like --max-gpus, for reserved leases [default: all].
    max_spot_gpus: Like --max-gpus, for spot leases [default: all].
    max_start: How far ahead a reserved lease may start, or `none` [new clusters: 90d].
    max_term: Maximum term of a lease, or `none` [new clusters: 366d].
    min_term: Minimum term of a lease [new clusters: 10m].
    nodes: Nodes that are for sale, such as 'n[1-64]', or `all` [default: all].
    payment_term: Time from the end of a month until its invoice is due [default: 30d].
    queue: Queue in which buyers may run jobs without a lease, at the on-demand price [default: none] Pass an empty name
      to unset the queue.
    recommended: Apply a new cluster's term, start, approval and forecast rules; other options override them.
    removes_agent: Whether the provisioning hook removes Rowen's agent [default: false] If true, a leased node that
      stops sending heartbeats is not considered failed.
    replace_after: Replace a leased node after it has been down for this long [default: 15m]
    seller: Seller name on invoices [default: Rowen]
    seller_address: A line below the seller name on invoices, such as an address or bank account (repeat for each line).
    """

    approval_above_micros: int | None
    closed: bool | None
    floor_micros: int | None
    forecast: bool | None
    hand_back: Text | None
    hand_over: Text | None
    keep: Text | None
    max_gpus: int | None
    max_notice: Text | None
    max_on_demand_gpus: int | None
    max_reserved_gpus: int | None
    max_spot_gpus: int | None
    max_start: Text | None
    max_term: Text | None
    min_term: Text | None
    nodes: Text | None
    payment_term: Text | None
    queue: Text | None
    recommended: bool
    removes_agent: bool | None
    replace_after: Text | None
    seller: Text | None
    seller_address: Sequence[Text] | None


class Sale(TypedDict):
    """The sales status of all GPUs of one model in the fabric.

    for_sale: The number of GPUs that can be leased now.
    kept: The number of GPUs that are neither leased nor for sale.
    sold: The number of GPUs on nodes that are currently leased.
    """

    for_sale: int
    kept: int
    sold: int


class SalesCost(TypedDict):
    """The time that jobs lost to fillers and leases.

    delay_gpu_ms: The length of these waits, multiplied by the GPUs of the attempts.
    delayed_starts: The number of attempts that waited for fillers or spot leases to release their GPUs.
    lost_gpu_ms: The work since the last checkpoints of these attempts.
    preemptions: The number of attempts that were stopped because a lease started.
    """

    delay_gpu_ms: int
    delayed_starts: int
    lost_gpu_ms: int
    preemptions: int


_ScaleRequestOptional = TypedDict("_ScaleRequestOptional", {
    "min_instances": 'int | None',
}, total=False)


class ScaleRequest(_ScaleRequestOptional):
    """New bounds for a filler's number of instances.

    max_instances: The maximum number of instances.
    min_instances: The minimum number of instances. If it is omitted, it is only lowered to fit the maximum.
    """

    max_instances: int


class Secret(TypedDict):
    """The name of a secret, and when it was last set.

    """

    name: str
    set_unix_ms: int


class SecretChangedView(TypedDict):
    """The result of changing a secret.

    index: The Raft log index at which the change was committed.
    secret: The secret's name.
    """

    index: int
    secret: str


class SecretRemovedView(TypedDict):
    """The result of removing a secret.

    index: The Raft log index at which the change was committed.
    secret: The secret's name.
    used_by: The fillers and unfinished jobs that refer to the secret. Their tasks cannot start until it is set again.
    """

    index: int
    secret: str
    used_by: list[str]


class SecretRequest(TypedDict):
    """The new value of a secret.

    value: The value. Only tasks can read it.
    """

    value: Text


class Serve(TypedDict):
    """How gateways serve a filler's model.

    autoscale: If it is set, demand sets the number of instances, between the filler's minimum and maximum.
    concurrency: The number of requests that one instance serves at once without queueing. 0 means 4 for llama.cpp, and
      otherwise 32.
    engine: `llama.cpp`, `vllm` or `sglang`.
    model: The name that clients send as `model`.
    teams: The teams whose members can call the model for free, or `*` for all teams. If there are any, no buyer can.
    tenant: The only tenant that the filler serves. If empty, it serves every tenant.
    """

    autoscale: Autoscale | None
    concurrency: int
    engine: str
    model: str
    teams: list[str]
    tenant: str


_ServeInputOptional = TypedDict("_ServeInputOptional", {
    "autoscale": 'AutoscaleInput | bool',
    "concurrency": 'int | None',
    "teams": 'Sequence[Text] | None',
    "tenant": 'Text | None',
}, total=False)


class ServeInput(_ServeInputOptional):
    """How gateways serve the filler's model.

    autoscale: Let demand set the number of instances, between `instances.min` and `instances.max`. Default: false.
    concurrency: Number of requests that one instance serves at once without queueing. Default: 4 for llama.cpp,
      otherwise 32.
    engine: Inference engine that the command runs.
    model: Name that clients send as `model`. Several fillers can serve the same model.
    teams: Open the model to these teams and the teams below them, or to all with `["*"]`. It then has no price, and is
      never offered to buyers.
    tenant: Serve only this tenant's requests. Default: serve every tenant.
    """

    engine: Literal["llama.cpp", "vllm", "sglang"]
    model: Text


class SetFabricQuery(TypedDict, total=False):
    """The query of `set_fabric`.

    remove_nodes: Remove the nodes that the file omits, and replace those whose GPU model or count differs.
    """

    remove_nodes: bool | None


class SetKeyQuery(TypedDict, total=False):
    """The query of `set_key`.

    tenant: The buyer that owns the key. It is required only if several buyers have a key with this name.
    """

    tenant: Text | Sequence[Text] | None


class SetMemberQuery(TypedDict, total=False):
    """The query of `set_member`.

    tenant: The buyer. Buyers can omit it.
    """

    tenant: Text | Sequence[Text] | None


class ShapeView(TypedDict):
    """A job's placement constraints, other than its required and preferred levels.

    balanced: Whether groups are distributed evenly across the domains that contain them.
    exclusive: The level at which the job does not share with other workloads: `node` or `nvlink`.
    gpu_models: The acceptable GPU models. If empty, `resources.gpu_model` applies.
    groups: Nested groups of workers that each share a topology domain, outermost first.
    grow_after_ms: How long an attempt with fewer workers runs before it may grow. Null if it never grows.
    labels: Rules that the labels of every node must satisfy.
    locality_wait_ms: How long the job waits for its preferred placement before it accepts another.
    min_workers: The fewest workers that the job can start with. Null if it needs all of them.
    move_after_ms: How long the job runs before it may be moved for another job. Null if it is never moved.
    preferred_labels: Rules for node labels that are satisfied if possible.
    spare_nodes: The number of spare nodes to reserve, in addition to the job's own nodes.
    spread: Limits on the number of workers in a single domain.
    """

    balanced: bool
    exclusive: str | None
    gpu_models: list[str]
    groups: list[GroupView]
    grow_after_ms: int | None
    labels: list[LabelView]
    locality_wait_ms: int | None
    min_workers: int | None
    move_after_ms: int | None
    preferred_labels: list[LabelView]
    spare_nodes: int | None
    spread: list[SpreadView]


class ShareView(TypedDict):
    """An allocated fraction of a GPU.

    draining: Whether the workload has received a preemption notice.
    milli: The fraction, in thousandths of the GPU.
    owner: The workload that has the fraction.
    """

    draining: bool
    milli: int
    owner: OwnerView | None


_SignalRequestOptional = TypedDict("_SignalRequestOptional", {
    "children": 'bool',
}, total=False)


class SignalRequest(_SignalRequestOptional):
    """A signal for a running job.

    children: Signal the processes that the job's command started, instead of the command itself.
    signal: The name of the signal, such as `USR1`.
    """

    signal: Text


class SiteSettings(TypedDict):
    """The settings for a fabric with several sites. A setting is not set, and off, until an upgraded cluster has
      chosen.

    count: The number of sites.
    local_restarts: Whether jobs restart only in the site where they ran.
    local_witnesses: Whether witnesses are in their node's site, so that a site that is cut off keeps running.
    """

    count: int
    local_restarts: bool | None
    local_witnesses: bool | None


class SlurmWaits(TypedDict):
    """The Slurm jobs that guests were in the way of. A wait lasts from the time at which a job could otherwise have
      started until its start, according to Slurm's records.

    jobs: The number of such jobs that have started.
    longest_ms: The longest wait, including those that have not ended.
    total_ms: The sum of their waits.
    waiting: The number of jobs that are still waiting.
    """

    jobs: int
    longest_ms: int
    total_ms: int
    waiting: int


class SpreadInput(TypedDict):
    """Limits the number of workers in each domain of a level.

    level: The level whose domains the limit applies to.
    workers: Maximum number of workers in one domain.
    """

    level: Literal["site", "pod", "block", "nvlink", "node"]
    workers: int


class SpreadView(TypedDict):
    """A limit on the number of workers in one domain.

    level: The topology level or the kind of failure domain.
    workers: The maximum number of workers in one domain.
    """

    level: str
    workers: int


class StatusReplicaView(TypedDict):
    """A member of the Raft group.

    addr: The replica's `host:port`.
    id: The replica's ID.
    leader: Whether the replica is the leader.
    """

    addr: str
    id: int
    leader: bool


_StatusRequestOptional = TypedDict("_StatusRequestOptional", {
    "end_leases": 'bool',
}, total=False)


class StatusRequest(_StatusRequestOptional):
    """The new status of a buyer.

    end_leases: Whether a suspension also ends the buyer's leases.
    status: `active`, `suspended` or `closed`. Closing is permanent, and deletes the buyer's stored content.
    """

    status: Text


class StatusView(TypedDict):
    """An overview of the cluster: its replicas, workloads and GPU usage.

    applied_index: The index of the last applied Raft log entry.
    evictions: The total number of evictions.
    gpu_time: The breakdown of all GPU time.
    gpus: The total number of GPUs.
    incarnation: A counter that increases with each restore from a backup.
    jobs_queued: The number of queued jobs.
    jobs_running: The number of running jobs.
    problem_details: The entries of `problems`, with their kinds.
    problems: Everything that needs attention, including `upkeep`. Every replica returns the same list.
    replica: The ID of the replica that responded.
    replicas: The members of the Raft group.
    simulated: Whether any agent simulates its GPUs.
    state_hash: The hexadecimal hash of the state at `applied_index`. It is the same on every replica.
    term: The current Raft term.
    unix_ms: The cluster's current time.
    upkeep: The maintenance actions that an operator must take.
    usage: The GPU time by tenant, workload class and GPU model.
    version: The Rowen version of the replica that responded.
    violations: The invariants that are violated. Empty in a healthy cluster.
    wal_syncs: The number of times that the replica has synced its write-ahead log.
    """

    applied_index: int
    evictions: int
    gpu_time: GpuTimeView
    gpus: int
    incarnation: int
    jobs_queued: int
    jobs_running: int
    problem_details: list[ProblemView]
    problems: list[str]
    replica: int
    replicas: list[StatusReplicaView]
    simulated: bool
    state_hash: str
    term: int
    unix_ms: int
    upkeep: list[str]
    usage: list[TenantUsageView]
    version: str
    violations: list[str]
    wal_syncs: int


class StepSignalRequest(TypedDict):
    """A signal for the tasks of a step.

    signal: The name of the signal, such as `TERM`.
    step: The number of the step.
    """

    signal: Text
    step: int


class StepView(TypedDict):
    """A group of processes inside a job's allocation.

    attempt: The attempt of the job that the step belongs to.
    ended_unix_ms: When the step ended.
    exit_code: The highest exit code of the step's tasks. Null unless the step has completed or failed.
    gpus: The number of GPUs that were assigned to the step.
    name: The step's name, which defaults to the name of its program.
    nodes: The step's nodes, as a host list. Null until the step starts.
    number: The step's number within its job, starting at 0.
    started_unix_ms: When the step received its resources.
    state: One of `waiting`, `running`, `completed`, `failed` or `cancelled`.
    submitted_unix_ms: When the step was requested.
    tasks: The number of step tasks.
    """

    attempt: int
    ended_unix_ms: int | None
    exit_code: int | None
    gpus: int
    name: str
    nodes: str | None
    number: int
    started_unix_ms: int | None
    state: Literal["waiting", "running", "completed", "failed", "cancelled"]
    submitted_unix_ms: int
    tasks: int


class StoredFile(TypedDict):
    """An input, output or error file of a batch.

    bytes: The size of the contents.
    created_unix_ms: When the file was completed.
    expires_unix_ms: When the file expires.
    id: The ID of the file.
    name: The file name.
    tenant: The buyer that owns the file.
    """

    bytes: int
    created_unix_ms: int
    expires_unix_ms: int
    id: str
    name: str
    tenant: str


class StreamFillerLogsQuery(TypedDict, total=False):
    """The query of `stream_filler_logs`.

    follow: Stream the logs until the instances end.
    instance: Return only the log of this instance.
    since_unix_ms: Omit the lines from before this time.
    stream: Return only `stdout` or only `stderr`.
    tail: Return only this many lines from the end of each log.
    worker: Return the log of this worker. The default is the worker that failed, or else worker 0.
    """

    follow: bool | None
    instance: int | None
    since_unix_ms: int | None
    stream: Text | Sequence[Text] | None
    tail: int | None
    worker: int | None


class StreamJobEventsQuery(TypedDict, total=False):
    """The query of `stream_job_events`.

    follow: Stream new events until the job finishes.
    """

    follow: bool | None


class StreamJobLogsQuery(TypedDict, total=False):
    """The query of `stream_job_logs`.

    attempt: The attempt to return the logs of. The default is the latest.
    follow: Wait for the job to start, and stream the logs until the attempt ends.
    rank: Return only the log of the worker with this rank.
    since_unix_ms: Omit the lines from before this time.
    step: Returns the logs of the step with this number instead of the job's own.
    stream: Return only `stdout` or only `stderr`.
    tail: Return only this many lines from the end of each log.
    """

    attempt: int | None
    follow: bool | None
    rank: int | None
    since_unix_ms: int | None
    step: int | None
    stream: Text | Sequence[Text] | None
    tail: int | None


class StreamOccupancyQuery(TypedDict, total=False):
    """The query of `stream_occupancy`.

    follow: Send the occupancy again after each change.
    """

    follow: bool | None


class SubmitJobQuery(TypedDict, total=False):
    """The query of `submit_job`.

    batch: Whether a batch script runs once, as in Slurm, instead of on every node. A script with `#SBATCH` lines,
      several nodes and no `srun` requires this.
    """

    batch: bool | None


class SubmittedView(TypedDict):
    """The result of submitting a job.

    id: The ID of the new job.
    index: The Raft log index at which the change was committed.
    reason: Why the job is waiting, if it is.
    state: The job's state shortly after submission. Null if it is not known.
    """

    id: int
    index: int
    reason: str | None
    state: Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled", None]


class SurplusView(TypedDict):
    """The surplus of one GPU model.

    gpu_model: The GPU model.
    gpus: The number of GPUs in service.
    offers: The available capacity for each requested duration.
    sale: The number of GPUs that are sold, for sale and withheld. Null if no prices are set.
    used: The number of GPUs that jobs have or are about to get.
    """

    gpu_model: str
    gpus: int
    offers: list[OfferView]
    sale: Sale | None
    used: int


class TaskOfView(TypedDict):
    """The position of an array task in its job array.

    array: The job ID of the array.
    index: The array index of the task.
    """

    array: int
    index: int


_TaskViewOptional = TypedDict("_TaskViewOptional", {
    "no_progress_ms": 'int',
    "port": 'int',
    "throttled_gpus": 'list[ThrottledGpuView]',
    "usage": 'UsageView',
}, total=False)


class TaskView(_TaskViewOptional):
    """The processes of one worker in a job's current attempt.

    exit_code: The exit code, or 128 plus the number of the signal that killed the task. Null until the task has exited.
    gpus: The indexes of the task's GPUs on that node.
    no_progress_ms: The time without progress that counts toward the job's progress deadline. Omitted if it is not being
      measured.
    node: The node that the task runs on.
    phase: One of `planned`, `bound`, `running`, `exited` or `lost`.
    port: The worker's own port. Omitted if the job has not asked for one.
    rank: The worker's rank, starting at 0.
    throttled_gpus: The task's GPUs that are currently throttled. Omitted if there are none.
    usage: The measured resource usage. Omitted if it is not available.
    """

    exit_code: int | None
    gpus: list[int]
    node: str
    phase: Literal["planned", "bound", "running", "exited", "lost"]
    rank: int


class TeamChangedView(TypedDict):
    """A team that was created, changed or removed.

    index: The Raft log index of the change.
    name: The team's name.
    warnings: Consequences that the caller may not expect.
    """

    index: int
    name: str
    warnings: list[str]


class TeamMembersRequest(TypedDict, total=False):
    """Changes of a team's members, which are users, or groups as `@NAME`. A lead can name only users.

    add: The members to add.
    remove: The members to remove. Their existing jobs stay charged to the team.
    """

    add: Sequence[Text]
    remove: Sequence[Text]


class TeamRequest(TypedDict, total=False):
    """Settings of a team. Omitted settings keep their values. In JSON, write null for `none`.

    budget: GPU-hours for all users together, such as 5000/month, or `none` [default: none] The period is `month`,
      `quarter` or `total`. By default, it stays as it is, or is `total` for a new budget. Jobs with GPUs then need a
      time limit.
    for_user: Other limits for one user, for example alice:gpus=4,budget=500/month (repeatable). The limits are `gpus`,
      `running`, `submitted`, `job-gpus`, `job-nodes` and `budget`. The value `none` exempts the user, and `default`
      restores the limit for each user. Use USER:default to restore all. USER is a name in any tenant, TENANT/NAME, or
      TENANT/* for each user of a tenant. With a list such as ann,bob, each user has these limits.
    guarantee_gpus: Number of GPUs guaranteed to the team's own queue, which this creates [default: 0] The queue has the
      team's name, accepts only the team's jobs, and becomes their default queue.
    leads: Users who can add and remove users, and cancel or reprioritize the team's jobs, or `none` [default: none]
      They also become members. The list replaces the previous one.
    limit_gpus: Maximum number of GPUs that the team's jobs may use in all queues together, or `none` [default: none]
    max_job_gpus: Maximum number of GPUs of one job, or `none` [default: none]
    max_job_nodes: Maximum number of nodes of one job, or `none` [default: none] Each worker counts as a node, unless
      the job requires all workers to be on one node.
    max_running: Maximum number of running jobs of all users together, or `none` [default: none]
    max_submitted: Maximum number of waiting and running jobs of all users together, or `none` [default: none] Each task
      of an array counts as a job.
    members: Users and groups, for example ann,bob,@nlp, or `none` [default: none] A group is a Unix group or a group of
      the sign-in provider. The list replaces the previous one.
    model: The same limit for one GPU model, for example H100=64 or H100=none (repeatable).
    over_budget: Whether a job over one of these budgets waits, or borrows idle GPUs until it is preempted [default:
      wait]
    parent: Parent team, whose limits also apply, or `none` [default: none]
    queue: Queue of the team's jobs that name none, or `none` [default: its own queue, the parent's, or `default`]
    replace_tenant: Allow the name of a tenant, whose Unix accounts then belong to colleagues. The tenant's tokens keep
      working as before, outside the team, until you remove them.
    rpm: Requests per minute that the members' API keys may send together, or `none` [default: none]
    tpm: Tokens per minute that the members' API keys may use together, or `none` [default: none]
    user_budget: GPU-hours for each user, such as 500/month, or `none` [default: none]
    user_limit_gpus: Maximum number of GPUs per user in this team, or `none` [default: none]
    user_limits: The users with their own limits, each as in `for_user`, but with one exact name. The list replaces the
      previous one.
    user_max_running: Maximum number of running jobs per user, or `none` [default: none]
    user_max_submitted: Maximum number of waiting and running jobs per user, or `none` [default: none]
    weight: Fair-share weight among the teams that have the same parent [default: 1]
    """

    budget: Text | None
    for_user: Sequence[Text] | None
    guarantee_gpus: int | None
    leads: Sequence[Text] | None
    limit_gpus: int | None
    max_job_gpus: int | None
    max_job_nodes: int | None
    max_running: int | None
    max_submitted: int | None
    members: Sequence[Text] | None
    model: Sequence[Text] | None
    over_budget: Text | None
    parent: Text | None
    queue: Text | None
    replace_tenant: bool
    rpm: int | None
    tpm: int | None
    user_budget: Text | None
    user_limit_gpus: int | None
    user_limits: Sequence[Text] | None
    user_max_running: int | None
    user_max_submitted: int | None
    weight: int | None


class TeamView(TypedDict):
    """A team. Its limits and GPU usage include the teams below it.

    guarantee_gpus: The guarantee of the team's own queue.
    is_default: Whether it is that user's default team.
    is_member: Whether the selected user, or else the caller, is a member.
    jobs_queued: The number of its own queued jobs.
    jobs_running: The number of its own running jobs.
    leads: The members who can add and remove users, and cancel or reprioritize the team's jobs.
    limit_gpus: The most GPUs in use.
    limits: The limits on the number, size and GPU-hours of its jobs.
    may_change_members: Whether the caller can add and remove members.
    members: Its users, and its groups as `@NAME`.
    model_limits: The most GPUs in use, by GPU model.
    name: The team's name.
    parent: The team above it.
    queue: The queue of its jobs that name none. If null, the parent's applies, or else `default`.
    requests_per_minute: The requests per minute that the members' API keys may send together.
    spent_gpu_ms: The GPU time used, decayed by the fair share half-life.
    tokens_per_minute: The tokens per minute that they may use together.
    usage: What is left of the limits that all members share. Null if there are none.
    used_gpus: The GPUs in use.
    user_limit_gpus: The most GPUs of one user.
    users: The users who have GPUs now or had them recently.
    weight: Its fair-share weight among the teams with the same parent.
    """

    guarantee_gpus: int
    is_default: bool
    is_member: bool
    jobs_queued: int
    jobs_running: int
    leads: list[str]
    limit_gpus: int | None
    limits: QueueLimitsView
    may_change_members: bool
    members: list[str]
    model_limits: dict[str, int]
    name: str
    parent: str | None
    queue: str | None
    requests_per_minute: int | None
    spent_gpu_ms: int
    tokens_per_minute: int | None
    usage: LimitUsageView | None
    used_gpus: int
    user_limit_gpus: int | None
    users: list[QueueUserView]
    weight: int


_TenantUsageViewRequired = TypedDict("_TenantUsageViewRequired", {
    "class": 'str',
    "gpu_model": 'str',
    "gpu_ms": 'int',
    "tenant": 'str',
}, total=True)


class TenantUsageView(_TenantUsageViewRequired):
    """One tenant's usage of one GPU model.

    class: The workload class: `gang` (jobs) or `filler`.
    gpu_model: The GPU model.
    gpu_ms: The GPU time used.
    tenant: The tenant's name.
    """


class ThrottledGpuView(TypedDict):
    """A GPU whose clocks are reduced to protect the hardware.

    gpu: The GPU's index on its node.
    reasons: One or more of `thermal`, `power_brake` and `hardware_slowdown`.
    """

    gpu: int
    reasons: list[str]


class Throughput(TypedDict):
    """Throughput of a hosted model that is served before other requests, for an hourly fee.

    hour_micros: The fee per hour, in millionths of a dollar.
    instances: How many of the filler's minimum instances the reservation needs.
    model: The name of the model.
    tokens_per_minute: The number of input and output tokens per minute.
    """

    hour_micros: int
    instances: int
    model: str
    tokens_per_minute: int


class ThroughputCharge(TypedDict):
    """The time for which throughput was reserved at one price.

    duration_ms: The billed time.
    hour_micros: The fee per hour, in millionths of a dollar.
    model: The name of the model.
    tokens_per_minute: The number of tokens per minute.
    """

    duration_ms: int
    hour_micros: int
    model: str
    tokens_per_minute: int


_ThroughputRequestOptional = TypedDict("_ThroughputRequestOptional", {
    "filler": 'Text | None',
    "instances": 'int | None',
}, total=False)


class ThroughputRequest(_ThroughputRequestOptional):
    """Reserved throughput. It replaces the buyer's previous reservation of the model.

    filler: The filler that keeps those instances. The default is the only filler of the model.
    hour_micros: The fee per hour, in millionths of a dollar.
    instances: How many of the filler's minimum instances the reservation needs. The default is 1.
    tenant: The name of the buyer.
    tokens_per_minute: The number of input and output tokens per minute. 0 ends the reservation.
    """

    hour_micros: int
    tenant: Text
    tokens_per_minute: int


class TimingChangedView(TypedDict):
    """The result of changing the timing settings.

    defaults: The defaults for jobs and fillers.
    drift_ppm: The maximum clock drift between two machines, in parts per million.
    heartbeat_ms: The interval between heartbeats.
    index: The Raft log index at which the change was committed.
    kill_ms: The time allowed for processes to exit after SIGKILL.
    node_lease_ms: The heartbeat timeout: how long an agent may run tasks without confirmation from a leader.
    sites: The settings for sites.
    witnesses: Whether nodes are assigned witnesses, which keep tasks running during a control plane outage.
    """

    defaults: ClusterDefaults | None
    drift_ppm: int
    heartbeat_ms: int
    index: int
    kill_ms: int
    node_lease_ms: int
    sites: SiteSettings | None
    witnesses: bool


class TimingRequest(TypedDict, total=False):
    """Settings of failure detection, and the cluster's defaults. Omitted settings keep their values.

    default_failure_notice: Grace period after a crash, a hang or the loss of a node, for new jobs that set no grace
      period [new clusters: 10s]
    default_keep_warm: Whether autoscaled models keep the instances that they no longer need, until other work wants
      their GPUs [new clusters: on] The default does not apply on guest nodes, or to a filler that scales to zero or
      sets `idle` or `keep_warm`.
    default_tolerance: Tolerance of a job on several nodes that sets none; a queue's --max-tolerance caps it [new
      clusters: 45s] Such a job survives a network fault for this much longer, and takes this much longer to restart
      after a node dies.
    drift_ppm: Maximum clock drift between two machines, in parts per million [new clusters: 1000]
    heartbeat: Interval between agent heartbeats; at most a third of --node-lease [new clusters: 1s]
    kill: Maximum time that a process takes to exit after SIGKILL; at least 500ms [new clusters: 2s]
    local_restarts: Whether jobs restart only in the site where they ran, unless they set `any_site` [new clusters: on]
    local_witnesses: Whether witnesses are in their node's site [new clusters: on] If on, a site that is cut off keeps
      running its jobs, and a dead site does not fail over by itself.
    node_lease: Heartbeat timeout: how long tasks may run on a node that is cut off from the leader [new clusters: 10s]
    witnesses: Whether nodes vouch for each other, so that tasks keep running during a control plane outage [new
      clusters: on]
    """

    default_failure_notice: Text | None
    default_keep_warm: bool | None
    default_tolerance: Text | None
    drift_ppm: int | None
    heartbeat: Text | None
    kill: Text | None
    local_restarts: bool | None
    local_witnesses: bool | None
    node_lease: Text | None
    witnesses: bool | None


class TimingView(TypedDict):
    """The settings for detecting node failures.

    defaults: The defaults for jobs and fillers.
    drift_ppm: The maximum clock drift between two machines, in parts per million.
    heartbeat_ms: The interval between heartbeats.
    kill_ms: The time allowed for processes to exit after SIGKILL.
    node_lease_ms: The heartbeat timeout: how long an agent may run tasks without confirmation from a leader.
    settling: Whether some agents may still use earlier settings. The earlier fencing delay then also applies.
    since_index: The log index at which the settings took effect, or 0 if they come from the leader's configuration.
    sites: The settings for sites.
    witnesses: Whether nodes are assigned witnesses, which keep tasks running during a control plane outage.
    """

    defaults: ClusterDefaults | None
    drift_ppm: int
    heartbeat_ms: int
    kill_ms: int
    node_lease_ms: int
    settling: bool
    since_index: int
    sites: SiteSettings | None
    witnesses: bool


class Token(TypedDict):
    """An access token, without its secret.

    daily_cap_micros: For the role `payments`: the most that the token may record in a UTC day, in millionths of a
      dollar.
    expires_unix_ms: When the token expires.
    name: The name of the token.
    role: The role that the token grants: `viewer`, `submitter`, `operator`, `billing`, `auditor`, `buyer` or
      `payments`.
    tenant: The tenant that the token is restricted to. Empty if the token is not restricted.
    user: The person who owns the token. Empty for the token of a service.
    """

    daily_cap_micros: int | None
    expires_unix_ms: int
    name: str
    role: str
    tenant: str
    user: str


class TokenChangedView(TypedDict):
    """The result of changing a token.

    index: The Raft log index at which the change was committed.
    token: The token's name.
    """

    index: int
    token: str


class TokenCharge(TypedDict):
    """The tokens of one type that one API key used at one price.

    count: The number of tokens.
    key: The ID of the API key. The row's `name` is the name of the key.
    list_million_micros: The price per million tokens before the tier's discount, in millionths of a dollar.
    million_micros: The price per million tokens after the tier's discount, in millionths of a dollar.
    model: The name of the model.
    tier: `default`, `flex` or `batch`.
    token_type: `input`, `cached` or `output`.
    """

    count: int
    key: int
    list_million_micros: int
    million_micros: int
    model: str
    tier: str
    token_type: str


class TokenCounts(TypedDict):
    """Numbers of requests and tokens.

    cached_tokens: The input tokens that were served from a prompt cache.
    input_tokens: The input tokens that were not served from a prompt cache.
    output_tokens: The output tokens that clients received.
    requests: The number of requests.
    """

    cached_tokens: int
    input_tokens: int
    output_tokens: int
    requests: int


class TokenCreatedView(TypedDict):
    """A newly created token.

    expires_unix_ms: When the token expires.
    index: The Raft log index at which the change was committed.
    token: The secret value. It cannot be retrieved later.
    """

    expires_unix_ms: int
    index: int
    token: str


class TokenLimits(TypedDict):
    """Limits for all API keys of a buyer together.

    batches_are_off: Whether the buyer cannot upload files or run batches.
    concurrency: The number of requests in progress. Not set if there is no limit.
    requests_per_minute: The number of requests per minute. Not set if there is no limit.
    storage_mib: The total size of the buyer's batch files. Not set for the default, which is 100 GiB.
    tokens_per_minute: The number of input and output tokens per minute. Not set if there is no limit.
    weight: The buyer's share of an overloaded model, relative to other buyers.
    """

    batches_are_off: bool
    concurrency: int | None
    requests_per_minute: int | None
    storage_mib: int | None
    tokens_per_minute: int | None
    weight: int


class TokenPrice(TypedDict):
    """The price of a hosted model. Prices are per million tokens, in millionths of a dollar, and can be 0.

    cached_micros: The price of input tokens that are served from a prompt cache.
    flex_discount_basis_points: The discount of the `flex` service tier and of batches. 100 basis points are 1%.
    from_unix_ms: When the price takes effect. In a request, 0 means now.
    input_micros: The price of input tokens.
    is_withdrawn: Whether the model is no longer for sale from that time.
    model: The name of the model.
    output_micros: The price of output tokens.
    state: In a list, `current`, `coming` or `past`.
    """

    cached_micros: int
    flex_discount_basis_points: int
    from_unix_ms: int
    input_micros: int
    is_withdrawn: bool
    model: str
    output_micros: int
    state: Literal["current", "coming", "past", ""]


_TokenPriceRequestOptional = TypedDict("_TokenPriceRequestOptional", {
    "cached_micros": 'int | None',
    "flex_discount_basis_points": 'int | None',
    "from": 'Text | None',
}, total=False)


class TokenPriceRequest(_TokenPriceRequestOptional):
    """The prices of a model. In JSON, amounts are in millionths of a dollar, and 100 basis points are 1%.

    cached_micros: Price of a million input tokens that are served from a prompt cache [default: the input price]
    flex_discount_basis_points: Discount for batches and the `flex` service tier [default: 5000, or 50%]
    from: Apply the change from this point on, such as 2027-01-01 00:00 (UTC) or +7d [default: now].
    input_micros: Price of a million input tokens.
    output_micros: Price of a million output tokens.
    """

    input_micros: int
    output_micros: int


_TokenRequestOptional = TypedDict("_TokenRequestOptional", {
    "daily_cap_micros": 'int | None',
    "tenant": 'Text | None',
    "user": 'Text | None',
    "valid_for": 'Text | None',
}, total=False)


class TokenRequest(_TokenRequestOptional):
    """A new access token.

    daily_cap_micros: Most that a token with the role payments may record in a UTC day (in JSON, millionths of a
      dollar).
    name: Name of the token.
    role: Role to grant: viewer, submitter, operator, billing, auditor, buyer or payments.
    tenant: Restrict the token to this tenant's jobs.
    user: User to issue the token to [default: none] A user owns the same jobs across all of their tokens and logins. A
      token without a user is intended for programs, and owns the jobs that it submits.
    valid_for: Validity period, at most one year [default: 30d]
    """

    name: Text
    role: Text


class TokenRotatedView(TypedDict):
    """The new token of a member of a buyer.

    member: The name of the member.
    tenant: The buyer.
    token: The secret value. It is valid for 90 days, and cannot be retrieved later.
    """

    member: str
    tenant: str
    token: str


class TopologyInput(TypedDict, total=False):
    """Topology constraints for the workers. The levels are site, pod, block, nvlink and node.

    groups: Equal groups of consecutive ranks, from outermost to innermost. Each group is placed in one domain of its
      level. A single entry is equivalent to a Slurm segment.
    locality_wait: How long a queued job waits for its preferred placement before it accepts another, like Slurm's
      `--switches=COUNT@TIME`. Default: it does not wait.
    packing: How groups, or workers, are distributed across domains.
    preferred: Place all workers in one domain of this level if possible. Default: the smallest domain that fits.
    required: Place all workers in one domain of this level, and wait until that is possible. Default: no constraint.
    spread: Limits on the number of workers per domain, which reduce the impact of a single failure.
    """

    groups: Sequence[GroupInput]
    locality_wait: Text | None
    packing: Literal["packed", "balanced"]
    preferred: Literal["site", "pod", "block", "nvlink", "node"] | None
    required: Literal["site", "pod", "block", "nvlink", "node"] | None
    spread: Sequence[SpreadInput]


_UsageViewOptional = TypedDict("_UsageViewOptional", {
    "idle_gpus": 'list[int]',
}, total=False)


class UsageView(_UsageViewOptional):
    """The measured resource usage of a task or of a whole job.

    cpu_ms: The CPU time used.
    gpu_load_percent: The GPU utilization, averaged over time and GPUs. Null if it was not measured.
    idle_gpus: The indexes of the GPUs that have been idle for an hour. Omitted if there are none.
    peak_gpu_memory_mib: The peak memory usage of a single GPU. Null if it was not measured.
    peak_memory_mib: The peak memory usage of a single worker.
    wasted_gpu_ms: The GPU time that was allocated but idle. Null if it was not measured.
    """

    cpu_ms: int
    gpu_load_percent: int | None
    peak_gpu_memory_mib: int | None
    peak_memory_mib: int
    wasted_gpu_ms: int | None


class UseTeamRequest(TypedDict, total=False):
    """The member whose default team changes.

    user: The user. The default is the caller, and only an operator can name another.
    """

    user: Text | None


class User(TypedDict):
    """A user name that is bound to an identity at the login provider.

    issuer: The OpenID Connect issuer.
    name: The user name.
    subject: The user's `sub` claim at the issuer.
    tenant: The user's tenant. Empty if the user has none.
    unix_user: The name that replaces `{user}` in an agent's `--task-user`.
    """

    issuer: str
    name: str
    subject: str
    tenant: str
    unix_user: str


class UserChangedView(TypedDict):
    """The result of changing a user.

    index: The Raft log index at which the change was committed.
    user: The user's name.
    """

    index: int
    user: str


class VictimView(TypedDict):
    """An allocation that would be evicted.

    all_gpus: The number of GPUs of all workers.
    all_nodes: The node of each worker.
    gpu_milli: The allocated fraction of a shared GPU, in thousandths. Null for whole GPUs.
    gpus: The GPU indexes of the first worker.
    node: The node of the first worker.
    notice_ms: The allocation's grace period.
    owner: The job or filler instance that has the allocation.
    """

    all_gpus: int
    all_nodes: list[str]
    gpu_milli: int | None
    gpus: list[int]
    node: str
    notice_ms: int
    owner: OwnerView


class Waste(TypedDict):
    """The GPU time that the jobs of a team or a user left idle.

    job_gpu_ms: All time of the jobs.
    name: The team or the user.
    wasted_gpu_ms: The allocated but idle time.
    """

    job_gpu_ms: int
    name: str
    wasted_gpu_ms: int


class WhatIfFillerView(TypedDict):
    """The simulated effect on one filler.

    evicted: The number of instances that would be evicted.
    instances_after: The number of instances after the changes.
    instances_before: The number of instances before the changes.
    name: The filler's name.
    """

    evicted: int
    instances_after: int
    instances_before: int
    name: str


class WhatIfJobView(TypedDict):
    """The simulated effect on one job.

    after_ms: The maximum delay before the job would start or move. Null if it would have no allocation.
    becomes: One of `starts`, `moves`, `requeues`, `waits` or `ends`.
    gpus: The number of GPUs of the job.
    id: The job ID.
    label: The ID as users write it, such as `12` or `12_3`, or `new` if the job does not exist yet.
    name: The job's name.
    new: Whether one of the changes submits the job.
    nodes: The nodes that the job would run on.
    reason: Why the job would be affected.
    span: The smallest topology domain that would contain the job, for example `block b1`.
    why: The machine-readable reason for the job's final state.
    """

    after_ms: int | None
    becomes: str
    gpus: int
    id: int
    label: str
    name: str
    new: bool
    nodes: list[str]
    reason: str | None
    span: str | None
    why: ReasonView | None


class WhatIfRequest(TypedDict, total=False):
    """The changes to simulate, in the order of these fields.

    cancel: The jobs to cancel.
    drain: The nodes, host lists, racks or domains to drain.
    submit: The jobs to submit.
    undrain: Those to return to service.
    """

    cancel: Sequence[Text]
    drain: Sequence[Text]
    submit: Sequence[JobInput]
    undrain: Sequence[Text]


_WhatIfViewOptional = TypedDict("_WhatIfViewOptional", {
    "leases": 'list[LeaseChange]',
}, total=False)


class WhatIfView(_WhatIfViewOptional):
    """The simulated effects of a list of changes. The cluster itself is not changed.

    drained: The nodes that would be drained.
    fillers: The fillers that would be affected.
    idle_after_gpus: The number of idle GPUs after the changes.
    idle_before_gpus: The number of idle GPUs before the changes.
    index: The Raft log index of the state that was read.
    jobs: The jobs that would be affected.
    leases: The leases that would lose GPUs. Omitted if there are none.
    open: Whether the result is incomplete because the simulation reached its limit of scheduling decisions.
    """

    drained: list[str]
    fillers: list[WhatIfFillerView]
    idle_after_gpus: int
    idle_before_gpus: int
    index: int
    jobs: list[WhatIfJobView]
    open: bool


_WhoAmIResponseRequired = TypedDict("_WhoAmIResponseRequired", {
    "expires_unix_ms": 'int',
    "from": 'str',
    "is_suspended": 'bool',
    "member": 'str',
    "name": 'str',
    "rights": 'list[str]',
    "teams": 'list[str]',
    "tenant": 'str',
    "user": 'str',
}, total=True)


class WhoAmIResponse(_WhoAmIResponseRequired):
    """The caller's identity and permissions.

    expires_unix_ms: When the caller's token expires. It is 0 without a token.
    from: The caller's IP address.
    is_suspended: Whether the caller has no permissions because its buyer's account is suspended or closed.
    member: The name under which a team lists the caller. Empty for a tenant.
    name: The caller's identity, as `ROLE/NAME`.
    rights: The caller's permissions.
    teams: The teams that the caller's jobs can be charged to, the default one first.
    tenant: The tenant that the caller is restricted to. Empty if the caller is not restricted.
    user: The user who owns the caller's jobs.
    """


class WhyLevelView(TypedDict):
    """The result of searching for a placement at one topology level.

    bound_by: The constraint that rules out most of the domains.
    domains_considered: The number of domains that were examined.
    domains_large_enough: The number of domains that could contain the job if they were empty.
    level: The topology level.
    nearest: The domain that lacks the fewest GPUs.
    nearest_lacks_gpus: The number of GPUs that `nearest` lacks.
    """

    bound_by: str | None
    domains_considered: int
    domains_large_enough: int
    level: str
    nearest: str | None
    nearest_lacks_gpus: int


_WhyViewOptional = TypedDict("_WhyViewOptional", {
    "awaited_nodes": 'list[str]',
    "restore_wait_ms": 'int',
    "tolerance_ms": 'int',
    "tolerated_nodes": 'list[str]',
}, total=False)


class WhyView(_WhyViewOptional):
    """An explanation of a job's state, and in particular of why it is waiting.

    awaited_nodes: Unreachable nodes on which an attempt of the job may still be running. Omitted if there are none.
    binding_code: The stable code of `binding_constraint`.
    binding_constraint: The constraint that prevents the job from starting.
    cheapest_change: The smallest change that would let the job start.
    decided_index: The Raft log index of the scheduling decision, or 0 if there is none.
    id: The job ID.
    levels: The result of the search at each topology level.
    queue_length: The number of queued jobs.
    queue_position: The job's position in the queue, where 1 is next. Null if the job is not queued.
    restore_wait_ms: If the job waits after a restore, the time until that wait ends, provided that `awaited_nodes` have
      reported. Omitted otherwise.
    start_estimate_unix_ms: The expected start time. Null if it is not known.
    state: The job's state.
    summary: The explanation in one sentence.
    tolerance_ms: The tolerance of the current attempt, after the cluster's default and the queue's limit. Omitted if
      there is none.
    tolerated_nodes: Unreachable nodes on which the job's tasks may still be running because of its tolerance. Omitted
      if there are none.
    why: The machine-readable form of `summary`.
    """

    binding_code: str | None
    binding_constraint: str | None
    cheapest_change: str | None
    decided_index: int
    id: int
    levels: list[WhyLevelView]
    queue_length: int
    queue_position: int | None
    start_estimate_unix_ms: int | None
    state: Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]
    summary: str
    why: ReasonView | None


class WorkerGpus(TypedDict):
    """The GPU samples of one worker.

    earlier_attempts: Those of the ten preceding attempts that have samples of this rank in the period, oldest first.
    load_percent: The mean utilization in the last five minutes or, if the worker has ended, during its whole run.
    median_percent: The median of `load_percent` among all workers of the job or, in a job with roles, of the replica.
    node: The name of its node.
    outlier: `idle`, `throttled`, or `slow` if its utilization is at least 10 points below the median. Otherwise, it is
      empty.
    rank: The worker's rank in the job.
    samples: Up to 120 samples of the latest attempt, oldest first. Empty if the agent has none, or did not respond.
    simulated: Whether the GPUs, and therefore the samples, are simulated.
    """

    earlier_attempts: list[AttemptGpus]
    load_percent: int | None
    median_percent: int | None
    node: str
    outlier: str
    rank: int
    samples: list[GpuSample]
    simulated: bool


if TYPE_CHECKING:
    class Job(dict[str, Any]):
        @overload  # type: ignore[override]
        def __getitem__(self, key: Literal["account"]) -> str: ...
        @overload
        def __getitem__(self, key: Literal["array"]) -> ArrayView: ...
        @overload
        def __getitem__(self, key: Literal["attempt"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["attempt_limit_ms"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["bound_unix_ms"]) -> int | None: ...
        @overload
        def __getitem__(self, key: Literal["cache_warnings"]) -> list[str]: ...
        @overload
        def __getitem__(self, key: Literal["checkpoint_unix_ms"]) -> int | None: ...
        @overload
        def __getitem__(self, key: Literal["ended_unix_ms"]) -> int | None: ...
        @overload
        def __getitem__(self, key: Literal["events"]) -> list[JobEventView]: ...
        @overload
        def __getitem__(self, key: Literal["exit_code"]) -> int | None: ...
        @overload
        def __getitem__(self, key: Literal["failures"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["goodput"]) -> JobGoodputView: ...
        @overload
        def __getitem__(self, key: Literal["gpu_ms"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["gpus"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["held_unix_ms"]) -> int | None: ...
        @overload
        def __getitem__(self, key: Literal["id"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["nodes"]) -> list[str]: ...
        @overload
        def __getitem__(self, key: Literal["person"]) -> str | None: ...
        @overload
        def __getitem__(self, key: Literal["queued_unix_ms"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["reason"]) -> str | None: ...
        @overload
        def __getitem__(self, key: Literal["replica_of"]) -> ReplicaOf: ...
        @overload
        def __getitem__(self, key: Literal["replicas"]) -> list[Replica]: ...
        @overload
        def __getitem__(self, key: Literal["running_unix_ms"]) -> int | None: ...
        @overload
        def __getitem__(self, key: Literal["spare_nodes"]) -> list[str]: ...
        @overload
        def __getitem__(self, key: Literal["spec"]) -> JobSpecView: ...
        @overload
        def __getitem__(self, key: Literal["state"]) -> Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"]: ...
        @overload
        def __getitem__(self, key: Literal["steps"]) -> list[StepView]: ...
        @overload
        def __getitem__(self, key: Literal["submitted_unix_ms"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["task_of"]) -> TaskOfView: ...
        @overload
        def __getitem__(self, key: Literal["tasks"]) -> list[TaskView]: ...
        @overload
        def __getitem__(self, key: Literal["tenant_job"]) -> str: ...
        @overload
        def __getitem__(self, key: Literal["tolerance_ms"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["usage"]) -> UsageView: ...
        @overload
        def __getitem__(self, key: Literal["user"]) -> str | None: ...
        @overload
        def __getitem__(self, key: Literal["why"]) -> ReasonView | None: ...
        def __getitem__(self, key: str) -> Any: ...
else:
    Job = JobView


if TYPE_CHECKING:
    class Submitted(dict[str, Any]):
        @overload  # type: ignore[override]
        def __getitem__(self, key: Literal["id"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["index"]) -> int: ...
        @overload
        def __getitem__(self, key: Literal["reason"]) -> str | None: ...
        @overload
        def __getitem__(self, key: Literal["state"]) -> Literal["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled", None]: ...
        def __getitem__(self, key: str) -> Any: ...
else:
    Submitted = SubmittedView


ArrayTask = TaskOfView
Identity = WhoAmIResponse
Quotes = GetQuoteResponse
Filler = FillerView
Instance = InstanceView
LogGap = LogGapView
LogLine = LogLineView
Plan = PlanView
Reason = ReasonView
Task = TaskView
