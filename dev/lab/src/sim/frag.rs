//! `rowen sim frag`: measures how many GPUs each policy leaves unused once no more jobs fit.
//!
//! The method follows section 6 of "Beware of Fragmentation" (Weng et al., USENIX ATC 2023). Single-worker jobs are
//! sampled from a workload until they request 100% of the GPUs in total, and then 130%. Jobs never finish. A job that
//! cannot be placed on arrival is dropped, whether or not it requests GPUs. Every policy receives the same jobs and
//! nodes, and the simulation counts the free resources itself.

mod books;
mod place;
mod rowen;

use std::{collections::BTreeMap, fmt, num::NonZeroUsize, str::FromStr, thread};

use rowen_experiment::{Report, ReportMaker, side_by_side};

use self::rowen::Rowen;
use crate::sim::{
    Openb, Progress, Single,
    draws::Draws,
    peers::{Best, BestFit, Clustering, DotProduct, Fgd, Packing, Random},
};

pub(crate) use self::{
    books::{Node, WHOLE_MILLI},
    place::{Place, Policy},
};

/// The unused GPUs are counted when the jobs so far have asked for these percentages of all GPUs.
const ARRIVED: [u64; 2] = [100, 130];
/// The seed of the first run, as in the published ones. The others count up from it.
const FIRST_SEED: u64 = 42;

/// Which policy places the jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FragPolicy {
    /// The production core.
    Rowen,
    /// Fragmentation gradient descent.
    Fgd,
    /// The node on which least is left.
    BestFit,
    /// GPUs that are partly used first.
    Packing,
    /// Jobs that ask for as many GPUs together.
    Clustering,
    /// By the product of what is left of a node and what the job asks.
    DotProduct,
    /// Any node.
    Random,
}

impl FragPolicy {
    /// All, Rowen's first.
    pub const ALL: [FragPolicy; 7] = [
        FragPolicy::Rowen,
        FragPolicy::Fgd,
        FragPolicy::BestFit,
        FragPolicy::Packing,
        FragPolicy::Clustering,
        FragPolicy::DotProduct,
        FragPolicy::Random,
    ];

    fn as_str(self) -> &'static str {
        match self {
            FragPolicy::Rowen => "rowen",
            FragPolicy::Fgd => "fgd",
            FragPolicy::BestFit => "best-fit",
            FragPolicy::Packing => "packing",
            FragPolicy::Clustering => "clustering",
            FragPolicy::DotProduct => "dot-product",
            FragPolicy::Random => "random",
        }
    }
}

impl fmt::Display for FragPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for FragPolicy {
    type Err = String;

    fn from_str(name: &str) -> Result<FragPolicy, String> {
        let known = FragPolicy::ALL.into_iter().find(|policy| policy.as_str() == name);
        known.ok_or_else(|| {
            let names = FragPolicy::ALL.map(FragPolicy::as_str).join(", ");
            format!("unknown policy {name:?}; choose from {names}")
        })
    }
}

/// Plays it with each policy, once for each seed.
pub fn run_frag(
    openb: &Openb,
    policies: &[FragPolicy],
    seeds: u32,
    progress: Progress<'_>,
) -> Report {
    let runs: Vec<(FragPolicy, u64)> = policies
        .iter()
        .flat_map(|policy| (0..u64::from(seeds)).map(|seed| (*policy, FIRST_SEED + seed)))
        .collect();
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let one = |at| {
        let (policy, seed) = runs[at as usize];
        let outcome = run(openb, policy, seed);
        progress(1);
        outcome
    };
    let mut outcomes = Vec::with_capacity(runs.len());
    side_by_side(0..runs.len() as u64, cores, one, |outcome| outcomes.push(outcome));
    let hash = outcomes.iter().fold(0u128, |hash, outcome| hash.wrapping_add(outcome.hash));
    let of = |policy: FragPolicy, figure: &dyn Fn(&Outcome) -> f64| {
        let own = runs.iter().zip(&outcomes).filter(|((other, _), _)| *other == policy);
        mean_and_spread(&own.map(|(_, outcome)| figure(outcome)).collect::<Vec<_>>())
    };
    let mut report = Report::begin("sim frag", "", hash, Vec::new());
    for policy in policies {
        for (at, arrived) in ARRIVED.iter().enumerate() {
            let unallocated = |outcome: &Outcome| outcome.at[at].unallocated_pct;
            let cpu_pods = |outcome: &Outcome| f64::from(outcome.at[at].cpu_pods);
            let beside = |report: ReportMaker, figure: &dyn Fn(&Outcome) -> f64| match *policy
                == FragPolicy::Rowen
                && policies.contains(&FragPolicy::Fgd)
            {
                true => report.beside("fgd", of(FragPolicy::Fgd, figure).0),
                false => report,
            };
            let (mean, spread) = of(*policy, &unallocated);
            report = report.case(&format!("policy={policy} arrived={arrived} seeds={seeds}"));
            report = beside(report.figure("unallocated_pct", mean, "%"), &unallocated);
            report = report.figure("unallocated_spread", spread, "%");
            report = beside(
                report.figure("cpu_pods_placed", of(*policy, &cpu_pods).0, "pods"),
                &cpu_pods,
            );
        }
    }
    report.finish()
}

/// Mean and standard deviation.
fn mean_and_spread(values: &[f64]) -> (f64, f64) {
    let count = values.len().max(1) as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count;
    (mean, variance.sqrt())
}

struct Outcome {
    /// At each of [`ARRIVED`].
    at: [Filled; 2],
    hash: u128,
}

/// How full the cluster is.
struct Filled {
    unallocated_pct: f64,
    /// How many jobs without GPUs have a place.
    cpu_pods: u32,
}

fn run(openb: &Openb, policy: FragPolicy, seed: u64) -> Outcome {
    let mut draws = Draws::new(seed);
    let mut nodes: Vec<Node> = openb.machines.iter().map(Node::new).collect();
    draws.shuffle(&mut nodes);
    let (shapes, jobs) = shapes(&openb.jobs);
    let of_shapes = (nodes.len(), shapes.len());
    let mut policy: Box<dyn Policy> = match policy {
        FragPolicy::Rowen => Box::new(Rowen::new(&nodes, &openb.models)),
        FragPolicy::Fgd => Box::new(Best::new(Fgd::new(&openb.jobs), of_shapes)),
        FragPolicy::BestFit => Box::new(Best::new(BestFit, of_shapes)),
        FragPolicy::Packing => Box::new(Best::new(Packing, of_shapes)),
        FragPolicy::Clustering => Box::new(Best::new(Clustering, of_shapes)),
        FragPolicy::DotProduct => Box::new(Best::new(DotProduct, of_shapes)),
        FragPolicy::Random => Box::new(Random(draws.fork())),
    };
    let all_milli: u64 = nodes.iter().map(Node::free_milli).sum();
    let (mut arrived_milli, mut allocated_milli) = (0, 0);
    let mut refused = vec![false; shapes.len()];
    let mut cpu_pods = 0;
    let at = ARRIVED.map(|percent| {
        while arrived_milli * 100 < all_milli * percent {
            let number = *draws.one_of(&jobs).expect("the workload requests GPUs");
            let job = &shapes[number];
            arrived_milli += job.demand_milli();
            // No job ends, so an equal one that found no place shows that this one finds none.
            if refused[number] {
                continue;
            }
            match (place(&mut *policy, &mut nodes, job, number), job.gpus) {
                (true, 0) => cpu_pods += 1,
                (true, _) => allocated_milli += job.demand_milli(),
                // The next equal job is still tried, because Rowen keeps cores for GPUs only until these have their jobs.
                (false, 0) => {}
                (false, _) => refused[number] = true,
            }
        }
        Filled {
            unallocated_pct: 100.0 * (all_milli - allocated_milli) as f64 / all_milli as f64,
            cpu_pods,
        }
    });
    Outcome { at, hash: policy.hash() }
}

/// Gives a job the place that the policy finds. Returns whether there is one.
fn place(policy: &mut dyn Policy, nodes: &mut [Node], job: &Single, number: usize) -> bool {
    let fits = nodes.iter().any(|node| node.holds(job));
    let found = fits.then(|| policy.place(nodes, job, number)).flatten();
    found.map(|Place { node, gpus }| nodes[node].take(job, gpus)).is_some()
}

/// The different jobs, and for each job of the workload its number among them.
fn shapes(jobs: &[Single]) -> (Vec<Single>, Vec<usize>) {
    let mut numbers = BTreeMap::new();
    let numbered = jobs.iter().map(|job| {
        let next = numbers.len();
        *numbers.entry(*job).or_insert(next)
    });
    let numbered = numbered.collect();
    let mut shapes: Vec<(usize, Single)> =
        numbers.into_iter().map(|(job, number)| (number, job)).collect();
    shapes.sort_unstable();
    (shapes.into_iter().map(|(_, job)| job).collect(), numbered)
}
