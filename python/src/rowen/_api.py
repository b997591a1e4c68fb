"""One method for each operation of the REST API. `dev/python/generate_api.py` writes this file."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Optional, Union

from ._http import Response, path
from ._specs import Spec, body_of
from ._transport import Transport

Id = Union[int, str]
Key = Optional[str]


class Api:
    """Each method takes the path's parameter, then the body, and query parameters as keywords. See /openapi.json."""

    def __init__(self, transport: Transport) -> None:
        self._http = transport

    def export_audit_log(self, **query: object) -> bytes:
        """Export the audit log as JSON lines. Query: after."""
        return self._http.file(path("audit"), query)

    def list_batch_files(self, **query: object) -> list[Any]:
        """List the files in the batch store. Query: tenant, cursor, limit."""
        return self._http.pages(path("batch-files"), "files", query)

    def delete_batch_file(self, file: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Delete a batch file."""
        return self._http.write("DELETE", path("batch-files", file), body_of(body), idempotency_key, {})

    def list_batches(self, **query: object) -> list[Any]:
        """List batches, newest first. Query: all, tenant, cursor, limit."""
        return self._http.pages(path("batches"), "batches", query)

    def cancel_batch(self, batch: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Cancel a batch."""
        return self._http.write("POST", path("batches", batch, "cancel"), body_of(body), idempotency_key, {})

    def list_buyers(self) -> Any:
        """List buyers with their balances."""
        return self._http.get(path("buyers"), {})

    def set_buyer(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create a buyer, or change its settings."""
        return self._http.write("PATCH", path("buyers", name), body_of(body), idempotency_key, {})

    def record_correction(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Correct this month's invoice."""
        return self._http.write("POST", path("buyers", name, "corrections"), body_of(body), idempotency_key, {})

    def invite_buyer(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create a link that gives a buyer access."""
        return self._http.write("POST", path("buyers", name, "invitations"), body_of(body), idempotency_key, {})

    def record_payment(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Record a payment."""
        return self._http.write("POST", path("buyers", name, "payments"), body_of(body), idempotency_key, {})

    def set_privacy(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Choose what gateways may store for a buyer."""
        return self._http.write("PUT", path("buyers", name, "privacy"), body_of(body), idempotency_key, {})

    def list_reservations(self, **query: object) -> list[Any]:
        """List reservations. Query: cursor, limit."""
        return self._http.pages(path("calendar"), "reservations", query)

    def reserve_nodes(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Reserve nodes for a queue or for maintenance."""
        return self._http.write("POST", path("calendar"), body_of(body), idempotency_key, {})

    def cancel_reservation(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Cancel a reservation."""
        return self._http.write("DELETE", path("calendar", name), body_of(body), idempotency_key, {})

    def get_checks(self) -> Any:
        """Show the health checks and the unhealthy nodes."""
        return self._http.get(path("checks"), {})

    def get_health_policy(self) -> Any:
        """Export the health policy as a file."""
        return self._http.get(path("checks", "policy"), {})

    def set_health_policy(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Replace the health policy."""
        return self._http.write("PUT", path("checks", "policy"), body_of(body), idempotency_key, {})

    def reset_breaker(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Reset the circuit breaker."""
        return self._http.write("POST", path("checks", "reset"), body_of(body), idempotency_key, {})

    def get_cluster(self) -> Any:
        """Show the replicas."""
        return self._http.get(path("cluster"), {})

    def download_backup(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Download a backup."""
        return self._http.write("POST", path("cluster", "backup"), body_of(body), idempotency_key, {}, Response.content)

    def set_clock(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Advance the cluster's clock."""
        return self._http.write("POST", path("cluster", "clock"), body_of(body), idempotency_key, {})

    def stream_diagnostics(self) -> Iterator[Any]:
        """Stream each replica's recent log and metrics."""
        return self._http.stream(path("cluster", "diagnostics"), {})

    def transfer_leadership(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Transfer leadership to another replica."""
        return self._http.write("POST", path("cluster", "leader"), body_of(body), idempotency_key, {})

    def remove_replica(self, replica: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Remove a replica permanently."""
        return self._http.write("DELETE", path("cluster", "replicas", replica), body_of(body), idempotency_key, {})

    def set_timing(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Change the settings of failure detection."""
        return self._http.write("PATCH", path("cluster", "timing"), body_of(body), idempotency_key, {})

    def create_console_link(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create a link that signs a browser in."""
        return self._http.write("POST", path("console-links"), body_of(body), idempotency_key, {})

    def dry_run(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Show what a request would stop or discard, without making it."""
        return self._http.write("POST", path("dry-run"), body_of(body), idempotency_key, {})

    def get_earnings(self, month: Id) -> Any:
        """Show a month's sales, and their cost to jobs."""
        return self._http.get(path("earnings", month), {})

    def get_fabric(self) -> Any:
        """Export the fabric as a file."""
        return self._http.get(path("fabric"), {})

    def set_fabric(self, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Replace the fabric. Query: remove_nodes."""
        return self._http.write("PUT", path("fabric"), body_of(body), idempotency_key, query)

    def diff_fabric(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Compare the fabric with a file."""
        return self._http.write("POST", path("fabric", "diff"), body_of(body), idempotency_key, {})

    def list_faults(self) -> Any:
        """List faulty GPUs and links."""
        return self._http.get(path("fabric", "health"), {})

    def report_faults(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Mark GPUs or links as faulty or working."""
        return self._http.write("POST", path("fabric", "health"), body_of(body), idempotency_key, {})

    def stream_occupancy(self, **query: object) -> Iterator[Any]:
        """Stream the owner of each GPU. Query: follow."""
        return self._http.stream(path("fabric", "occupancy"), query)

    def list_fillers(self, **query: object) -> list[Any]:
        """List fillers. Query: cursor, limit."""
        return self._http.pages(path("fillers"), "fillers", query)

    def deploy_filler(self, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Deploy a filler file, or update the filler of that name. Query: canary."""
        return self._http.write("POST", path("fillers"), body_of(body), idempotency_key, query)

    def remove_filler(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Stop a filler's instances and remove it."""
        return self._http.write("DELETE", path("fillers", name), body_of(body), idempotency_key, {})

    def get_filler(self, name: Id) -> Any:
        """Show a filler and its instances."""
        return self._http.get(path("fillers", name), {})

    def drain_filler(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Stop a filler's instances."""
        return self._http.write("POST", path("fillers", name, "drain"), body_of(body), idempotency_key, {})

    def get_filler_events(self, name: Id, **query: object) -> Any:
        """Show a filler's event history. Query: instance, limit, since."""
        return self._http.get(path("fillers", name, "events"), query)

    def stream_filler_logs(self, name: Id, **query: object) -> Iterator[Any]:
        """Stream the logs of a filler's instances. Query: follow, instance, stream, tail, worker."""
        return self._http.stream(path("fillers", name, "logs"), query)

    def promote_filler(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Roll out a filler's canary."""
        return self._http.write("POST", path("fillers", name, "promote"), body_of(body), idempotency_key, {})

    def restart_filler(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Replace a filler's instances with a rolling update."""
        return self._http.write("POST", path("fillers", name, "restart"), body_of(body), idempotency_key, {})

    def roll_back_filler(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Return to a filler's previous revision."""
        return self._http.write("POST", path("fillers", name, "rollback"), body_of(body), idempotency_key, {})

    def scale_filler(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Change a filler's number of instances."""
        return self._http.write("POST", path("fillers", name, "scale"), body_of(body), idempotency_key, {})

    def get_guests(self) -> Any:
        """Show the guest nodes and their results."""
        return self._http.get(path("guests"), {})

    def list_finished_jobs(self, **query: object) -> list[Any]:
        """List finished jobs, newest first. Query: me, name, queue, since, state, tasks, tenant, user, cursor,
        limit."""
        return self._http.pages(path("history"), "", query)

    def list_idle_jobs(self, **query: object) -> Any:
        """List the jobs that hold GPUs without using them. Query: min_idle."""
        return self._http.get(path("idle-jobs"), query)

    def get_inventory(self, **query: object) -> Any:
        """Show the GPUs that can be sold. Query: durations, notice."""
        return self._http.get(path("inventory"), query)

    def get_invoice(self, month: Id, **query: object) -> Any:
        """Show a month's invoice. Query: tenant."""
        return self._http.get(path("invoices", month), query)

    def download_invoice(self, month: Id, **query: object) -> bytes:
        """Download an invoice as HTML or FOCUS. Query: format, tenant."""
        return self._http.file(path("invoices", month, "file"), query)

    def change_jobs(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Apply one change to many jobs."""
        return self._http.write("POST", path("job-changes"), body_of(body), idempotency_key, {})

    def list_jobs(self, **query: object) -> list[Any]:
        """List jobs, oldest first. Query: all, me, name, queue, state, tasks, tenant, user, cursor, limit."""
        return self._http.pages(path("jobs"), "jobs", query)

    def submit_job(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Submit a job file or a batch script."""
        return self._http.write("POST", path("jobs"), body_of(body), idempotency_key, {})

    def get_job(self, job: Id) -> Any:
        """Show a job."""
        return self._http.get(path("jobs", job), {})

    def change_job(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Change a job's settings."""
        return self._http.write("PATCH", path("jobs", job), body_of(body), idempotency_key, {})

    def cancel_job(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Cancel a job."""
        return self._http.write("POST", path("jobs", job, "cancel"), body_of(body), idempotency_key, {})

    def stream_job_events(self, job: Id, **query: object) -> Iterator[Any]:
        """Stream a job's event history. Query: follow."""
        return self._http.stream(path("jobs", job, "events"), query)

    def get_job_gpus(self, job: Id, **query: object) -> Any:
        """Show a job's GPU utilization, memory and power. Query: rank, span."""
        return self._http.get(path("jobs", job, "gpus"), query)

    def hold_job(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Prevent a waiting job from starting."""
        return self._http.write("POST", path("jobs", job, "hold"), body_of(body), idempotency_key, {})

    def stream_job_logs(self, job: Id, **query: object) -> Iterator[Any]:
        """Stream a job's logs. Query: attempt, follow, rank, step, stream, tail."""
        return self._http.stream(path("jobs", job, "logs"), query)

    def release_job(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Allow a held job to start."""
        return self._http.write("POST", path("jobs", job, "release"), body_of(body), idempotency_key, {})

    def requeue_job(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Stop a job and queue it again, or rerun a finished job."""
        return self._http.write("POST", path("jobs", job, "requeue"), body_of(body), idempotency_key, {})

    def signal_job(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Send a signal to a running job."""
        return self._http.write("POST", path("jobs", job, "signal"), body_of(body), idempotency_key, {})

    def signal_step(self, job: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Send a signal to a step."""
        return self._http.write("POST", path("jobs", job, "signal-step"), body_of(body), idempotency_key, {})

    def watch_job(self, job: Id) -> Iterator[Any]:
        """Stream a job whenever its state changes, until it finishes."""
        return self._http.stream(path("jobs", job, "watch"), {})

    def explain_job(self, job: Id) -> Any:
        """Explain why a job is waiting."""
        return self._http.get(path("jobs", job, "why"), {})

    def list_join_tokens(self) -> Any:
        """List join tokens."""
        return self._http.get(path("join-tokens"), {})

    def create_join_token(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create a join token, and return it."""
        return self._http.write("POST", path("join-tokens"), body_of(body), idempotency_key, {})

    def revoke_join_token(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Revoke a join token."""
        return self._http.write("DELETE", path("join-tokens", name), body_of(body), idempotency_key, {})

    def list_keys(self, **query: object) -> list[Any]:
        """List API keys, oldest first. Query: all, tenant, cursor, limit."""
        return self._http.pages(path("keys"), "keys", query)

    def create_key(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create an API key, and return its secret."""
        return self._http.write("POST", path("keys"), body_of(body), idempotency_key, {})

    def get_key(self, key: Id, **query: object) -> Any:
        """Show an API key and its use. Query: tenant."""
        return self._http.get(path("keys", key), query)

    def set_key(self, key: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Change an API key's settings. Query: tenant."""
        return self._http.write("PATCH", path("keys", key), body_of(body), idempotency_key, query)

    def confirm_key(self, key: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Reactivate a key that a restore suspended. Query: tenant."""
        return self._http.write("POST", path("keys", key, "confirm"), body_of(body), idempotency_key, query)

    def revoke_key(self, key: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Revoke an API key. Query: tenant."""
        return self._http.write("POST", path("keys", key, "revoke"), body_of(body), idempotency_key, query)

    def get_key_usage(self, key: Id, **query: object) -> Any:
        """Show an API key's use on each day. Query: tenant."""
        return self._http.get(path("keys", key, "usage"), query)

    def list_leases(self, **query: object) -> list[Any]:
        """List leases, oldest first. Query: all, tenant, cursor, limit."""
        return self._http.pages(path("leases"), "leases", query)

    def buy_lease(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Buy a lease from a quote."""
        return self._http.write("POST", path("leases"), body_of(body), idempotency_key, {})

    def preview_lease(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Show the lease that a purchase would create."""
        return self._http.write("POST", path("leases", "preview"), body_of(body), idempotency_key, {})

    def get_lease(self, lease: Id) -> Any:
        """Show a lease."""
        return self._http.get(path("leases", lease), {})

    def end_lease(self, lease: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """End a lease and return its nodes."""
        return self._http.write("POST", path("leases", lease, "end"), body_of(body), idempotency_key, {})

    def extend_lease(self, lease: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Extend a lease."""
        return self._http.write("POST", path("leases", lease, "extend"), body_of(body), idempotency_key, {})

    def change_lease_keys(self, lease: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Add or revoke a lease's SSH keys."""
        return self._http.write("POST", path("leases", lease, "keys"), body_of(body), idempotency_key, {})

    def log_out(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Revoke the token of this request."""
        return self._http.write("POST", path("logout"), body_of(body), idempotency_key, {})

    def get_market_rules(self) -> Any:
        """Show the market's rules."""
        return self._http.get(path("market"), {})

    def set_market_rules(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Change the market's rules, or open or close it."""
        return self._http.write("PATCH", path("market"), body_of(body), idempotency_key, {})

    def list_members(self, **query: object) -> Any:
        """List the members of a buyer. Query: tenant."""
        return self._http.get(path("members"), query)

    def invite_member(self, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Create a link that gives a member a token. Query: tenant."""
        return self._http.write("POST", path("members"), body_of(body), idempotency_key, query)

    def remove_member(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Remove a member, with its tokens and keys. Query: tenant."""
        return self._http.write("DELETE", path("members", name), body_of(body), idempotency_key, query)

    def set_member(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Grant or revoke the role of administrator. Query: tenant."""
        return self._http.write("PATCH", path("members", name), body_of(body), idempotency_key, query)

    def rotate_member_token(
        self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object
    ) -> Any:
        """Replace a member's token, and return it. Query: tenant."""
        return self._http.write("POST", path("members", name, "rotate"), body_of(body), idempotency_key, query)

    def list_models(self) -> Any:
        """List hosted models."""
        return self._http.get(path("models"), {})

    def price_model(self, model: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Set a model's token prices."""
        return self._http.write("POST", path("models", model, "price"), body_of(body), idempotency_key, {})

    def ration_model(self, model: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Limit each tenant's use of a model."""
        return self._http.write("POST", path("models", model, "ration"), body_of(body), idempotency_key, {})

    def reserve_throughput(self, model: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Sell reserved throughput of a model."""
        return self._http.write("POST", path("models", model, "reserve"), body_of(body), idempotency_key, {})

    def withdraw_model(self, model: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Stop selling a model."""
        return self._http.write("POST", path("models", model, "withdraw"), body_of(body), idempotency_key, {})

    def list_nodes(self, **query: object) -> list[Any]:
        """List nodes. Query: state, cursor, limit."""
        return self._http.pages(path("nodes"), "nodes", query)

    def get_node(self, name: Id) -> Any:
        """Show a node."""
        return self._http.get(path("nodes", name), {})

    def cordon_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Stop scheduling new work on a node."""
        return self._http.write("POST", path("nodes", name, "cordon"), body_of(body), idempotency_key, {})

    def drain_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Cordon a node and stop its tasks."""
        return self._http.write("POST", path("nodes", name, "drain"), body_of(body), idempotency_key, {})

    def forget_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Release the GPUs of a node that is off."""
        return self._http.write("POST", path("nodes", name, "forget"), body_of(body), idempotency_key, {})

    def get_node_history(self, name: Id) -> Any:
        """Show a node's checks and faults."""
        return self._http.get(path("nodes", name, "history"), {})

    def repair_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Send a faulty node to repair. Query: planned."""
        return self._http.write("POST", path("nodes", name, "repair"), body_of(body), idempotency_key, query)

    def test_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Return a node to service if it passes its checks."""
        return self._http.write("POST", path("nodes", name, "test"), body_of(body), idempotency_key, {})

    def trust_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """End a node's probation."""
        return self._http.write("POST", path("nodes", name, "trust"), body_of(body), idempotency_key, {})

    def undrain_node(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Return a node to service."""
        return self._http.write("POST", path("nodes", name, "undrain"), body_of(body), idempotency_key, {})

    def list_offers(self) -> Any:
        """List the capacity that is for sale."""
        return self._http.get(path("offers"), {})

    def plan_job(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Preview a job's placement without submitting it."""
        return self._http.write("POST", path("plan"), body_of(body), idempotency_key, {})

    def get_power(self) -> Any:
        """Show the power limits and the draw."""
        return self._http.get(path("power"), {})

    def set_power_limit(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Set or remove a power limit."""
        return self._http.write("POST", path("power", "limits"), body_of(body), idempotency_key, {})

    def declare_power(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Declare the watts of nodes."""
        return self._http.write("POST", path("power", "ratings"), body_of(body), idempotency_key, {})

    def list_prices(self, **query: object) -> Any:
        """List prices. Query: all."""
        return self._http.get(path("prices"), query)

    def set_price(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Set the price of a GPU model."""
        return self._http.write("POST", path("prices"), body_of(body), idempotency_key, {})

    def list_queues(self, **query: object) -> list[Any]:
        """List queues. Query: cursor, limit."""
        return self._http.pages(path("queues"), "queues", query)

    def remove_queue(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Remove a queue that has no jobs."""
        return self._http.write("DELETE", path("queues", name), body_of(body), idempotency_key, {})

    def get_queue(self, name: Id) -> Any:
        """Show a queue."""
        return self._http.get(path("queues", name), {})

    def set_queue(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create a queue, or change its settings."""
        return self._http.write("PATCH", path("queues", name), body_of(body), idempotency_key, {})

    def get_quote(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Request a quote for a lease."""
        return self._http.write("POST", path("quotes"), body_of(body), idempotency_key, {})

    def get_report(self, **query: object) -> Any:
        """Report usage, waiting time and goodput. Query: by, from, month, queue, tenant, to, user."""
        return self._http.get(path("report"), query)

    def revoke_certificates(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Revoke an identity's certificates."""
        return self._http.write("POST", path("revocations"), body_of(body), idempotency_key, {})

    def list_secrets(self) -> Any:
        """List the names of your secrets."""
        return self._http.get(path("secrets"), {})

    def remove_secret(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Remove a secret."""
        return self._http.write("DELETE", path("secrets", name), body_of(body), idempotency_key, {})

    def set_secret(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Set a secret."""
        return self._http.write("PUT", path("secrets", name), body_of(body), idempotency_key, {})

    def get_status(self) -> Any:
        """Show the cluster's status and GPU usage."""
        return self._http.get(path("status"), {})

    def list_tokens(self) -> Any:
        """List access tokens and invitations."""
        return self._http.get(path("tokens"), {})

    def create_token(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Create an access token, and return its secret."""
        return self._http.write("POST", path("tokens"), body_of(body), idempotency_key, {})

    def remove_token(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Revoke an access token or an invitation."""
        return self._http.write("DELETE", path("tokens", name), body_of(body), idempotency_key, {})

    def export_usage(self, **query: object) -> bytes:
        """Export billing records as CloudEvents, one on each line. Query: after, tenant."""
        return self._http.file(path("usage"), query)

    def list_users(self) -> Any:
        """List the users who have signed in."""
        return self._http.get(path("users"), {})

    def release_user(self, name: Id, body: Spec | None = None, *, idempotency_key: Key = None, **query: object) -> Any:
        """Release a user name, and end its logins. Query: tenant."""
        return self._http.write("DELETE", path("users", name), body_of(body), idempotency_key, query)

    def what_if(self, body: Spec | None = None, *, idempotency_key: Key = None) -> Any:
        """Simulate drains, cancellations and submissions."""
        return self._http.write("POST", path("what-if"), body_of(body), idempotency_key, {})

    def get_identity(self) -> Any:
        """Show your identity and permissions."""
        return self._http.get(path("whoami"), {})
