//! Presents nodes and queues as Slurm's nodes and partitions.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use rowen_api::v1::{
    DescribeQueuesRequest, FabricNode, JobChoice, JobState, LabelRule, Node, NodeClass, OwnerKind,
    Queue, QueuePolicy,
};
use rowen_client::{CallError, Client};
use tonic::Code;

use crate::{jobs, value::Value};

pub(crate) const DEFAULT_PARTITION: &str = "default";

#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    pub(crate) record: FabricNode,
    pub(crate) partitions: Vec<String>,
    pub(crate) used: Used,
    /// As in `Node`.
    liveness: String,
    duty: String,
    pub(crate) reason: String,
    is_leased: bool,
}

/// The resources of a node that jobs use. Fillers do not count, because they give way to any job.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Used {
    pub(crate) gpus: usize,
    pub(crate) cpus: u64,
    pub(crate) memory_mib: u64,
}

pub(crate) struct Cluster {
    pub(crate) partitions: Vec<String>,
    pub(crate) machines: Vec<Machine>,
    /// The limits and defaults of each partition.
    pub(crate) policies: BTreeMap<String, QueuePolicy>,
}

/// The most nodes of a job in a partition, or the word for no limit.
pub(crate) fn most_nodes(policy: &QueuePolicy, unlimited: &str) -> String {
    if policy.max_job_nodes == 0 { unlimited.to_owned() } else { policy.max_job_nodes.to_string() }
}

/// GPUs as a generic resource, such as `gpu:h100:8`.
pub(crate) fn gres(model: &str, gpus: usize) -> String {
    match model.to_lowercase().replace([' ', ':', ','], "_") {
        _ if gpus == 0 => "(null)".to_owned(),
        model if model.is_empty() => format!("gpu:{gpus}"),
        model => format!("gpu:{model}:{gpus}"),
    }
}

impl Cluster {
    pub(crate) async fn fetch(client: &mut Client) -> Result<Cluster, CallError> {
        let [mut for_fabric, mut for_queues, mut for_jobs] = client.readers().await;
        let (nodes, fabric, queues, used) = tokio::join!(
            client.list_nodes(Default::default()),
            for_fabric.get_fabric(Default::default()),
            for_queues.list_queues(Default::default()),
            host_usage(&mut for_jobs),
        );
        let nodes = match nodes {
            Err(CallError::Refused { status }) if status.code() == Code::PermissionDenied => {
                return Cluster::summary(client).await;
            }
            nodes => nodes?.nodes,
        };
        let (fabric, queues) = (fabric?.fabric.unwrap_or_default(), queues?.queues);
        let mut pools: Vec<(String, Vec<&LabelRule>)> = queues
            .iter()
            .filter_map(|queue| queue.spec.as_ref())
            .map(|spec| (spec.name.clone(), rules(&queues, &spec.name)))
            .collect();
        if pools.is_empty() {
            pools.push((DEFAULT_PARTITION.to_owned(), Vec::new()));
        }
        let mut used = used?;
        let nodes: BTreeMap<&str, &Node> =
            nodes.iter().map(|node| (node.name.as_str(), node)).collect();
        let machine = |mut record: FabricNode| {
            let node = nodes.get(record.name.as_str())?;
            let is_job = |kind: OwnerKind| kind != OwnerKind::Filler;
            let gpus = node.gpus.iter().filter(|slot| {
                slot.owner
                    .iter()
                    .chain(slot.shares.iter().flat_map(|share| &share.owner))
                    .any(|owner| is_job(owner.kind()))
            });
            let partitions = pools
                .iter()
                .filter(|(_, rules)| rules.iter().all(|rule| admits(rule, &record.labels)));
            (record.cpus, record.memory_mib) = (node.cpus, node.memory_mib);
            Some(Machine {
                partitions: partitions.map(|(name, _)| name.clone()).collect(),
                used: Used { gpus: gpus.count(), ..used.remove(&record.name).unwrap_or_default() },
                liveness: node.state.clone(),
                duty: node.duty.clone(),
                reason: node.reason.clone(),
                is_leased: node.lease > 0,
                record,
            })
        };
        let machines = fabric.nodes.into_iter().filter_map(machine).collect();
        let partitions = pools.into_iter().map(|(name, _)| name).collect();
        let policy = |queue: Queue| Some((queue.spec?.name, queue.effective_policy?));
        Ok(Cluster {
            partitions,
            machines,
            policies: queues.into_iter().filter_map(policy).collect(),
        })
    }

    /// The partitions with nameless nodes, for a caller who cannot list nodes.
    async fn summary(client: &mut Client) -> Result<Cluster, CallError> {
        let queues = client.describe_queues(DescribeQueuesRequest::default()).await?.queues;
        let mut machines = Vec::new();
        for queue in &queues {
            for class in queue.classes.iter().cloned() {
                let (nodes, record) = (class.nodes, hardware(class));
                let machine =
                    Machine { record, partitions: vec![queue.queue.clone()], ..Machine::default() };
                machines.extend(std::iter::repeat_n(machine, nodes as usize));
            }
        }
        let partitions = queues.iter().map(|queue| queue.queue.clone()).collect();
        let policies = queues.into_iter().filter_map(|queue| Some((queue.queue, queue.policy?)));
        Ok(Cluster { partitions, machines, policies: policies.collect() })
    }
}

fn hardware(NodeClass { gpu_model, gpus, cpus, memory_mib, .. }: NodeClass) -> FabricNode {
    FabricNode { gpu_model, gpu_count: gpus, cpus, memory_mib, ..FabricNode::default() }
}

async fn host_usage(client: &mut Client) -> Result<BTreeMap<String, Used>, CallError> {
    let states = [JobState::Starting, JobState::Running, JobState::Stopping].map(i32::from).into();
    let mut all: BTreeMap<String, Used> = BTreeMap::new();
    for job in jobs::active(client, JobChoice { states, ..JobChoice::default() }, true).await? {
        for task in &job.tasks {
            let each =
                job.gang_of(task.rank).and_then(|gang| gang.resources.clone()).unwrap_or_default();
            let used = all.entry(task.node.clone()).or_default();
            used.gpus += task.gpus.len();
            used.cpus += u64::from(each.cpus.max(1));
            used.memory_mib += each.memory_mib;
        }
    }
    Ok(all)
}

/// The label rules of a queue and its ancestors.
fn rules<'a>(queues: &'a [Queue], name: &str) -> Vec<&'a LabelRule> {
    let named = |name: &str| {
        queues.iter().filter_map(|queue| queue.spec.as_ref()).find(|spec| spec.name == name)
    };
    let line = std::iter::successors(named(name), |spec| named(&spec.parent));
    line.take(queues.len()).flat_map(|spec| &spec.labels).collect()
}

fn admits(rule: &LabelRule, labels: &BTreeMap<String, String>) -> bool {
    let value = labels.get(&rule.key);
    match rule.test.as_str() {
        "in" => value.is_some_and(|value| rule.values.contains(value)),
        "not-in" => value.is_none_or(|value| !rule.values.contains(value)),
        "exists" => value.is_some(),
        _ => value.is_none(),
    }
}

impl Machine {
    /// The named nodes, for a caller who cannot list nodes. Each must run a job that the caller can see, and only such
    /// jobs count as its allocations.
    pub(crate) async fn of_own_jobs(
        client: &mut Client,
        names: &[String],
    ) -> anyhow::Result<Vec<Machine>> {
        let (usage, mut machines) = (host_usage(client).await?, Vec::new());
        for name in names {
            let missing = || {
                format!(
                    "Node {name} not found among the nodes of your jobs; other nodes require the read-cluster permission"
                )
            };
            let used = *usage.get(name).with_context(missing)?;
            let request = DescribeQueuesRequest { only_nodes: name.clone(), ..Default::default() };
            let mut queues = client.describe_queues(request).await?.queues;
            queues.retain(|queue| !queue.classes.is_empty());
            let class = queues.first().with_context(missing)?.classes[0].clone();
            machines.push(Machine {
                record: FabricNode { name: name.clone(), ..hardware(class) },
                partitions: queues.into_iter().map(|queue| queue.queue).collect(),
                used,
                liveness: "up".to_owned(),
                ..Machine::default()
            });
        }
        Ok(machines)
    }

    /// A node whose size the fabric does not specify counts as having one CPU.
    pub(crate) fn cpus(&self) -> u64 {
        u64::from(self.record.cpus.max(1))
    }

    pub(crate) fn used_cpus(&self) -> u64 {
        self.used.cpus.min(self.cpus())
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.used.gpus > 0 || self.used.cpus > 0
    }

    pub(crate) fn is_drained(&self) -> bool {
        !["", "in service"].contains(&self.duty.as_str())
    }

    pub(crate) fn is_responding(&self) -> bool {
        ["", "up"].contains(&self.liveness.as_str())
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.liveness == "up" && !self.is_drained() && !self.is_leased
    }

    /// The state without its flags, as a short and a long name.
    pub(crate) fn base_state(&self) -> (&'static str, &'static str) {
        let gpus = self.record.gpu_count as usize;
        let is_full = (gpus > 0 && self.used.gpus == gpus)
            || (self.record.cpus > 0 && self.used.cpus >= self.cpus());
        match self.liveness.as_str() {
            "down" => ("down", "down"),
            "" | "unknown" => ("unk", "unknown"),
            _ if self.is_leased => ("resv", "reserved"),
            _ if is_full => ("alloc", "allocated"),
            _ if self.is_busy() => ("mix", "mixed"),
            _ => ("idle", "idle"),
        }
    }

    /// The state that `sinfo` shows.
    pub(crate) fn state(&self, is_long: bool) -> String {
        let (short, long) = match (self.is_drained(), self.is_busy()) {
            (true, true) => ("drng", "draining"),
            (true, false) => ("drain", "drained"),
            _ => self.base_state(),
        };
        format!(
            "{}{}",
            if is_long { long } else { short },
            if self.is_responding() { "" } else { "*" }
        )
    }

    pub(crate) fn gres(&self, gpus: usize) -> String {
        gres(&self.record.gpu_model, gpus)
    }

    /// The words that `--constraint` can use, besides the GPU model.
    pub(crate) fn features(&self) -> Value {
        let labels = self
            .record
            .labels
            .iter()
            .filter(|(key, value)| *value != "false" && !key.contains("partition"));
        let words: BTreeSet<&str> =
            labels.map(|(key, value)| if value == "true" { key } else { value }.as_str()).collect();
        Value::or(Some(&Vec::from_iter(words).join(",")), "(null)")
    }

    pub(crate) fn addr(&self) -> &str {
        if self.record.addr.is_empty() { &self.record.name } else { &self.record.addr }
    }
}

/// The totals of resources, such as `cpu=32,mem=250G,gres/gpu=8`. Zeros are omitted.
pub(crate) fn tres(cpus: u64, memory_mib: u64, nodes: usize, gpus: usize) -> String {
    let all = [
        ("cpu", Value::Number(cpus)),
        ("mem", Value::Memory(memory_mib)),
        ("node", Value::Number(nodes as u64)),
        ("gres/gpu", Value::Number(gpus as u64)),
    ];
    let all = all
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .filter(|text| !text.ends_with("=0"));
    all.collect::<Vec<_>>().join(",")
}
