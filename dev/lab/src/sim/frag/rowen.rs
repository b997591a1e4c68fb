//! Adapts the production core as a placement policy, by submitting and planning each job.

use rowen_server::Core;
use rowen_state::{
    command::{Command, Entry},
    model::{JobId, NodeId, Reply},
    scheduler::jobs::{Control, JobSpec, NodeFilter, Resources, Shape},
};
use rowen_topology::{FabricRecord, NodeRecord};

use super::books::Node;
use super::place::{Place, Policy};
use crate::sim::{START_MS, Single, jobs::plain, world::hello};

/// How many thousandths of a core are one core for Rowen, where jobs ask for whole cores, 65,536 at most.
const CORE_MILLI: u32 = 2;

pub(crate) struct Rowen {
    core: Core,
    index: u64,
    models: Vec<String>,
    ids: Vec<NodeId>,
}

impl Rowen {
    pub(crate) fn new(nodes: &[Node], models: &[String]) -> Rowen {
        let records = (1..).zip(nodes).map(|(number, node)| record(number, node, models));
        let mut rowen =
            Rowen { core: Core::newest(), index: 0, models: models.to_vec(), ids: Vec::new() };
        rowen.apply(Command::SetFabric(FabricRecord {
            nodes: records.collect(),
            ..FabricRecord::default()
        }));
        rowen.ids = rowen.core.cluster().nodes().iter().map(|(id, _)| id).collect();
        for node in rowen.ids.clone() {
            rowen.apply(Command::NodeUp(hello(node)));
        }
        rowen
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry { at_ms: START_MS, principal: "sim".into(), request: None, command };
        self.core
            .apply_entry(self.index, &entry)
            .answer
            .expect("the simulation sends only valid commands")
    }

    fn submit(&mut self, job: &Single) -> JobId {
        match self.apply(Command::SubmitJob(spec(job, &self.models))) {
            Reply::Job(id) => id,
            other => unreachable!("unexpected reply to a job submission: {other:?}"),
        }
    }
}

impl Policy for Rowen {
    fn place(&mut self, _: &[Node], job: &Single, _: usize) -> Option<Place> {
        let id = self.submit(job);
        if let Some(plan) = Core::plan(self.core.cluster()) {
            self.apply(plan);
        }
        let cluster = self.core.cluster();
        let bound = cluster.jobs().get(id).expect("the job was submitted above");
        let Some(allocation) = bound.allocation.and_then(|id| cluster.allocations().get(id)) else {
            self.apply(Command::CancelJob(id));
            return None;
        };
        let task = &allocation.tasks[0];
        let node = self.ids.binary_search(&task.node).expect("the node is in the fabric");
        Some(Place { node, gpus: task.gpus })
    }

    fn hash(&self) -> u128 {
        self.core.cluster().state_hash()
    }
}

fn record(number: usize, node: &Node, models: &[String]) -> NodeRecord {
    NodeRecord {
        name: format!("n{number}"),
        site: "openb".into(),
        rack: String::new(),
        nvlink_domain: None,
        leafs: Vec::new(),
        gpu_model: models[node.model].clone(),
        gpu_count: node.rooms.len() as u16,
        gpu_memory_mib: 1, // not in the trace, and no job asks for it
        nic_model: String::new(),
        cpus: node.cpu_milli / CORE_MILLI,
        memory_mib: node.memory_mib,
        addr: None,
        failure_domains: Default::default(),
        labels: Default::default(),
    }
}

fn spec(job: &Single, models: &[String]) -> JobSpec {
    let gpu_models = match job.models {
        u64::MAX => Vec::new(),
        wanted => {
            let wanted = (0..).zip(models).filter(|(at, _)| wanted >> at & 1 == 1);
            wanted.map(|(_, model)| model.clone()).collect()
        }
    };
    let (gpus, gpu_milli) =
        if job.is_share() { (0, Some(job.gpu_milli)) } else { (job.gpus, None) };
    let resources = Resources {
        gpus,
        gpu_model: None,
        cpus: job.cpu_milli.div_ceil(CORE_MILLI),
        memory_mib: job.memory_mib,
        gpu_milli,
        preemptible: false,
    };
    let nodes = NodeFilter { gpu_models, ..NodeFilter::default() };
    // No policy in this comparison preempts, so no pod may borrow the cores of idle GPUs.
    let control = Box::new(Control {
        never_preemptible: resources.is_cpu_only().into(),
        ..Control::default()
    });
    JobSpec { shape: Shape { nodes, ..Shape::default() }, control, ..plain(1, resources) }
}
