"""One method for each operation of the REST API. `dev/python/generate_api.py` writes this file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Optional, Union, cast

from . import types as t
from ._http import Response, path
from ._specs import File, body_of
from ._threads import awaitable, iterable
from ._transport import Transport

if TYPE_CHECKING:
    from typing_extensions import Unpack

Id = Union[int, str]
JobId = Union[Id, Mapping[str, object]]
Key = Optional[str]


class Api:
    """Each method takes the path's parameter, then the body, and query parameters as keywords. See `rowen.types`."""

    def __init__(self, transport: Transport) -> None:
        self._http = transport

    def export_audit_log(self, **query: Unpack[t.ExportAuditLogQuery]) -> bytes:
        """Export the audit log as JSON lines.

        Query: after.
        """
        return self._http.file(path("audit"), query)

    def list_batch_files(self, **query: Unpack[t.ListBatchFilesQuery]) -> list[t.StoredFile]:
        """List the files in the batch store.

        Query: tenant, cursor, limit.
        Result: bytes, created_unix_ms, expires_unix_ms, id, name, tenant.
        """
        return self._http.pages(path("batch-files"), "files", query)

    def delete_batch_file(
        self, file: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.StoredFile:
        """Delete a batch file.

        Result: bytes, created_unix_ms, expires_unix_ms, id, name, tenant.
        """
        return cast(t.StoredFile, self._http.write(
            "DELETE", path("batch-files", file), body_of(body), idempotency_key, {}
        ))

    def list_batches(self, **query: Unpack[t.ListBatchesQuery]) -> list[t.Batch]:
        """List batches, newest first.

        Query: all, tenant, cursor, limit.
        Result: amount_micros, completed, created_unix_ms, ended_unix_ms, endpoint, error_file, expected_unix_ms,
          expires_unix_ms, failed, id, input_file, key, metadata, model, output_file, status, stop_reason,
          stopped_unix_ms, tenant, total, used, wait_reason.
        """
        return self._http.pages(path("batches"), "batches", query)

    def cancel_batch(
        self, batch: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.Batch:
        """Cancel a batch.

        Result: amount_micros, completed, created_unix_ms, ended_unix_ms, endpoint, error_file, expected_unix_ms,
          expires_unix_ms, failed, id, input_file, key, metadata, model, output_file, status, stop_reason,
          stopped_unix_ms, tenant, total, used, wait_reason.
        """
        return cast(t.Batch, self._http.write(
            "POST", path("batches", batch, "cancel"), body_of(body), idempotency_key, {}
        ))

    def list_buyers(self) -> t.ListBuyersResponse:
        """List buyers with their balances.

        Result: buyers.
        """
        return cast(t.ListBuyersResponse, self._http.get(path("buyers"), {}))

    def set_buyer(
        self, name: Id, body: t.BuyerRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.BuyerChangedView:
        """Create a buyer, or change its settings.

        Body: address, approved_micros, batches, concurrency, credit_micros, kinds, low_credit_micros,
          requests_per_minute, storage_mib, tokens_per_minute, weight.
        Result: buyer, index.
        """
        return cast(t.BuyerChangedView, self._http.write(
            "PATCH", path("buyers", name), body_of(body), idempotency_key, {}
        ))

    def record_correction(
        self, name: Id, body: t.AdjustmentRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.BuyerChangedView:
        """Correct this month's invoice.

        Body: amount_micros, reason.
        Result: buyer, index.
        """
        return cast(t.BuyerChangedView, self._http.write(
            "POST", path("buyers", name, "corrections"), body_of(body), idempotency_key, {}
        ))

    def invite_buyer(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.InvitationView:
        """Create a link that gives a buyer access.

        Result: expires_unix_ms, name, path.
        """
        return cast(t.InvitationView, self._http.write(
            "POST", path("buyers", name, "invitations"), body_of(body), idempotency_key, {}
        ))

    def record_payment(
        self, name: Id, body: t.PaymentRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.PaymentRecordedView:
        """Record a payment.

        Body: amount_micros, reason, reference, refunds.
        Result: buyer, index, is_repeated.
        """
        return cast(t.PaymentRecordedView, self._http.write(
            "POST", path("buyers", name, "payments"), body_of(body), idempotency_key, {}
        ))

    def set_privacy(
        self, name: Id, body: t.PrivacyRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.Privacy:
        """Choose what gateways may store for a buyer.

        Body: store_responses.
        Result: stores_responses, tenant.
        """
        return cast(t.Privacy, self._http.write(
            "PUT", path("buyers", name, "privacy"), body_of(body), idempotency_key, {}
        ))

    def set_buyer_status(
        self, name: Id, body: t.StatusRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.BuyerChangedView:
        """Suspend, resume or close a buyer.

        Body: end_leases, status.
        Result: buyer, index.
        """
        return cast(t.BuyerChangedView, self._http.write(
            "PUT", path("buyers", name, "status"), body_of(body), idempotency_key, {}
        ))

    def list_reservations(self, **query: Unpack[t.ListReservationsQuery]) -> list[t.ReservationView]:
        """List reservations.

        Query: cursor, limit.
        Result: breaches, end_unix_ms, every_ms, evicts, gpus, keep_empty_ms, missing, name, nodes, phase, queue,
          start_unix_ms, windows.
        """
        return self._http.pages(path("calendar"), "reservations", query)

    def reserve_nodes(
        self, body: t.ReservationRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.ReservationChangedView:
        """Reserve nodes for a queue or for maintenance.

        Body: duration, every, evict, keep_empty, name, nodes, queue, shape, start, tenant.
        Result: index, reservation.
        """
        return cast(t.ReservationChangedView, self._http.write(
            "POST", path("calendar"), body_of(body), idempotency_key, {}
        ))

    def cancel_reservation(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.ReservationChangedView:
        """Cancel a reservation.

        Result: index, reservation.
        """
        return cast(t.ReservationChangedView, self._http.write(
            "DELETE", path("calendar", name), body_of(body), idempotency_key, {}
        ))

    def get_checks(self) -> t.HealthStatus:
        """Show the health checks and the unhealthy nodes.

        Result: breaker_tripped_unix_ms, checks, drained_nodes, max_drained_nodes, nodes.
        """
        return cast(t.HealthStatus, self._http.get(path("checks"), {}))

    def get_health_policy(self) -> t.HealthPolicy:
        """Export the health policy as a file.

        Result: checks, large_gang_gpus, max_drained, max_idle_nodes, probation, repair, repeat_faults.
        """
        return cast(t.HealthPolicy, self._http.get(path("checks", "policy"), {}))

    def set_health_policy(
        self, body: t.HealthPolicyInput | t.HealthPolicy | File | None = None, *, idempotency_key: Key = None
    ) -> t.HealthChanged:
        """Replace the health policy.

        Body: checks, large_gang_gpus, max_drained, max_idle_nodes, probation, repair, repeat_faults.
        Result: index.
        """
        return cast(t.HealthChanged, self._http.write(
            "PUT", path("checks", "policy"), body_of(body), idempotency_key, {}
        ))

    def reset_breaker(self, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None) -> t.HealthChanged:
        """Reset the circuit breaker.

        Result: index.
        """
        return cast(t.HealthChanged, self._http.write(
            "POST", path("checks", "reset"), body_of(body), idempotency_key, {}
        ))

    def get_cluster(self) -> t.ClusterView:
        """Show the replicas.

        Result: applied_index, checkpoint_index, cluster_version, has_gpu_policy, incarnation, replicas, state_hash,
          term, timing, version.
        """
        return cast(t.ClusterView, self._http.get(path("cluster"), {}))

    def download_backup(self, body: t.BackupRequest | File | None = None, *, idempotency_key: Key = None) -> bytes:
        """Download a backup.

        Body: passphrase.
        """
        return cast(bytes, self._http.write(
            "POST", path("cluster", "backup"), body_of(body), idempotency_key, {}, Response.content
        ))

    def set_clock(self, body: t.ClockRequest | File | None = None, *, idempotency_key: Key = None) -> t.ClockView:
        """Advance the cluster's clock.

        Body: unix_ms.
        Result: by_ms, index.
        """
        return cast(t.ClockView, self._http.write("POST", path("cluster", "clock"), body_of(body), idempotency_key, {}))

    def stream_diagnostics(self) -> Iterator[t.Diagnostics]:
        """Stream each replica's recent log and metrics.

        Result: addr, audit, errors, log, metrics, replica, version.
        """
        return self._http.stream(path("cluster", "diagnostics"), {})

    def transfer_leadership(
        self, body: t.LeaderRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.ReplicaChangedView:
        """Transfer leadership to another replica.

        Body: to.
        Result: index, leader, replica.
        """
        return cast(t.ReplicaChangedView, self._http.write(
            "POST", path("cluster", "leader"), body_of(body), idempotency_key, {}
        ))

    def remove_replica(
        self, replica: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.ReplicaChangedView:
        """Remove a replica permanently.

        Result: index, leader, replica.
        """
        return cast(t.ReplicaChangedView, self._http.write(
            "DELETE", path("cluster", "replicas", replica), body_of(body), idempotency_key, {}
        ))

    def confirm_restore(
        self, body: t.ConfirmRestoreRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.RestoreConfirmedView:
        """Confirm that the cluster from before a restore is stopped.

        Body: all_sites, i_checked.
        Result: awaited_nodes, index, wait_ms.
        """
        return cast(t.RestoreConfirmedView, self._http.write(
            "POST", path("cluster", "restore", "confirm"), body_of(body), idempotency_key, {}
        ))

    def set_timing(
        self, body: t.TimingRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.TimingChangedView:
        """Change the settings of failure detection.

        Body: default_failure_notice, default_keep_warm, default_tolerance, drift_ppm, heartbeat, kill, local_restarts,
          local_witnesses, node_lease, witnesses.
        Result: defaults, drift_ppm, heartbeat_ms, index, kill_ms, node_lease_ms, sites, witnesses.
        """
        return cast(t.TimingChangedView, self._http.write(
            "PATCH", path("cluster", "timing"), body_of(body), idempotency_key, {}
        ))

    def create_console_link(
        self, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.ConsoleLinkView:
        """Create a link that signs a browser in.

        Result: url.
        """
        return cast(t.ConsoleLinkView, self._http.write(
            "POST", path("console-links"), body_of(body), idempotency_key, {}
        ))

    def dry_run(self, body: t.DryRunRequest | File | None = None, *, idempotency_key: Key = None) -> t.DryRunResponse:
        """Show what a request would stop or discard, without making it.

        Body: body, method, path.
        Result: effects, omitted, rejections, warnings.
        """
        return cast(t.DryRunResponse, self._http.write("POST", path("dry-run"), body_of(body), idempotency_key, {}))

    def get_earnings(self, month: Id) -> t.Earnings:
        """Show a month's sales, and their cost to jobs.

        Result: buyer_micros, correction_micros, cost, job_micros, lease_micros, model_micros, month, sold_gpu_ms,
          total_micros.
        """
        return cast(t.Earnings, self._http.get(path("earnings", month), {}))

    def get_fabric(self) -> t.Inventory:
        """Export the fabric as a file.

        Result: leafs, links, nodes, site, spines.
        """
        return cast(t.Inventory, self._http.get(path("fabric"), {}))

    def set_fabric(
        self, body: t.InventoryInput | t.Inventory | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.SetFabricQuery]
    ) -> t.FabricChangedView:
        """Replace the fabric.

        Body: leafs, links, nodes, site, spines.
        Query: remove_nodes.
        Result: index, irregularities.
        """
        return cast(t.FabricChangedView, self._http.write("PUT", path("fabric"), body_of(body), idempotency_key, query))

    def diff_fabric(
        self, body: t.InventoryInput | t.Inventory | File | None = None, *, idempotency_key: Key = None
    ) -> t.FabricDiffView:
        """Compare the fabric with a file.

        Body: leafs, links, nodes, site, spines.
        Result: changes.
        """
        return cast(t.FabricDiffView, self._http.write(
            "POST", path("fabric", "diff"), body_of(body), idempotency_key, {}
        ))

    def list_faults(self) -> t.HealthView:
        """List faulty GPUs and links.

        Result: domains, index, parts, unix_ms.
        """
        return cast(t.HealthView, self._http.get(path("fabric", "health"), {}))

    def report_faults(
        self, body: t.FaultRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.HealthChangedView:
        """Mark GPUs or links as faulty or working.

        Body: mended, parts, reason, state.
        Result: index, parts.
        """
        return cast(t.HealthChangedView, self._http.write(
            "POST", path("fabric", "health"), body_of(body), idempotency_key, {}
        ))

    def stream_occupancy(self, **query: Unpack[t.StreamOccupancyQuery]) -> Iterator[t.OccupancyView]:
        """Stream the owner of each GPU.

        Query: follow.
        Result: index, nodes, unix_ms.
        """
        return self._http.stream(path("fabric", "occupancy"), query)

    def list_fillers(self, **query: Unpack[t.ListFillersQuery]) -> list[t.FillerView]:
        """List fillers.

        Query: cursor, limit.
        Result: commits, evictions, failure, gpu_ms, id, instances, measured_value_micros_per_gpu_hour,
          measured_warm_up_ms, outdated_secrets, reason, restarts, rolled_back, spec, stage, state, wanted_instances,
          warm_instances, why.
        """
        return self._http.pages(path("fillers"), "fillers", query)

    def deploy_filler(
        self, body: t.FillerInput | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.DeployFillerQuery]
    ) -> t.FillerChangedView:
        """Deploy a filler file, or update the filler of that name.

        Body: cache, command, container, env, evictions_per_hour, instances, model, name, nodes, notice, queue, ranks,
          readiness, resources, serve, settle, sigterm, spread, tenant, topology, value_per_gpu_hour, warm_up, withdraw,
          workers, working_dir.
        Query: canary.
        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "POST", path("fillers"), body_of(body), idempotency_key, query
        ))

    def remove_filler(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.FillerChangedView:
        """Stop a filler's instances and remove it.

        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "DELETE", path("fillers", name), body_of(body), idempotency_key, {}
        ))

    def get_filler(self, name: Id) -> t.FillerView:
        """Show a filler and its instances.

        Result: commits, evictions, failure, gpu_ms, id, instances, measured_value_micros_per_gpu_hour,
          measured_warm_up_ms, outdated_secrets, reason, restarts, rolled_back, spec, stage, state, wanted_instances,
          warm_instances, why.
        """
        return cast(t.FillerView, self._http.get(path("fillers", name), {}))

    def drain_filler(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.FillerChangedView:
        """Stop a filler's instances.

        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "POST", path("fillers", name, "drain"), body_of(body), idempotency_key, {}
        ))

    def get_filler_events(self, name: Id, **query: Unpack[t.GetFillerEventsQuery]) -> t.FillerStory:
        """Show a filler's event history.

        Query: instance, limit, since.
        Result: events, is_cut.
        """
        return cast(t.FillerStory, self._http.get(path("fillers", name, "events"), query))

    def stream_filler_logs(self, name: Id, **query: Unpack[t.StreamFillerLogsQuery]) -> Iterator[t.LogLineView]:
        """Stream the logs of a filler's instances.

        Query: follow, instance, since_unix_ms, stream, tail, worker.
        Result: gone, node, rank, replica, stream, text, unix_ms.
        """
        return self._http.stream(path("fillers", name, "logs"), query)

    def promote_filler(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.FillerChangedView:
        """Roll out a filler's canary.

        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "POST", path("fillers", name, "promote"), body_of(body), idempotency_key, {}
        ))

    def restart_filler(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.FillerChangedView:
        """Replace a filler's instances with a rolling update.

        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "POST", path("fillers", name, "restart"), body_of(body), idempotency_key, {}
        ))

    def roll_back_filler(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.FillerChangedView:
        """Return to a filler's previous revision.

        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "POST", path("fillers", name, "rollback"), body_of(body), idempotency_key, {}
        ))

    def scale_filler(
        self, name: Id, body: t.ScaleRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.FillerChangedView:
        """Change a filler's number of instances.

        Body: max_instances, min_instances.
        Result: filler, index.
        """
        return cast(t.FillerChangedView, self._http.write(
            "POST", path("fillers", name, "scale"), body_of(body), idempotency_key, {}
        ))

    def get_guests(self) -> t.Guests:
        """Show the guest nodes and their results.

        Result: demand, earned_micros, feeders, held_gpu_ms, longest_delay_ms, losses, mean_delay_ms, nodes,
          preemptions, problems, served_gpu_ms, slurm_waits, visits.
        """
        return cast(t.Guests, self._http.get(path("guests"), {}))

    def list_finished_jobs(self, **query: Unpack[t.ListFinishedJobsQuery]) -> list[t.JobView]:
        """List finished jobs, newest first.

        Query: me, name, queue, since, state, tasks, tenant, user, cursor, limit.
        Result: account, array, attempt, attempt_limit_ms, bound_unix_ms, cache_warnings, checkpoint_unix_ms,
          ended_unix_ms, events, exit_code, failures, goodput, gpu_ms, gpus, held_unix_ms, id, nodes, person,
          queued_unix_ms, reason, replica_of, replicas, running_unix_ms, spare_nodes, spec, state, steps,
          submitted_unix_ms, task_of, tasks, tenant_job, tolerance_ms, usage, user, why.
        """
        return self._http.pages(path("history"), "", query)

    def list_idle_jobs(self, **query: Unpack[t.ListIdleJobsQuery]) -> t.IdleJobs:
        """List the jobs that hold GPUs without using them.

        Query: min_idle.
        Result: jobs, omitted.
        """
        return cast(t.IdleJobs, self._http.get(path("idle-jobs"), query))

    def get_inventory(self, **query: Unpack[t.GetInventoryQuery]) -> t.InventoryView:
        """Show the GPUs that can be sold.

        Query: durations, notice.
        Result: index, notice_ms, power_limits, surplus, unix_ms.
        """
        return cast(t.InventoryView, self._http.get(path("inventory"), query))

    def get_invoice(self, month: Id, **query: Unpack[t.GetInvoiceQuery]) -> t.Invoice:
        """Show a month's invoice.

        Query: tenant.
        Result: balance_micros, buyer_address, due_unix_ms, from_unix_ms, id, is_final, payments, rows, seller,
          seller_address, tenant, to_unix_ms, total_micros.
        """
        return cast(t.Invoice, self._http.get(path("invoices", month), query))

    def download_invoice(self, month: Id, **query: Unpack[t.DownloadInvoiceQuery]) -> bytes:
        """Download an invoice as HTML or FOCUS.

        Query: format, tenant.
        """
        return self._http.file(path("invoices", month, "file"), query)

    def change_jobs(
        self, body: t.JobChangesRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobResultsView:
        """Apply one change to many jobs.

        Body: action, filter, jobs.
        Result: results.
        """
        return cast(t.JobResultsView, self._http.write("POST", path("job-changes"), body_of(body), idempotency_key, {}))

    def list_jobs(self, **query: Unpack[t.ListJobsQuery]) -> list[t.JobView]:
        """List jobs, oldest first.

        Query: all, me, name, queue, state, tasks, tenant, user, cursor, limit.
        Result: account, array, attempt, attempt_limit_ms, bound_unix_ms, cache_warnings, checkpoint_unix_ms,
          ended_unix_ms, events, exit_code, failures, goodput, gpu_ms, gpus, held_unix_ms, id, nodes, person,
          queued_unix_ms, reason, replica_of, replicas, running_unix_ms, spare_nodes, spec, state, steps,
          submitted_unix_ms, task_of, tasks, tenant_job, tolerance_ms, usage, user, why.
        """
        return self._http.pages(path("jobs"), "jobs", query)

    def submit_job(
        self, body: t.JobInput | t.JobSpecView | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.SubmitJobQuery]
    ) -> t.SubmittedView:
        """Submit a job file or a batch script.

        Body: after, any_site, array, begin, below_min, cache, checkpoint_interval, checkpoint_on_notice,
          checkpoint_resets_restarts, command, container, env, error, failure_notice, grow_after, hold, idle_start,
          keep_waiting, kind, min_workers, move_after, name, nodes, notice, on_time_limit, output, port, preemptible,
          priority, processes_per_worker, progress, queue, ranks, resources, restarts, roles, share_logs, signal, team,
          tenant, time_limit, tolerance, topology, until, workers, working_dir.
        Query: batch.
        Result: id, index, reason, state.
        """
        return cast(t.SubmittedView, self._http.write("POST", path("jobs"), body_of(body), idempotency_key, query))

    def get_job(self, job: JobId) -> t.JobView:
        """Show a job.

        Result: account, array, attempt, attempt_limit_ms, bound_unix_ms, cache_warnings, checkpoint_unix_ms,
          ended_unix_ms, events, exit_code, failures, goodput, gpu_ms, gpus, held_unix_ms, id, nodes, person,
          queued_unix_ms, reason, replica_of, replicas, running_unix_ms, spare_nodes, spec, state, steps,
          submitted_unix_ms, task_of, tasks, tenant_job, tolerance_ms, usage, user, why.
        """
        return cast(t.JobView, self._http.get(path("jobs", job), {}))

    def change_job(
        self, job: JobId, body: t.JobSettingsRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobChangedView:
        """Change a job's settings.

        Body: any_site, hang_restarts, name, priority, queue, replicas, restarts, throttle, time_limit.
        Result: index, job, new_job.
        """
        return cast(t.JobChangedView, self._http.write("PATCH", path("jobs", job), body_of(body), idempotency_key, {}))

    def cancel_job(
        self, job: JobId, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobChangedView:
        """Cancel a job.

        Result: index, job, new_job.
        """
        return cast(t.JobChangedView, self._http.write(
            "POST", path("jobs", job, "cancel"), body_of(body), idempotency_key, {}
        ))

    def stream_job_events(self, job: JobId, **query: Unpack[t.StreamJobEventsQuery]) -> Iterator[t.JobEventView]:
        """Stream a job's event history.

        Query: follow.
        Result: index, unix_ms, what, why.
        """
        return self._http.stream(path("jobs", job, "events"), query)

    def get_job_gpus(self, job: JobId, **query: Unpack[t.GetJobGpusQuery]) -> t.JobGpus:
        """Show a job's GPU utilization, memory and power.

        Query: rank, span.
        Result: unix_ms, worker_count, workers.
        """
        return cast(t.JobGpus, self._http.get(path("jobs", job, "gpus"), query))

    def hold_job(
        self, job: JobId, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobChangedView:
        """Prevent a waiting job from starting.

        Result: index, job, new_job.
        """
        return cast(t.JobChangedView, self._http.write(
            "POST", path("jobs", job, "hold"), body_of(body), idempotency_key, {}
        ))

    def stream_job_logs(self, job: JobId, **query: Unpack[t.StreamJobLogsQuery]) -> Iterator[t.LogLineView]:
        """Stream a job's logs.

        Query: attempt, follow, rank, since_unix_ms, step, stream, tail.
        Result: gone, node, rank, replica, stream, text, unix_ms.
        """
        return self._http.stream(path("jobs", job, "logs"), query)

    def release_job(
        self, job: JobId, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobChangedView:
        """Allow a held job to start.

        Result: index, job, new_job.
        """
        return cast(t.JobChangedView, self._http.write(
            "POST", path("jobs", job, "release"), body_of(body), idempotency_key, {}
        ))

    def requeue_job(
        self, job: JobId, body: t.RequeueRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobChangedView:
        """Stop a job and queue it again, or rerun a finished job.

        Body: failed.
        Result: index, job, new_job.
        """
        return cast(t.JobChangedView, self._http.write(
            "POST", path("jobs", job, "requeue"), body_of(body), idempotency_key, {}
        ))

    def signal_job(
        self, job: JobId, body: t.SignalRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.JobChangedView:
        """Send a signal to a running job.

        Body: children, signal.
        Result: index, job, new_job.
        """
        return cast(t.JobChangedView, self._http.write(
            "POST", path("jobs", job, "signal"), body_of(body), idempotency_key, {}
        ))

    def signal_step(
        self, job: JobId, body: t.StepSignalRequest | File | None = None, *, idempotency_key: Key = None
    ) -> dict[str, Any]:
        """Send a signal to a step.

        Body: signal, step.
        """
        return cast(dict[str, Any], self._http.write(
            "POST", path("jobs", job, "signal-step"), body_of(body), idempotency_key, {}
        ))

    def watch_job(self, job: JobId) -> Iterator[t.JobView]:
        """Stream a job whenever its state changes, until it finishes.

        Result: account, array, attempt, attempt_limit_ms, bound_unix_ms, cache_warnings, checkpoint_unix_ms,
          ended_unix_ms, events, exit_code, failures, goodput, gpu_ms, gpus, held_unix_ms, id, nodes, person,
          queued_unix_ms, reason, replica_of, replicas, running_unix_ms, spare_nodes, spec, state, steps,
          submitted_unix_ms, task_of, tasks, tenant_job, tolerance_ms, usage, user, why.
        """
        return self._http.stream(path("jobs", job, "watch"), {})

    def explain_job(self, job: JobId) -> t.WhyView:
        """Explain why a job is waiting.

        Result: awaited_nodes, binding_code, binding_constraint, cheapest_change, decided_index, id, levels,
          queue_length, queue_position, restore_wait_ms, start_estimate_unix_ms, state, summary, tolerance_ms,
          tolerated_nodes, why.
        """
        return cast(t.WhyView, self._http.get(path("jobs", job, "why"), {}))

    def list_join_tokens(self) -> list[t.JoinToken]:
        """List join tokens.

        Result: expires_unix_ms, joins, name, rejoin, replaces, role.
        """
        return cast(list[t.JoinToken], self._http.get(path("join-tokens"), {}))

    def create_join_token(
        self, body: t.JoinTokenRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.JoinTokenCreatedView:
        """Create a join token, and return it.

        Body: name, rejoin, replace, role, valid_for.
        Result: expires_unix_ms, index, name, token.
        """
        return cast(t.JoinTokenCreatedView, self._http.write(
            "POST", path("join-tokens"), body_of(body), idempotency_key, {}
        ))

    def revoke_join_token(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.TokenChangedView:
        """Revoke a join token.

        Result: index, token.
        """
        return cast(t.TokenChangedView, self._http.write(
            "DELETE", path("join-tokens", name), body_of(body), idempotency_key, {}
        ))

    def list_keys(self, **query: Unpack[t.ListKeysQuery]) -> list[t.ApiKey]:
        """List API keys, oldest first.

        Query: all, tenant, cursor, limit.
        Result: budget, created_unix_ms, ends_unix_ms, expires_unix_ms, hint, id, inference_only, last_used_unix_ms,
          limits, member, models, name, no_wait, sites, spent_month_micros, spent_today_micros, state, team, tenant,
          used.
        """
        return self._http.pages(path("keys"), "keys", query)

    def create_key(self, body: t.NewKeyRequest | File | None = None, *, idempotency_key: Key = None) -> t.CreatedKey:
        """Create an API key, and return its secret.

        Body: budget, expires, inference_only, models, name, no_wait, requests_per_minute, sites, team, tenant,
          tokens_per_minute.
        Result: key, secret, warnings.
        """
        return cast(t.CreatedKey, self._http.write("POST", path("keys"), body_of(body), idempotency_key, {}))

    def get_key(self, key: Id, **query: Unpack[t.GetKeyQuery]) -> t.ApiKey:
        """Show an API key and its use.

        Query: tenant.
        Result: budget, created_unix_ms, ends_unix_ms, expires_unix_ms, hint, id, inference_only, last_used_unix_ms,
          limits, member, models, name, no_wait, sites, spent_month_micros, spent_today_micros, state, team, tenant,
          used.
        """
        return cast(t.ApiKey, self._http.get(path("keys", key), query))

    def set_key(
        self, key: Id, body: t.KeySettingsRequest | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.SetKeyQuery]
    ) -> t.ApiKey:
        """Change an API key's settings.

        Body: budget, expires, inference_only, models, no_wait, requests_per_minute, sites, tokens_per_minute.
        Query: tenant.
        Result: budget, created_unix_ms, ends_unix_ms, expires_unix_ms, hint, id, inference_only, last_used_unix_ms,
          limits, member, models, name, no_wait, sites, spent_month_micros, spent_today_micros, state, team, tenant,
          used.
        """
        return cast(t.ApiKey, self._http.write("PATCH", path("keys", key), body_of(body), idempotency_key, query))

    def confirm_key(
        self, key: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.ConfirmKeyQuery]
    ) -> t.ApiKey:
        """Reactivate a key that a restore suspended.

        Query: tenant.
        Result: budget, created_unix_ms, ends_unix_ms, expires_unix_ms, hint, id, inference_only, last_used_unix_ms,
          limits, member, models, name, no_wait, sites, spent_month_micros, spent_today_micros, state, team, tenant,
          used.
        """
        return cast(t.ApiKey, self._http.write(
            "POST", path("keys", key, "confirm"), body_of(body), idempotency_key, query
        ))

    def revoke_key(
        self, key: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.RevokeKeyQuery]
    ) -> t.ApiKey:
        """Revoke an API key.

        Query: tenant.
        Result: budget, created_unix_ms, ends_unix_ms, expires_unix_ms, hint, id, inference_only, last_used_unix_ms,
          limits, member, models, name, no_wait, sites, spent_month_micros, spent_today_micros, state, team, tenant,
          used.
        """
        return cast(t.ApiKey, self._http.write(
            "POST", path("keys", key, "revoke"), body_of(body), idempotency_key, query
        ))

    def get_key_usage(self, key: Id, **query: Unpack[t.GetKeyUsageQuery]) -> t.KeyUsage:
        """Show an API key's use on each day.

        Query: tenant.
        Result: days.
        """
        return cast(t.KeyUsage, self._http.get(path("keys", key, "usage"), query))

    def list_leases(self, **query: Unpack[t.ListLeasesQuery]) -> list[t.Lease]:
        """List leases, oldest first.

        Query: all, tenant, cursor, limit.
        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return self._http.pages(path("leases"), "leases", query)

    def buy_lease(
        self, body: t.PurchaseRequest | t.BuyLeaseRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.Lease:
        """Buy a lease from a quote.

        Body: credit_only, name, quote, request, shrink, ssh_keys, tags, tenant.
        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return cast(t.Lease, self._http.write("POST", path("leases"), body_of(body), idempotency_key, {}))

    def preview_lease(
        self, body: t.PurchaseRequest | t.BuyLeaseRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.Lease:
        """Show the lease that a purchase would create.

        Body: credit_only, name, quote, request, shrink, ssh_keys, tags, tenant.
        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return cast(t.Lease, self._http.write("POST", path("leases", "preview"), body_of(body), idempotency_key, {}))

    def get_lease(self, lease: Id) -> t.Lease:
        """Show a lease.

        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return cast(t.Lease, self._http.get(path("leases", lease), {}))

    def end_lease(self, lease: Id, body: t.EndRequest | File | None = None, *, idempotency_key: Key = None) -> t.Lease:
        """End a lease and return its nodes.

        Body: waive.
        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return cast(t.Lease, self._http.write("POST", path("leases", lease, "end"), body_of(body), idempotency_key, {}))

    def extend_lease(
        self, lease: Id, body: t.ExtensionRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.Lease:
        """Extend a lease.

        Body: dry_run, duration, max_gpu_hour_micros.
        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return cast(t.Lease, self._http.write(
            "POST", path("leases", lease, "extend"), body_of(body), idempotency_key, {}
        ))

    def change_lease_keys(
        self, lease: Id, body: t.KeysRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.Lease:
        """Add or revoke a lease's SSH keys.

        Body: add, revoke.
        Result: amount_micros, billed_micros, breaches, credit_only, end_unix_ms, every_ms, failures, gpu_model, gpus,
          id, kind, last_end_unix_ms, last_failure, missing_gpus, name, nodes, notice_ms, part_of, partition_key,
          power_limit_unix_ms, queue, shares_network, shrinks, ssh_host_key, ssh_host_key_fingerprint,
          ssh_key_fingerprints, ssh_key_owners, start_unix_ms, state, tags, taken_back, tenant.
        """
        return cast(t.Lease, self._http.write(
            "POST", path("leases", lease, "keys"), body_of(body), idempotency_key, {}
        ))

    def get_ledger(self, **query: Unpack[t.GetLedgerQuery]) -> t.LedgerReport:
        """Report where the GPU time of some days went.

        Query: by, gpu_model, queue, since, site, team, tenant, until, user.
        Result: has_all_time, recorded_since_unix_ms, recorded_until_unix_ms, rows, since, total, until, warnings,
          wasted_by_team, wasted_by_user.
        """
        return cast(t.LedgerReport, self._http.get(path("ledger"), query))

    def list_limits(self, **query: Unpack[t.ListLimitsQuery]) -> t.LimitListView:
        """List the limits on jobs and GPU-hours, and what is left of them.

        Query: mine, queue, user.
        Result: index, limits, team_limits.
        """
        return cast(t.LimitListView, self._http.get(path("limits"), query))

    def get_log_sharing(self) -> t.LogSharing:
        """Show who shares logs.

        Result: is_cluster_wide, tenants.
        """
        return cast(t.LogSharing, self._http.get(path("log-sharing"), {}))

    def set_log_sharing(
        self, body: t.LogSharingRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.LogSharing:
        """Share the logs of a tenant or of the cluster.

        Body: shared, tenant.
        Result: is_cluster_wide, tenants.
        """
        return cast(t.LogSharing, self._http.write("PUT", path("log-sharing"), body_of(body), idempotency_key, {}))

    def log_out(self, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None) -> t.LogoutResponse:
        """Revoke the token of this request.

        Result: name.
        """
        return cast(t.LogoutResponse, self._http.write("POST", path("logout"), body_of(body), idempotency_key, {}))

    def get_market_rules(self) -> t.MarketRules:
        """Show the market's rules.

        Result: approval_above_micros, closed, floor_micros, hand_back_ms, hand_over_ms, keep_ms, max_gpus,
          max_notice_ms, max_on_demand_gpus, max_reserved_gpus, max_spot_gpus, max_start_ms, max_term_ms, min_term_ms,
          nodes, payment_term_ms, queue, removes_agent, replace_after_ms, seller, seller_address, uses_forecast.
        """
        return cast(t.MarketRules, self._http.get(path("market"), {}))

    def set_market_rules(
        self, body: t.RulesRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.MarketRules:
        """Change the market's rules, or open or close it.

        Body: approval_above_micros, closed, floor_micros, forecast, hand_back, hand_over, keep, max_gpus, max_notice,
          max_on_demand_gpus, max_reserved_gpus, max_spot_gpus, max_start, max_term, min_term, nodes, payment_term,
          queue, recommended, removes_agent, replace_after, seller, seller_address.
        Result: approval_above_micros, closed, floor_micros, hand_back_ms, hand_over_ms, keep_ms, max_gpus,
          max_notice_ms, max_on_demand_gpus, max_reserved_gpus, max_spot_gpus, max_start_ms, max_term_ms, min_term_ms,
          nodes, payment_term_ms, queue, removes_agent, replace_after_ms, seller, seller_address, uses_forecast.
        """
        return cast(t.MarketRules, self._http.write("PATCH", path("market"), body_of(body), idempotency_key, {}))

    def replace_market_secret(
        self, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.MarketSecretReplaced:
        """Replace the secret from which keys derive.

        Result: index, restarted_fillers, warnings.
        """
        return cast(t.MarketSecretReplaced, self._http.write(
            "POST", path("market", "replace-secret"), body_of(body), idempotency_key, {}
        ))

    def list_members(self, **query: Unpack[t.ListMembersQuery]) -> t.ListMembersResponse:
        """List the members of a buyer.

        Query: tenant.
        Result: members.
        """
        return cast(t.ListMembersResponse, self._http.get(path("members"), query))

    def invite_member(
        self, body: t.InviteRequest | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.InviteMemberQuery]
    ) -> t.MemberInvitedView:
        """Create a link that gives a member a token.

        Body: admin, name.
        Query: tenant.
        Result: member, tenant, url.
        """
        return cast(t.MemberInvitedView, self._http.write(
            "POST", path("members"), body_of(body), idempotency_key, query
        ))

    def remove_member(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.RemoveMemberQuery]
    ) -> t.MemberChanged:
        """Remove a member, with its tokens and keys.

        Query: tenant.
        Result: member, tenant, warnings.
        """
        return cast(t.MemberChanged, self._http.write(
            "DELETE", path("members", name), body_of(body), idempotency_key, query
        ))

    def set_member(
        self, name: Id, body: t.MemberRequest | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.SetMemberQuery]
    ) -> t.MemberChanged:
        """Grant or revoke the role of administrator.

        Body: admin.
        Query: tenant.
        Result: member, tenant, warnings.
        """
        return cast(t.MemberChanged, self._http.write(
            "PATCH", path("members", name), body_of(body), idempotency_key, query
        ))

    def rotate_member_token(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.RotateMemberTokenQuery]
    ) -> t.TokenRotatedView:
        """Replace a member's token, and return it.

        Query: tenant.
        Result: member, tenant, token.
        """
        return cast(t.TokenRotatedView, self._http.write(
            "POST", path("members", name, "rotate"), body_of(body), idempotency_key, query
        ))

    def list_models(self) -> t.ListModelsResponse:
        """List hosted models.

        Result: models.
        """
        return cast(t.ListModelsResponse, self._http.get(path("models"), {}))

    def alias_model(
        self, model: Id, body: t.AliasRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.ModelChangedView:
        """Make this name an alias, or remove it.

        Body: model.
        Result: index, model.
        """
        return cast(t.ModelChangedView, self._http.write(
            "POST", path("models", model, "alias"), body_of(body), idempotency_key, {}
        ))

    def price_model(
        self, model: Id, body: t.TokenPriceRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.ModelChangedView:
        """Set a model's token prices.

        Body: cached_micros, flex_discount_basis_points, from, input_micros, output_micros.
        Result: index, model.
        """
        return cast(t.ModelChangedView, self._http.write(
            "POST", path("models", model, "price"), body_of(body), idempotency_key, {}
        ))

    def ration_model(
        self, model: Id, body: t.RationRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.ModelChangedView:
        """Limit each tenant's use of a model.

        Body: requests_per_minute, tokens_per_minute.
        Result: index, model.
        """
        return cast(t.ModelChangedView, self._http.write(
            "POST", path("models", model, "ration"), body_of(body), idempotency_key, {}
        ))

    def reserve_throughput(
        self, model: Id, body: t.ThroughputRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.ModelChangedView:
        """Sell reserved throughput of a model.

        Body: filler, hour_micros, instances, tenant, tokens_per_minute.
        Result: index, model.
        """
        return cast(t.ModelChangedView, self._http.write(
            "POST", path("models", model, "reserve"), body_of(body), idempotency_key, {}
        ))

    def withdraw_model(
        self, model: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.ModelChangedView:
        """Stop selling a model.

        Result: index, model.
        """
        return cast(t.ModelChangedView, self._http.write(
            "POST", path("models", model, "withdraw"), body_of(body), idempotency_key, {}
        ))

    def list_nodes(self, **query: Unpack[t.ListNodesQuery]) -> list[t.NodeView]:
        """List nodes.

        Query: state, cursor, limit.
        Result: agent_version, block, boot_id, cpu_tasks, cpus, duty, gpu_model, gpus, guest, health, lease, memory_mib,
          name, outlasts_outage, rack, reason, simulated, spare_of, state, unlimited, witnesses.
        """
        return self._http.pages(path("nodes"), "nodes", query)

    def get_node(self, name: Id) -> t.NodeView:
        """Show a node.

        Result: agent_version, block, boot_id, cpu_tasks, cpus, duty, gpu_model, gpus, guest, health, lease, memory_mib,
          name, outlasts_outage, rack, reason, simulated, spare_of, state, unlimited, witnesses.
        """
        return cast(t.NodeView, self._http.get(path("nodes", name), {}))

    def cordon_node(
        self, name: Id, body: t.NodeReasonRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.NodeChangedView:
        """Stop scheduling new work on a node.

        Body: reason.
        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "cordon"), body_of(body), idempotency_key, {}
        ))

    def drain_node(
        self, name: Id, body: t.NodeReasonRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.NodeChangedView:
        """Cordon a node and stop its tasks.

        Body: reason.
        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "drain"), body_of(body), idempotency_key, {}
        ))

    def forget_node(
        self, name: Id, body: t.ForgetRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.NodeChangedView:
        """Release the GPUs of a node that is off.

        Body: checked.
        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "forget"), body_of(body), idempotency_key, {}
        ))

    def get_node_history(self, name: Id) -> t.NodeHealth:
        """Show a node's checks and faults.

        Result: events, failing, faults, health, name, probation_until_unix_ms, reason, running.
        """
        return cast(t.NodeHealth, self._http.get(path("nodes", name, "history"), {}))

    def repair_node(
        self, name: Id, body: t.NodeReasonRequest | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.RepairNodeQuery]
    ) -> t.NodeChangedView:
        """Send a faulty node to repair.

        Body: reason.
        Query: planned.
        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "repair"), body_of(body), idempotency_key, query
        ))

    def test_node(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.NodeChangedView:
        """Return a node to service if it passes its checks.

        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "test"), body_of(body), idempotency_key, {}
        ))

    def trust_node(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.NodeChangedView:
        """End a node's probation.

        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "trust"), body_of(body), idempotency_key, {}
        ))

    def undrain_node(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.NodeChangedView:
        """Return a node to service.

        Result: index, node.
        """
        return cast(t.NodeChangedView, self._http.write(
            "POST", path("nodes", name, "undrain"), body_of(body), idempotency_key, {}
        ))

    def list_offers(self) -> t.ListOffersResponse:
        """List the capacity that is for sale.

        Result: offers, unix_ms.
        """
        return cast(t.ListOffersResponse, self._http.get(path("offers"), {}))

    def plan_job(
        self, body: t.JobInput | t.JobSpecView | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.PlanJobQuery]
    ) -> t.PlanView:
        """Preview a job's placement without submitting it.

        Body: after, any_site, array, begin, below_min, cache, checkpoint_interval, checkpoint_on_notice,
          checkpoint_resets_restarts, command, container, env, error, failure_notice, grow_after, hold, idle_start,
          keep_waiting, kind, min_workers, move_after, name, nodes, notice, on_time_limit, output, port, preemptible,
          priority, processes_per_worker, progress, queue, ranks, resources, restarts, roles, share_logs, signal, team,
          tenant, time_limit, tolerance, topology, until, workers, working_dir.
        Query: batch.
        Result: fits_by_eviction, fits_now, index, leases, planned_start_unix_ms, preempted_unix_ms, reason, span,
          spare_nodes, spec, start_in_ms, tasks, victims, why.
        """
        return cast(t.PlanView, self._http.write("POST", path("plan"), body_of(body), idempotency_key, query))

    def get_power(self) -> t.PowerStatus:
        """Show the power limits and the draw.

        Result: domains, index, limits, ratings.
        """
        return cast(t.PowerStatus, self._http.get(path("power"), {}))

    def set_power_limit(
        self, body: t.PowerLimitRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.PowerChanged:
        """Set or remove a power limit.

        Body: domain, duration, end, limit, name, ramp, replace, start.
        Result: index.
        """
        return cast(t.PowerChanged, self._http.write(
            "POST", path("power", "limits"), body_of(body), idempotency_key, {}
        ))

    def declare_power(
        self, body: t.PowerRatingRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.PowerChanged:
        """Declare the watts of nodes.

        Body: busy_gpu, gpu_model, host, idle_gpu.
        Result: index.
        """
        return cast(t.PowerChanged, self._http.write(
            "POST", path("power", "ratings"), body_of(body), idempotency_key, {}
        ))

    def list_prices(self, **query: Unpack[t.ListPricesQuery]) -> t.ListPricesResponse:
        """List prices.

        Query: all.
        Result: hourly_queue, prices, token_prices.
        """
        return cast(t.ListPricesResponse, self._http.get(path("prices"), query))

    def set_price(
        self, body: t.PriceRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.PriceChangedView:
        """Set the price of a GPU model.

        Body: discounts, from, gpu_hour_micros, gpu_model, hours, kind, notice, site, void_quotes.
        Result: gpu_model, index.
        """
        return cast(t.PriceChangedView, self._http.write("POST", path("prices"), body_of(body), idempotency_key, {}))

    def list_queues(self, **query: Unpack[t.ListQueuesQuery]) -> list[t.QueueView]:
        """List queues.

        Query: cursor, limit.
        Result: by_model, cells, effective_policy, extra_gpus, forbids_tolerance, guarantee_gpus, guaranteed_shapes,
          jobs_queued, jobs_running, lend_gpus, limit_gpus, limits, max_priority, max_tolerance_ms, members, min_run_ms,
          name, nodes, order, over, parent, policy, preempts, replica_value_micros, spent_gpu_ms, tenant, used_by_model,
          used_gpus, user_limit_gpus, users, weight.
        """
        return self._http.pages(path("queues"), "queues", query)

    def remove_queue(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.QueueChangedView:
        """Remove a queue that has no jobs.

        Result: index, queue.
        """
        return cast(t.QueueChangedView, self._http.write(
            "DELETE", path("queues", name), body_of(body), idempotency_key, {}
        ))

    def get_queue(self, name: Id) -> t.QueueView:
        """Show a queue.

        Result: by_model, cells, effective_policy, extra_gpus, forbids_tolerance, guarantee_gpus, guaranteed_shapes,
          jobs_queued, jobs_running, lend_gpus, limit_gpus, limits, max_priority, max_tolerance_ms, members, min_run_ms,
          name, nodes, order, over, parent, policy, preempts, replica_value_micros, spent_gpu_ms, tenant, used_by_model,
          used_gpus, user_limit_gpus, users, weight.
        """
        return cast(t.QueueView, self._http.get(path("queues", name), {}))

    def set_queue(
        self, name: Id, body: t.QueueRequest | t.QueueView | File | None = None, *, idempotency_key: Key = None
    ) -> t.QueueChangedView:
        """Create a queue, or change its settings.

        Body: allow_accounts, budget, by_model, checkpoint_on_notice_gpus, default_cpus_per_gpu, default_mem_per_cpu,
          default_mem_per_gpu, default_mem_per_node, default_time, deny_accounts, for_user, guarantee_gpus,
          guaranteed_shapes, idle_share, idle_stop, idle_threshold, idle_warn, lend_gpus, limit_gpus, max_idle_start,
          max_job_gpus, max_job_nodes, max_priority, max_running, max_submitted, max_time, max_tolerance, members,
          min_run, nodes, order, over_budget, parent, preempts, replica_value, tenant, user_budget, user_limit_gpus,
          user_limits, user_max_running, user_max_submitted, weight.
        Result: index, queue.
        """
        return cast(t.QueueChangedView, self._http.write(
            "PATCH", path("queues", name), body_of(body), idempotency_key, {}
        ))

    def get_quote(
        self, body: t.QuoteRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.GetQuoteResponse:
        """Request a quote for a lease.

        Body: before, duration, every, gpu_model, gpus, kind, max_gpu_hour_micros, notice, shape, site, start, times.
        Result: others, power_limit, quote, shares_network, why_not.
        """
        return cast(t.GetQuoteResponse, self._http.write("POST", path("quotes"), body_of(body), idempotency_key, {}))

    def get_report(self, **query: Unpack[t.GetReportQuery]) -> t.ReportView:
        """Report usage, waiting time and goodput.

        Query: by, from, month, queue, team, tenant, to, user.
        Result: rows, total.
        """
        return cast(t.ReportView, self._http.get(path("report"), query))

    def revoke_certificates(
        self, body: t.RevocationRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.IdentityChangedView:
        """Revoke an identity's certificates.

        Body: identity, issued_before.
        Result: identity, index.
        """
        return cast(t.IdentityChangedView, self._http.write(
            "POST", path("revocations"), body_of(body), idempotency_key, {}
        ))

    def list_secrets(self) -> list[t.Secret]:
        """List the names of your secrets.

        Result: name, set_unix_ms.
        """
        return cast(list[t.Secret], self._http.get(path("secrets"), {}))

    def remove_secret(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.SecretRemovedView:
        """Remove a secret.

        Result: index, secret, used_by.
        """
        return cast(t.SecretRemovedView, self._http.write(
            "DELETE", path("secrets", name), body_of(body), idempotency_key, {}
        ))

    def set_secret(
        self, name: Id, body: t.SecretRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.SecretChangedView:
        """Set a secret.

        Body: value.
        Result: index, secret.
        """
        return cast(t.SecretChangedView, self._http.write(
            "PUT", path("secrets", name), body_of(body), idempotency_key, {}
        ))

    def get_status(self) -> t.StatusView:
        """Show the cluster's status and GPU usage.

        Result: applied_index, evictions, gpu_time, gpus, incarnation, jobs_queued, jobs_running, problem_details,
          problems, replica, replicas, simulated, state_hash, term, unix_ms, upkeep, usage, version, violations,
          wal_syncs.
        """
        return cast(t.StatusView, self._http.get(path("status"), {}))

    def list_teams(self, **query: Unpack[t.ListTeamsQuery]) -> list[t.TeamView]:
        """List teams.

        Query: mine, user, cursor, limit.
        Result: guarantee_gpus, is_default, is_member, jobs_queued, jobs_running, leads, limit_gpus, limits,
          may_change_members, members, model_limits, name, parent, queue, requests_per_minute, spent_gpu_ms,
          tokens_per_minute, usage, used_gpus, user_limit_gpus, users, weight.
        """
        return self._http.pages(path("teams"), "teams", query)

    def remove_team(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.TeamChangedView:
        """Remove a team that has no jobs, and its own queue.

        Result: index, name, warnings.
        """
        return cast(t.TeamChangedView, self._http.write(
            "DELETE", path("teams", name), body_of(body), idempotency_key, {}
        ))

    def get_team(self, name: Id) -> t.TeamView:
        """Show a team.

        Result: guarantee_gpus, is_default, is_member, jobs_queued, jobs_running, leads, limit_gpus, limits,
          may_change_members, members, model_limits, name, parent, queue, requests_per_minute, spent_gpu_ms,
          tokens_per_minute, usage, used_gpus, user_limit_gpus, users, weight.
        """
        return cast(t.TeamView, self._http.get(path("teams", name), {}))

    def set_team(
        self, name: Id, body: t.TeamRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.TeamChangedView:
        """Create a team, or change its settings.

        Body: budget, for_user, guarantee_gpus, leads, limit_gpus, max_job_gpus, max_job_nodes, max_running,
          max_submitted, members, model, over_budget, parent, queue, replace_tenant, rpm, tpm, user_budget,
          user_limit_gpus, user_limits, user_max_running, user_max_submitted, weight.
        Result: index, name, warnings.
        """
        return cast(t.TeamChangedView, self._http.write(
            "PATCH", path("teams", name), body_of(body), idempotency_key, {}
        ))

    def change_team_members(
        self, name: Id, body: t.TeamMembersRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.TeamChangedView:
        """Add and remove members of a team.

        Body: add, remove.
        Result: index, name, warnings.
        """
        return cast(t.TeamChangedView, self._http.write(
            "POST", path("teams", name, "members"), body_of(body), idempotency_key, {}
        ))

    def use_team(
        self, name: Id, body: t.UseTeamRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.TeamChangedView:
        """Make a team the default team of a member.

        Body: user.
        Result: index, name, warnings.
        """
        return cast(t.TeamChangedView, self._http.write(
            "POST", path("teams", name, "use"), body_of(body), idempotency_key, {}
        ))

    def list_tokens(self) -> list[t.Token]:
        """List access tokens and invitations.

        Result: daily_cap_micros, expires_unix_ms, name, role, tenant, user.
        """
        return cast(list[t.Token], self._http.get(path("tokens"), {}))

    def create_token(
        self, body: t.TokenRequest | File | None = None, *, idempotency_key: Key = None
    ) -> t.TokenCreatedView:
        """Create an access token, and return its secret.

        Body: daily_cap_micros, name, role, tenant, user, valid_for.
        Result: expires_unix_ms, index, token.
        """
        return cast(t.TokenCreatedView, self._http.write("POST", path("tokens"), body_of(body), idempotency_key, {}))

    def remove_token(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None
    ) -> t.TokenChangedView:
        """Revoke an access token or an invitation.

        Result: index, token.
        """
        return cast(t.TokenChangedView, self._http.write(
            "DELETE", path("tokens", name), body_of(body), idempotency_key, {}
        ))

    def export_usage(self, **query: Unpack[t.ExportUsageQuery]) -> bytes:
        """Export billing records as CloudEvents, one on each line.

        Query: after, tenant.
        """
        return self._http.file(path("usage"), query)

    def list_users(self) -> list[t.User]:
        """List the users who have signed in.

        Result: issuer, name, subject, tenant, unix_user.
        """
        return cast(list[t.User], self._http.get(path("users"), {}))

    def release_user(
        self, name: Id, body: t.EmptyInput | File | None = None, *, idempotency_key: Key = None, **query: Unpack[t.ReleaseUserQuery]
    ) -> t.UserChangedView:
        """Release a user name, and end its logins.

        Query: tenant.
        Result: index, user.
        """
        return cast(t.UserChangedView, self._http.write(
            "DELETE", path("users", name), body_of(body), idempotency_key, query
        ))

    def what_if(self, body: t.WhatIfRequest | File | None = None, *, idempotency_key: Key = None) -> t.WhatIfView:
        """Simulate drains, cancellations and submissions.

        Body: cancel, drain, submit, undrain.
        Result: drained, fillers, idle_after_gpus, idle_before_gpus, index, jobs, leases, open.
        """
        return cast(t.WhatIfView, self._http.write("POST", path("what-if"), body_of(body), idempotency_key, {}))

    def get_identity(self) -> t.WhoAmIResponse:
        """Show your identity and permissions.

        Result: expires_unix_ms, from, is_suspended, member, name, rights, teams, tenant, user.
        """
        return cast(t.WhoAmIResponse, self._http.get(path("whoami"), {}))


class AsyncApi:
    """The methods of `Api` for asyncio."""

    def __init__(self, api: Api) -> None:
        self.export_audit_log = awaitable(api.export_audit_log)
        self.list_batch_files = awaitable(api.list_batch_files)
        self.delete_batch_file = awaitable(api.delete_batch_file)
        self.list_batches = awaitable(api.list_batches)
        self.cancel_batch = awaitable(api.cancel_batch)
        self.list_buyers = awaitable(api.list_buyers)
        self.set_buyer = awaitable(api.set_buyer)
        self.record_correction = awaitable(api.record_correction)
        self.invite_buyer = awaitable(api.invite_buyer)
        self.record_payment = awaitable(api.record_payment)
        self.set_privacy = awaitable(api.set_privacy)
        self.set_buyer_status = awaitable(api.set_buyer_status)
        self.list_reservations = awaitable(api.list_reservations)
        self.reserve_nodes = awaitable(api.reserve_nodes)
        self.cancel_reservation = awaitable(api.cancel_reservation)
        self.get_checks = awaitable(api.get_checks)
        self.get_health_policy = awaitable(api.get_health_policy)
        self.set_health_policy = awaitable(api.set_health_policy)
        self.reset_breaker = awaitable(api.reset_breaker)
        self.get_cluster = awaitable(api.get_cluster)
        self.download_backup = awaitable(api.download_backup)
        self.set_clock = awaitable(api.set_clock)
        self.stream_diagnostics = iterable(api.stream_diagnostics)
        self.transfer_leadership = awaitable(api.transfer_leadership)
        self.remove_replica = awaitable(api.remove_replica)
        self.confirm_restore = awaitable(api.confirm_restore)
        self.set_timing = awaitable(api.set_timing)
        self.create_console_link = awaitable(api.create_console_link)
        self.dry_run = awaitable(api.dry_run)
        self.get_earnings = awaitable(api.get_earnings)
        self.get_fabric = awaitable(api.get_fabric)
        self.set_fabric = awaitable(api.set_fabric)
        self.diff_fabric = awaitable(api.diff_fabric)
        self.list_faults = awaitable(api.list_faults)
        self.report_faults = awaitable(api.report_faults)
        self.stream_occupancy = iterable(api.stream_occupancy)
        self.list_fillers = awaitable(api.list_fillers)
        self.deploy_filler = awaitable(api.deploy_filler)
        self.remove_filler = awaitable(api.remove_filler)
        self.get_filler = awaitable(api.get_filler)
        self.drain_filler = awaitable(api.drain_filler)
        self.get_filler_events = awaitable(api.get_filler_events)
        self.stream_filler_logs = iterable(api.stream_filler_logs)
        self.promote_filler = awaitable(api.promote_filler)
        self.restart_filler = awaitable(api.restart_filler)
        self.roll_back_filler = awaitable(api.roll_back_filler)
        self.scale_filler = awaitable(api.scale_filler)
        self.get_guests = awaitable(api.get_guests)
        self.list_finished_jobs = awaitable(api.list_finished_jobs)
        self.list_idle_jobs = awaitable(api.list_idle_jobs)
        self.get_inventory = awaitable(api.get_inventory)
        self.get_invoice = awaitable(api.get_invoice)
        self.download_invoice = awaitable(api.download_invoice)
        self.change_jobs = awaitable(api.change_jobs)
        self.list_jobs = awaitable(api.list_jobs)
        self.submit_job = awaitable(api.submit_job)
        self.get_job = awaitable(api.get_job)
        self.change_job = awaitable(api.change_job)
        self.cancel_job = awaitable(api.cancel_job)
        self.stream_job_events = iterable(api.stream_job_events)
        self.get_job_gpus = awaitable(api.get_job_gpus)
        self.hold_job = awaitable(api.hold_job)
        self.stream_job_logs = iterable(api.stream_job_logs)
        self.release_job = awaitable(api.release_job)
        self.requeue_job = awaitable(api.requeue_job)
        self.signal_job = awaitable(api.signal_job)
        self.signal_step = awaitable(api.signal_step)
        self.watch_job = iterable(api.watch_job)
        self.explain_job = awaitable(api.explain_job)
        self.list_join_tokens = awaitable(api.list_join_tokens)
        self.create_join_token = awaitable(api.create_join_token)
        self.revoke_join_token = awaitable(api.revoke_join_token)
        self.list_keys = awaitable(api.list_keys)
        self.create_key = awaitable(api.create_key)
        self.get_key = awaitable(api.get_key)
        self.set_key = awaitable(api.set_key)
        self.confirm_key = awaitable(api.confirm_key)
        self.revoke_key = awaitable(api.revoke_key)
        self.get_key_usage = awaitable(api.get_key_usage)
        self.list_leases = awaitable(api.list_leases)
        self.buy_lease = awaitable(api.buy_lease)
        self.preview_lease = awaitable(api.preview_lease)
        self.get_lease = awaitable(api.get_lease)
        self.end_lease = awaitable(api.end_lease)
        self.extend_lease = awaitable(api.extend_lease)
        self.change_lease_keys = awaitable(api.change_lease_keys)
        self.get_ledger = awaitable(api.get_ledger)
        self.list_limits = awaitable(api.list_limits)
        self.get_log_sharing = awaitable(api.get_log_sharing)
        self.set_log_sharing = awaitable(api.set_log_sharing)
        self.log_out = awaitable(api.log_out)
        self.get_market_rules = awaitable(api.get_market_rules)
        self.set_market_rules = awaitable(api.set_market_rules)
        self.replace_market_secret = awaitable(api.replace_market_secret)
        self.list_members = awaitable(api.list_members)
        self.invite_member = awaitable(api.invite_member)
        self.remove_member = awaitable(api.remove_member)
        self.set_member = awaitable(api.set_member)
        self.rotate_member_token = awaitable(api.rotate_member_token)
        self.list_models = awaitable(api.list_models)
        self.alias_model = awaitable(api.alias_model)
        self.price_model = awaitable(api.price_model)
        self.ration_model = awaitable(api.ration_model)
        self.reserve_throughput = awaitable(api.reserve_throughput)
        self.withdraw_model = awaitable(api.withdraw_model)
        self.list_nodes = awaitable(api.list_nodes)
        self.get_node = awaitable(api.get_node)
        self.cordon_node = awaitable(api.cordon_node)
        self.drain_node = awaitable(api.drain_node)
        self.forget_node = awaitable(api.forget_node)
        self.get_node_history = awaitable(api.get_node_history)
        self.repair_node = awaitable(api.repair_node)
        self.test_node = awaitable(api.test_node)
        self.trust_node = awaitable(api.trust_node)
        self.undrain_node = awaitable(api.undrain_node)
        self.list_offers = awaitable(api.list_offers)
        self.plan_job = awaitable(api.plan_job)
        self.get_power = awaitable(api.get_power)
        self.set_power_limit = awaitable(api.set_power_limit)
        self.declare_power = awaitable(api.declare_power)
        self.list_prices = awaitable(api.list_prices)
        self.set_price = awaitable(api.set_price)
        self.list_queues = awaitable(api.list_queues)
        self.remove_queue = awaitable(api.remove_queue)
        self.get_queue = awaitable(api.get_queue)
        self.set_queue = awaitable(api.set_queue)
        self.get_quote = awaitable(api.get_quote)
        self.get_report = awaitable(api.get_report)
        self.revoke_certificates = awaitable(api.revoke_certificates)
        self.list_secrets = awaitable(api.list_secrets)
        self.remove_secret = awaitable(api.remove_secret)
        self.set_secret = awaitable(api.set_secret)
        self.get_status = awaitable(api.get_status)
        self.list_teams = awaitable(api.list_teams)
        self.remove_team = awaitable(api.remove_team)
        self.get_team = awaitable(api.get_team)
        self.set_team = awaitable(api.set_team)
        self.change_team_members = awaitable(api.change_team_members)
        self.use_team = awaitable(api.use_team)
        self.list_tokens = awaitable(api.list_tokens)
        self.create_token = awaitable(api.create_token)
        self.remove_token = awaitable(api.remove_token)
        self.export_usage = awaitable(api.export_usage)
        self.list_users = awaitable(api.list_users)
        self.release_user = awaitable(api.release_user)
        self.what_if = awaitable(api.what_if)
        self.get_identity = awaitable(api.get_identity)
