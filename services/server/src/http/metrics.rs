//! Prometheus metrics for this replica and for its latest view of the cluster state.
//!
//! Values are computed from the state at scrape time, so they cannot drift from it. As in Kueue, a job is *pending*
//! until it receives its GPUs, and *admitted* afterward.

mod accounts;
mod goodput;
mod latency;
mod ledger;

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use prometheus_client::{
    encoding::text,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Metric, Registry},
};
use rowen_raft::ReplicaMetrics;
use rowen_state::{
    Cluster,
    commerce::{
        Commerce,
        market::{Billed, Lease},
    },
    model::{LeaseKind, NodeId},
    scheduler::{
        accounting::Class,
        care::RepairStage,
        fillers::{Filler, FillerState},
        nodes::{Duty, Liveness, Node},
    },
};

use crate::{
    convert,
    hooks::health::HookStatus,
    monitoring::{Disk, ServerLatencies},
    problem_kind::Kind,
    problems::{self, maintenance::Upkeep},
};

type Labels = Vec<(&'static str, String)>;

/// What Raft does not know of the replica.
pub(crate) struct Own {
    pub(crate) is_leader: bool,
    /// Whether it takes requests.
    pub(crate) is_ready: bool,
    /// See [`crate::leader::state::Leader::disagreements`].
    pub(crate) disagreements: u64,
    /// See [`crate::hooks::Hooks::failed_commands`].
    pub(crate) failed_commands: u64,
    /// The number of live gateways, or 0 if this replica is not the leader.
    pub(crate) gateways: usize,
    /// See [`crate::server::Parts::token_reports`].
    pub(crate) token_reports: u64,
    /// The kind of each entry under *Problems* in `rowen status`.
    pub(crate) problems: Vec<Kind>,
    pub(crate) latencies: ServerLatencies,
    pub(crate) upkeep: Upkeep,
    pub(crate) disk: Option<Disk>,
    pub(crate) node_disks: Vec<(NodeId, rowen_api::v1::DiskStatus)>,
    pub(crate) hooks: Vec<HookStatus>,
}

/// In the format of OpenMetrics 1.0.
pub(crate) fn text(view: &Cluster, replica: &ReplicaMetrics, own: &Own) -> String {
    let mut metrics = Metrics(Registry::with_prefix("rowen"));
    metrics.problems(&own.problems);
    metrics.fleet(view);
    metrics.queues(view);
    metrics.budgets(view, ("queue", ""), view.queues().values());
    metrics.teams(view);
    metrics.fillers(view);
    metrics.market(view);
    metrics.hosting(view, own);
    metrics.health(view);
    metrics.failures(view, own);
    metrics.goodput(view);
    metrics.ledger(view);
    metrics.latencies(replica, &own.latencies);
    metrics.replica(view, replica, own);
    let mut out = String::new();
    text::encode(&mut out, &metrics.0).expect("writing to a string cannot fail");
    out
}

struct Metrics(Registry);

impl Metrics {
    /// Adds up the values of rows with equal labels.
    fn gauge(&mut self, name: &str, help: &str, rows: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in rows {
            family.get_or_create(&labels).inc_by(value);
        }
        self.add(name, help, family);
    }

    /// The same for values that never fall.
    fn counter(&mut self, name: &str, help: &str, rows: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Counter<f64, AtomicU64>>::default();
        for (labels, value) in rows {
            family.get_or_create(&labels).inc_by(value);
        }
        self.add(name, help, family);
    }

    fn add(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register(name, help, metric);
    }

    fn problems(&mut self, problems: &[Kind]) {
        let row = |kind: &Kind, value| (vec![("kind", kind.name().to_owned())], value);
        let zeros = Kind::ALL.iter().map(|kind| row(kind, 0.0));
        let rows = zeros.chain(problems.iter().map(|kind| row(kind, 1.0)));
        self.gauge("problems", "Number of problems that `rowen status` lists, by kind", rows);
    }

    fn fleet(&mut self, view: &Cluster) {
        // The sums come first, because creating the labels for each GPU would dominate a scrape.
        let (mut states, mut gpus) = (BTreeMap::new(), BTreeMap::new());
        for node in view.nodes().values() {
            *states.entry(node_state(view, node)).or_insert(0.0) += 1.0;
            let sums = gpus.entry(&node.gpu_model).or_insert([0_u64; Class::ALL.len()]);
            for gpu in &node.gpus {
                for (sum, milli) in sums.iter_mut().zip(gpu.meter.split_milli) {
                    *sum += u64::from(milli);
                }
            }
        }
        let rows =
            states.into_iter().map(|(state, nodes)| (vec![("state", state.to_owned())], nodes));
        self.gauge("nodes", "Number of nodes by state; only ready nodes receive new tasks", rows);
        let rows = gpus.into_iter().flat_map(|(model, sums)| {
            let split = Class::ALL.into_iter().zip(sums);
            split.filter(|(_, milli)| *milli > 0).map(move |(class, milli)| {
                let model = ("gpu_model", model.clone());
                (vec![("class", class.as_str().to_owned()), model], milli as f64 / 1e3)
            })
        });
        self.gauge("gpus", "Number of GPUs by usage class; shared GPUs count fractionally", rows);
        let times = Class::ALL.into_iter().zip(view.gpu_time_us());
        let rows = times.map(|(class, gpu_us)| {
            (vec![("class", class.as_str().to_owned())], gpu_us as f64 / 1e6)
        });
        self.counter("gpu_seconds", "GPU time by usage class", rows);
        let usage = view.usage().into_iter().map(|(key, gpu_us)| {
            let class = ("class", key.class.as_str().to_owned());
            let labels = vec![class, ("gpu_model", key.gpu_model), ("tenant", key.tenant)];
            (labels, gpu_us as f64 / 1e6)
        });
        self.counter("tenant_gpu_seconds", "GPU time used by each tenant", usage);
    }

    fn queues(&mut self, view: &Cluster) {
        let queue = |name: &str| vec![("queue", name.to_owned())];
        let pending =
            || view.jobs().values().filter(|job| job.is_eligible() && !job.spec.is_extra());
        // A cluster without queues reports the default queue, so that an idle cluster exports zeros.
        let implicit = view.queues().is_empty().then_some("default");
        let names = || view.queues().values().map(|one| one.spec.name.as_str()).chain(implicit);
        let rows = names()
            .map(|name| (queue(name), 0.0))
            .chain(pending().map(|job| (queue(&job.spec.queue), 1.0)));
        self.gauge("pending_jobs", "Number of jobs waiting for GPUs", rows);
        let gpus = pending().map(|job| {
            let milli = job.spec.gpus() * u64::from(job.spec.resources.taken_milli());
            (queue(&job.spec.queue), milli as f64 / 1e3)
        });
        self.gauge("pending_gpus", "Number of GPUs requested by pending jobs", gpus);
        let now_ms = view.now_ms();
        let mut since_ms: BTreeMap<&str, u64> = names().map(|name| (name, now_ms)).collect();
        for job in pending() {
            let first_ms = since_ms.entry(&job.spec.queue).or_insert(now_ms);
            *first_ms = job.queued_ms.min(*first_ms);
        }
        let longest = since_ms
            .into_iter()
            .map(|(name, since_ms)| (queue(name), now_ms.saturating_sub(since_ms) as f64 / 1e3));
        self.gauge(
            "longest_pending_seconds",
            "Wait time of the queue's longest-pending job",
            longest,
        );
        let admitted = view
            .jobs()
            .values()
            .filter(|job| !job.spec.is_replica() && view.workers_of(job.id, job.attempt).is_some());
        let rows = admitted.map(|job| (queue(&job.spec.queue), 1.0));
        self.gauge("admitted_active_jobs", "Number of jobs with allocated GPUs", rows);
        let idle = view.jobs().values().filter_map(|job| {
            let own = view.allocations().get(job.allocation?)?;
            let gpus: u32 = own.tasks.iter().map(|task| task.idle_gpus().count()).sum();
            Some((queue(&job.spec.queue), f64::from(gpus * own.resources.taken_milli()) / 1e3))
        });
        let extras =
            view.running_extras().map(|job| (queue(&job.spec.queue), job.spec.gpus() as f64));
        self.gauge(
            "extra_replica_gpus",
            "Number of GPUs allocated to extra replicas",
            names().map(|name| (queue(name), 0.0)).chain(extras),
        );
        self.gauge("unused_gpus", "Number of GPUs allocated to jobs but unused for an hour", idle);
        let used =
            view.queues().values().map(|one| (queue(&one.spec.name), one.used_of("") as f64));
        let implicit = implicit.map(|name| {
            let attempts =
                view.jobs().values().filter_map(|job| view.allocations().get(job.allocation?));
            let gpus = attempts.flat_map(|own| &own.tasks).map(|task| f64::from(task.gpus.count()));
            (queue(name), gpus.sum())
        });
        self.gauge(
            "queue_gpus",
            "Number of GPUs allocated to jobs in the queue and its child queues",
            used.chain(implicit),
        );
    }

    fn fillers(&mut self, view: &Cluster) {
        let each = |value: &dyn Fn(&Filler) -> u64| {
            let row = |filler: &Filler| {
                (vec![("filler", filler.spec.name.clone())], value(filler) as f64)
            };
            view.fillers().values().map(row).collect::<Vec<_>>()
        };
        self.gauge(
            "filler_instances",
            "Number of filler instances",
            each(&|one| one.instances.len() as u64),
        );
        for (name, help, states) in [
            (
                "filler_ready_instances",
                "Number of instances published as endpoints",
                &["ready"][..],
            ),
            (
                "filler_warming_instances",
                "Number of instances that have not become ready yet",
                &["pending", "warming"],
            ),
            (
                "filler_unready_instances",
                "Number of previously ready instances whose probes are failing",
                &["unready"],
            ),
        ] {
            let count = |filler: &Filler| {
                let all =
                    view.instances_of(filler).map(|one| convert::instance_state(view, filler, one));
                all.filter(|state| states.contains(state)).count() as u64
            };
            self.gauge(name, help, each(&count));
        }
        let asked = |filler: &Filler, count: u32| {
            if filler.state == FillerState::Active { count.into() } else { 0 }
        };
        let (least, most) = (
            each(&|one| asked(one, one.min_instances())),
            each(&|one| asked(one, one.max_instances())),
        );
        self.gauge(
            "filler_min_instances",
            "Minimum number of instances; 0 while the filler is drained",
            least,
        );
        self.gauge(
            "filler_wanted_instances",
            "Maximum number of instances, or the number that autoscaling requests; 0 while the filler is drained",
            most,
        );
        self.counter(
            "filler_evictions",
            "Number of instances evicted by gangs",
            each(&|one| one.evictions),
        );
        self.counter(
            "filler_restarts",
            "Number of instances that failed or hung",
            each(&|one| one.rollout.restarts),
        );
        let evictions = [(Labels::new(), view.meta().evictions as f64)];
        self.counter(
            "evictions",
            "Number of allocations evicted because a gang needed their GPUs",
            evictions,
        );
        let breaches = view
            .reservations()
            .values()
            .map(|one| (vec![("reservation", one.spec.name.clone())], one.breaches as f64));
        self.counter(
            "reservation_breaches",
            "Number of reservation windows in which reserved capacity was unavailable",
            breaches,
        );
    }

    fn market(&mut self, view: &Cluster) {
        let by_kind = |value: &dyn Fn(&Lease) -> f64| {
            let label = |kind: LeaseKind| vec![("kind", kind.as_str().to_owned())];
            let each = view
                .commerce()
                .leases()
                .values()
                .filter(|lease| lease.phase.serves())
                .map(|lease| (label(lease.kind), value(lease)));
            LeaseKind::ALL
                .map(|kind| (label(kind), 0.0))
                .into_iter()
                .chain(each)
                .collect::<Vec<_>>()
        };
        self.gauge(
            "leased_gpus",
            "Number of GPUs currently leased to buyers",
            by_kind(&|lease| lease.gpus.into()),
        );
        let help = "Number of leased GPUs that are not in service";
        self.gauge("lease_breach_gpus", help, by_kind(&|lease| lease.missing_gpus().into()));
        let rate = |lease: &Lease| lease.micros_an_hour(view.now_ms()) as f64 / 1e6;
        self.gauge(
            "lease_dollars_per_hour",
            "Current lease revenue, before credits",
            by_kind(&rate),
        );
        let billed = [Billed::Usage, Billed::Shortfall, Billed::Credit].map(|billed| {
            let priced_ms = view
                .commerce()
                .buyers()
                .values()
                .map(|buyer| buyer.ledger.priced_ms[billed as usize])
                .sum();
            (
                vec![("charge", billed.as_str().to_owned())],
                rowen_state::commerce::market::micros(priced_ms) as f64 / 1e6,
            )
        });
        self.counter(
            "billed_dollars",
            "Total amount in billing records; credits are deducted from invoices",
            billed,
        );
        let late = Commerce::moving_nodes(view)
            .filter(|node| node.sold.as_ref().is_some_and(|tenure| tenure.is_late));
        self.gauge(
            "nodes_late",
            "Number of nodes whose deprovisioning has exceeded its time limit",
            [(Labels::new(), late.count() as f64)],
        );
    }

    fn hosting(&mut self, view: &Cluster, own: &Own) {
        let help = "Number of gateways in contact with this replica; 0 unless it is the leader";
        self.gauge("live_gateways", help, [(Labels::new(), own.gateways as f64)]);
        let help = "Number of usage reports from gateways that this replica has committed";
        self.counter("token_reports", help, [(Labels::new(), own.token_reports as f64)]);
        let mut keys: BTreeMap<&str, f64> = BTreeMap::new();
        for key in view.commerce().keys().values() {
            *keys.entry(key.state(view.now_ms()).as_str()).or_default() += 1.0;
        }
        let rows =
            keys.into_iter().map(|(state, count)| (vec![("state", state.to_owned())], count));
        self.gauge("api_keys", "Number of API keys by state", rows);
    }

    fn health(&mut self, view: &Cluster) {
        let status = convert::care::health_status(view);
        let is_tripped = f64::from(status.breaker_tripped_unix_ms.is_some());
        self.gauge(
            "health_breaker_tripped",
            "1 if the circuit breaker has tripped",
            [(Labels::new(), is_tripped)],
        );
        let stages = RepairStage::NAMED.iter().map(|(name, _)| *name);
        let rows = stages.chain(["probation", "suspect"]).map(|health| {
            let nodes = status.nodes.iter().filter(|node| node.health == health).count();
            (vec![("health", health.to_owned())], nodes as f64)
        });
        self.gauge(
            "unhealthy_nodes",
            "Number of nodes that are in repair, on probation or suspect",
            rows,
        );
        let rows = status
            .checks
            .into_iter()
            .map(|check| (vec![("check", check.name)], f64::from(check.critical_nodes)));
        self.gauge(
            "check_critical_nodes",
            "Number of nodes on which a health check is critical",
            rows,
        );
    }

    fn failures(&mut self, view: &Cluster, own: &Own) {
        let (counts, row) = (*view.meta().failures, |value: u64| (Labels::new(), value as f64));
        self.counter(
            "failed_jobs",
            "Number of jobs and array tasks that failed",
            [row(counts.jobs)],
        );
        let help = "Number of jobs' tasks that an agent could not launch";
        self.counter("failed_launches", help, [row(counts.launches)]);
        let help = "Number of attempts that missed their job's progress deadline";
        self.counter("job_hangs", help, [row(counts.hangs)]);
        let each = |value: fn(&HookStatus) -> u64| {
            own.hooks
                .iter()
                .map(move |hook| (vec![("hook", hook.name.to_owned())], value(hook) as f64))
        };
        let help = "Number of failed runs of an event hook on this replica";
        self.counter("hook_failures", help, each(|hook| hook.health.failures));
        let help = "Number of events that this replica dropped because their hook kept failing";
        self.counter("hook_dropped_events", help, each(|hook| hook.health.dropped_events));
        let help = "Number of events waiting for their hook";
        self.gauge("hook_backlog_events", help, each(|hook| hook.backlog));
        let help = "Available space on the file system of this replica's data directory";
        self.gauge("disk_free_bytes", help, own.disk.map(|disk| row(disk.free_bytes)));
        let help = "Size of the file system of this replica's data directory";
        self.gauge("disk_size_bytes", help, own.disk.map(|disk| row(disk.size_bytes)));
        let help = "Available space in the agent's directory, for the 20 nodes that have the least";
        let nodes = crate::problems::node_disks::fullest(view, own.node_disks.clone()).into_iter();
        let rows = nodes.map(|(node, bytes)| (vec![("node", node)], bytes as f64));
        self.gauge("node_disk_free_bytes", help, rows);
    }

    fn replica(&mut self, view: &Cluster, replica: &ReplicaMetrics, own: &Own) {
        let mut one = |name: &str, help: &str, value: u64| {
            self.gauge(name, help, [(Labels::new(), value as f64)]);
        };
        one("ready", "Whether this replica accepts requests", own.is_ready.into());
        one("raft_is_leader", "Whether this replica is the leader", own.is_leader.into());
        one("raft_members", "Number of replicas in the cluster", replica.members.len() as u64);
        one("raft_term", "Latest Raft term seen by this replica", replica.term);
        one(
            "raft_last_log_index",
            "Index of the last entry in this replica's log",
            replica.last_log.unwrap_or(0),
        );
        one(
            "raft_committed_index",
            "Index of the last committed log entry",
            replica.committed.unwrap_or(0),
        );
        one(
            "raft_applied_index",
            "Index of the last entry that this replica has applied",
            replica.applied.unwrap_or(0),
        );
        one(
            "raft_snapshot_index",
            "Index of the last entry included in the latest snapshot",
            replica.snapshot.unwrap_or(0),
        );
        one(
            "raft_recovering",
            "Whether this replica is recovering log entries lost in a power failure",
            replica.recovering.into(),
        );
        one(
            "cluster_version",
            "Cluster version, which determines the log format",
            view.meta().version.into(),
        );
        let disagreements = [(Labels::new(), own.disagreements as f64)];
        let help = "Number of scheduling decisions rejected although the state had not changed; \
             indicates a bug in Rowen";
        self.counter("planner_disagreements", help, disagreements);
        let failed = [(Labels::new(), own.failed_commands as f64)];
        self.counter(
            "lease_command_failures",
            "Number of failed provisioning and deprovisioning hooks",
            failed,
        );
        let syncs = [(Labels::new(), replica.sync_count as f64)];
        self.counter("raft_syncs", "Number of times the log was synced to disk", syncs);
        let behind = [(Labels::new(), own.upkeep.clock_behind_s as f64)];
        let help = "How far the cluster clock is behind this replica's system clock";
        self.gauge("clock_behind_seconds", help, behind);
        let ahead = [(Labels::new(), own.upkeep.clock_ahead_s(view) as f64)];
        let help = "How far the cluster clock is ahead of this replica's system clock";
        self.gauge("clock_ahead_seconds", help, ahead);
        let written = own.upkeep.backup_s.map(|written_s| (Labels::new(), written_s as f64));
        let help = "Time of this replica's last hourly backup, or its start time if it has none";
        self.gauge("backup_timestamp_seconds", help, written);
        let suspects = [(Labels::new(), own.upkeep.suspects.len() as f64)];
        let help = "Number of nodes on which jobs of several users failed and then ran elsewhere";
        self.gauge("nodes_suspect", help, suspects);
        let ends = own.upkeep.first_ends().into_iter();
        let ends =
            ends.map(|(role, end_s)| (vec![("role", role.as_str().to_owned())], end_s as f64));
        self.gauge(
            "certificate_expires_timestamp_seconds",
            "Earliest certificate expiry among this replica and its agents, operators and gateways",
            ends,
        );
        let ending = own.upkeep.ending().into_iter();
        let ending = ending
            .map(|(role, count)| (vec![("role", role.as_str().to_owned())], f64::from(count)));
        self.gauge(
            "certificates_ending",
            "Number of certificates due for renewal among this replica and its agents, operators and gateways",
            ending,
        );
        let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
        self.gauge("build_info", "The version of Rowen that this replica runs", [(version, 1.0)]);
    }
}

/// Only nodes that are `ready` get new tasks.
fn node_state(view: &Cluster, node: &Node) -> &'static str {
    match (node.liveness, node.duty) {
        _ if node.sold.is_some() && !problems::is_down(view, node) => "leased",
        _ if node.is_absent() => "absent",
        (Liveness::Unknown, _) => "never_came",
        (Liveness::Lost, _) => "lost",
        (Liveness::Silent, _) => "silent",
        (Liveness::Up, Duty::InService) => "ready",
        (Liveness::Up, _) => "cordoned",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rowen_api::v1;
    use rowen_state::{
        command::{Command, Entry},
        model::NodeId,
        scheduler::queues::{QueueSpec, ReservationSpec},
    };
    use rowen_topology::drawing;

    use super::*;

    /// The metrics of a cluster with a job, a filler, a queue and a reservation.
    fn scraped() -> String {
        let resources = Some(v1::Resources { gpus: 2, ..Default::default() });
        let filler = v1::FillerSpec {
            name: "chat".into(),
            tenant: "lab".into(),
            resources: resources.clone(),
            max_instances: 1,
            command: vec!["true".into()],
            ..Default::default()
        };
        let job = v1::JobSpec {
            name: "train".into(),
            queue: "lab".into(),
            workers: 3,
            resources,
            command: vec!["true".into()],
            ..Default::default()
        };
        let mut cluster = Cluster::newest();
        let mut apply = |command| {
            let (index, at_ms) = (cluster.applied() + 1, 1_000_000);
            let entry = Entry { at_ms, principal: "test".into(), request: None, command };
            cluster.apply(index, &entry).answer.unwrap().unwrap();
        };
        apply(Command::SetFabric(drawing::parse("block a: n1 x2\nblock b: n2 x2").unwrap()));
        apply(Command::SetQueue(QueueSpec::named("lab")));
        apply(Command::DeployFiller(convert::filler_spec_from_proto(filler).unwrap()));
        apply(Command::SubmitJob(convert::job_spec_from_proto(job).unwrap()));
        apply(Command::Reserve(ReservationSpec {
            name: "disks".into(),
            queue: None,
            shape: None,
            nodes: vec![NodeId(1)],
            start_ms: Some(9_000_000),
            duration_ms: 600_000,
            every_ms: None,
            keep_empty_ms: 0,
            evicts: true,
        }));
        let syncs = rowen_raft::Histogram::default();
        [2, 20].into_iter().for_each(|ms| syncs.record(std::time::Duration::from_millis(ms)));
        let replica =
            ReplicaMetrics { term: 7, sync_latencies: syncs.read(), ..Default::default() };
        let upkeep = Upkeep::sample();
        text(
            &cluster,
            &replica,
            &Own {
                is_leader: true,
                is_ready: true,
                disagreements: 0,
                failed_commands: 0,
                gateways: 2,
                token_reports: 5,
                disk: Some(Disk { free_bytes: 1, size_bytes: 8 }),
                node_disks: vec![(
                    NodeId(1),
                    rowen_api::v1::DiskStatus { total_bytes: 8, ..Default::default() },
                )],
                hooks: vec![HookStatus {
                    name: "on_job_end",
                    backlog: 4,
                    health: Default::default(),
                }],
                problems: vec![Kind::ReplicaDown, Kind::ReplicaDown],
                latencies: Default::default(),
                upkeep,
            },
        )
    }

    #[test]
    fn what_is_asked_for_is_there() {
        let text = scraped();
        for line in [
            "rowen_nodes{state=\"never_came\"} 2.0",
            "rowen_gpus{class=\"down\",gpu_model=\"H100\"} 4.0",
            "rowen_filler_instances{filler=\"chat\"} 0.0",
            "rowen_filler_ready_instances{filler=\"chat\"} 0.0",
            "rowen_filler_wanted_instances{filler=\"chat\"} 1.0",
            "rowen_filler_restarts_total{filler=\"chat\"} 0.0",
            "rowen_evictions_total 0.0",
            "rowen_planner_disagreements_total 0.0",
            "rowen_pending_jobs{queue=\"lab\"} 1.0",
            "rowen_pending_gpus{queue=\"lab\"} 6.0",
            "rowen_longest_pending_seconds{queue=\"lab\"} 0.0",
            "rowen_problems{kind=\"replica_down\"} 2.0",
            "rowen_problems{kind=\"no_quorum\"} 0.0",
            "rowen_raft_sync_duration_seconds_bucket{le=\"0.001\"} 0",
            "rowen_raft_sync_duration_seconds_bucket{le=\"0.01\"} 1",
            "rowen_raft_sync_duration_seconds_bucket{le=\"+Inf\"} 2",
            "rowen_raft_sync_duration_seconds_sum 0.022",
            "rowen_clock_ahead_seconds 1000.0",
            "rowen_month_gpu_seconds{outcome=\"lost\"} 0.0",
            "rowen_raft_term 7.0",
            "rowen_disk_free_bytes 1.0",
            "rowen_hook_backlog_events{hook=\"on_job_end\"} 4.0",
            "rowen_live_gateways 2.0",
            "rowen_token_reports_total 5.0",
        ] {
            assert!(text.lines().any(|own| own == line), "{line} is missing of\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn a_cluster_without_queues_reports_the_default_queue() {
        let mut metrics = Metrics(Registry::default());
        metrics.queues(&Cluster::newest());
        let mut out = String::new();
        text::encode(&mut out, &metrics.0).unwrap();
        for name in ["pending_jobs", "longest_pending_seconds", "queue_gpus"] {
            assert!(out.contains(&format!("\n{name}{{queue=\"default\"}} 0.0")), "{out}");
        }
    }

    /// With an old name, a dashboard would show an empty plot, and an alert would never fire.
    #[test]
    fn what_ships_in_deploy_asks_for_nothing_else() {
        let text = scraped();
        let families = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let names: BTreeSet<String> = families
            .map(|line| {
                let (name, kind) = line.split_once(' ').unwrap();
                match kind {
                    "counter" => format!("{name}_total"),
                    "histogram" => format!("{name}_bucket"),
                    _ => name.to_owned(),
                }
            })
            .collect();
        for file in [
            include_str!("../../../../deploy/prometheus/alerts.yml"),
            include_str!("../../../../deploy/grafana/rowen.json"),
        ] {
            let words = file.split(|c: char| !c.is_ascii_lowercase() && c != '_');
            let asked: BTreeSet<&str> =
                words.filter(|word| word.starts_with("rowen_") && *word != "rowen_").collect();
            assert!(asked.len() >= 5, "{asked:?}");
            let unknown: Vec<_> = asked.iter().filter(|name| !names.contains(**name)).collect();
            assert!(unknown.is_empty(), "{unknown:?}; there are {names:?}");
        }
    }
}
