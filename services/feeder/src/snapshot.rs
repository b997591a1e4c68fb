//! Parses the site's jobs, nodes and reservations, as `squeue`, `sinfo` and `scontrol` print them. Times are Unix times.

use std::collections::{BTreeMap, BTreeSet};

use rowen_spec::sbatch::values::{mib, seconds};

/// The name of every guest job starts with this. [`JOB_FIELDS`] prints no more, so that a name cannot forge a row.
pub(crate) const GUEST_PREFIX: &str = "rowen-guest-";
/// The caller appends `Feature` or `Comment`, which can contain the separator.
pub(crate) const JOB_FIELDS: &str = "JobID:|,ArrayJobID:|,HetJobID:|,ArrayTaskID:|,State:|,Partition:|,UserName:|,Account:|,QOS:|,\
    PriorityLong:|,NodeList:|,ReqNodes:|,SchedNodes:|,NumNodes:|,NumTasks:|,OverSubscribe:|,EligibleTime:|,StartTime:|,\
    EndTime:|,PreemptTime:|,TimeLimit:|,Reservation:|,tres-alloc:|,tres-per-node:|,tres-per-job:|,tres-per-task:|,Reason:|,Name:12|,";
/// From Slurm 26.05, `OverSubscribe` is `NO` for ordinary jobs too. The mark tells the values of its replacement apart.
pub(crate) const EXCLUSIVE_FIELD: (&str, &str) = ("OverSubscribe:|", "Exclusive:!|");
pub(crate) const NODE_FIELDS: &str = "NodeList:|,PartitionName:|,StateComplete:|,Gres:|,GresUsed:|,CPUsState:|,Memory:|,AllocMem:|,Features:";

/// Amounts of trackable resources by Slurm's names, and `jobs`. Memory is in MiB.
pub(crate) type Tres = BTreeMap<String, u64>;

/// The state of the site at one poll.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) now_s: u64,
    /// This feeder's jobs, including those that have ended recently.
    pub(crate) own: Vec<Job>,
    /// All other jobs that this user can see.
    pub(crate) others: Vec<Job>,
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) reservations: Vec<Reservation>,
}

/// Resources on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Size {
    pub(crate) gpus: u64,
    pub(crate) cpus: u64,
    pub(crate) memory_mib: u64,
}

/// A row of `squeue`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Job {
    pub(crate) id: String,
    /// The ID of its heterogeneous job or array, or its own.
    pub(crate) group: String,
    pub(crate) is_heterogeneous: bool,
    /// The number of array tasks that this row stands for, and the most that may run at once.
    pub(crate) copies: (u64, u64),
    pub(crate) state: String,
    pub(crate) reason: String,
    pub(crate) is_guest: bool,
    pub(crate) partitions: Vec<String>,
    pub(crate) user: String,
    pub(crate) account: String,
    pub(crate) qos: String,
    pub(crate) priority: u64,
    pub(crate) reservation: String,
    pub(crate) nodes: Vec<String>,
    pub(crate) required_nodes: Vec<String>,
    /// The nodes that the backfill scheduler has chosen for `start_s`.
    pub(crate) planned_nodes: Vec<String>,
    pub(crate) node_count: u64,
    pub(crate) size: Size,
    pub(crate) gpu_type: String,
    pub(crate) is_exclusive: bool,
    pub(crate) tres: Tres,
    pub(crate) eligible_s: Option<u64>,
    /// For a pending job, Slurm's estimate.
    pub(crate) start_s: Option<u64>,
    pub(crate) end_s: Option<u64>,
    pub(crate) preempt_s: Option<u64>,
    pub(crate) limit_s: Option<u64>,
    /// The comment of this feeder's job, or the constraint of another job.
    pub(crate) last_field: String,
}

/// The rows of `sinfo` for one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) partitions: BTreeSet<String>,
    /// The state and its flags.
    states: Vec<String>,
    /// The number of GPUs of each type. The type can be empty.
    pub(crate) gpus: Vec<(String, u64)>,
    pub(crate) features: Vec<String>,
    pub(crate) total: Size,
    pub(crate) free: Size,
}

pub(crate) struct Reservation {
    pub(crate) name: String,
    pub(crate) nodes: BTreeSet<String>,
    pub(crate) start_s: u64,
    pub(crate) end_s: u64,
}

/// The `KEY=VALUE` items of the cluster, a partition or a reservation.
#[derive(Default)]
pub(crate) struct Settings<'a>(BTreeMap<&'a str, &'a str>);

impl Snapshot {
    /// The start of the first reservation that closes a node to a job in the reservation `own`.
    pub(crate) fn reserved_from_s(&self, node: &str, own: &str) -> Option<u64> {
        let others =
            self.reservations.iter().filter(|one| one.name != own && one.end_s > self.now_s);
        others.filter(|one| one.nodes.contains(node)).map(|one| one.start_s).min()
    }

    /// Whether a job in the reservation `own` is confined to other nodes.
    pub(crate) fn is_outside(&self, node: &str, own: &str) -> bool {
        let mut all = self.reservations.iter();
        all.any(|one| one.name == own && !one.nodes.is_empty() && !one.nodes.contains(node))
    }
}

impl Size {
    pub(crate) fn covers(self, other: Size) -> bool {
        other.minus(self) == Size::default()
    }

    pub(crate) fn minus(self, other: Size) -> Size {
        self.combine(other, u64::saturating_sub)
    }

    pub(crate) fn combine(self, other: Size, with: fn(u64, u64) -> u64) -> Size {
        Size {
            gpus: with(self.gpus, other.gpus),
            cpus: with(self.cpus, other.cpus),
            memory_mib: with(self.memory_mib, other.memory_mib),
        }
    }
}

impl Job {
    pub(crate) fn is_pending(&self) -> bool {
        self.state == "PENDING"
    }

    /// Whether the job has an allocation that counts toward limits.
    pub(crate) fn is_running(&self) -> bool {
        ["RUNNING", "CONFIGURING"].contains(&&*self.state)
    }

    /// The node of a guest. A pending guest names the node that it asks for.
    pub(crate) fn node(&self) -> &str {
        self.nodes.first().or(self.required_nodes.first()).map_or("", String::as_str)
    }
}

impl Node {
    fn has(&self, states: &[&str]) -> bool {
        self.states.iter().any(|state| states.contains(&&**state))
    }

    /// Whether an administrator is waiting for the node to become empty.
    pub(crate) fn is_draining(&self) -> bool {
        self.has(&["drain", "fail", "reboot_requested", "power_down"])
    }

    /// Whether the node accepts jobs now, or will as soon as it responds.
    pub(crate) fn is_in_service(&self) -> bool {
        self.has(&["idle", "mixed", "allocated"])
            && !self.is_draining()
            && !self.has(&["powering_down", "invalid_reg"])
    }

    pub(crate) fn accepts_jobs(&self) -> bool {
        self.is_in_service() && !self.has(&["not_responding", "reboot_issued"])
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.has(&["powered_down", "powering_up"])
    }

    pub(crate) fn is_completing(&self) -> bool {
        self.has(&["completing"])
    }

    /// Evaluates a constraint such as `ib&a100|h100`. One with counts or brackets accepts every node.
    pub(crate) fn satisfies(&self, constraint: &str) -> bool {
        let has = |feature: &str| self.features.iter().any(|own| own == feature);
        constraint.is_empty()
            || constraint.contains(['[', '(', '*'])
            || constraint.split('|').any(|all| all.split(['&', ',']).all(has))
    }
}

impl<'a> Settings<'a> {
    pub(crate) fn parse(items: impl Iterator<Item = &'a str>) -> Self {
        let pairs = items.filter_map(|item| item.split_once('='));
        Settings(pairs.map(|(key, value)| (key.trim(), value.trim())).collect())
    }

    pub(crate) fn get(&self, key: &str) -> &'a str {
        self.0.get(key).copied().unwrap_or("")
    }

    /// Ignores a unit, as in `30 sec`.
    pub(crate) fn number(&self, key: &str) -> u64 {
        number(self.get(key))
    }

    /// Whether a list such as `jobs,users` contains a word.
    pub(crate) fn lists(&self, key: &str, word: &str) -> bool {
        lists(self.get(key), word)
    }
}

pub(crate) fn lists(list: &str, word: &str) -> bool {
    list.split(',').any(|own| own.eq_ignore_ascii_case(word))
}

/// The lines that have `N` fields, without Slurm's placeholders. Sites' wrappers add other lines.
pub(crate) fn rows<const N: usize>(text: &str) -> impl Iterator<Item = [&str; N]> {
    fn field(text: &str) -> &str {
        Some(text.trim()).filter(|text| !["(null)", "N/A"].contains(text)).unwrap_or("")
    }
    text.lines()
        .filter_map(|line| line.splitn(N, '|').map(field).collect::<Vec<_>>().try_into().ok())
}

pub(crate) fn parse_jobs(text: &str) -> Vec<Job> {
    rows(text).filter(|row: &[&str; 29]| number(row[0]) > 0).map(parse_job).collect()
}

fn parse_job(row: [&str; 29]) -> Job {
    let [id, array, het, tasks, state, partitions, user, account, qos, priority, rest @ ..] = row;
    let [nodes, required, planned, node_count, task_count, sharing, rest @ ..] = rest;
    let [eligible, start, end, preempt, limit, reservation, rest @ ..] = rest;
    let [tres, per_node, per_job, per_task, reason, name, last_field] = rest;
    let (node_count, mut tres) = (number(node_count).max(1), parse_tres(tres));
    tres.insert("jobs".into(), 1);
    let amount = |name: &str| tres.get(name).copied().unwrap_or(0);
    // Slurm counts GPUs only if its accounting tracks them.
    let requests = [(per_node, node_count), (per_job, 1), (per_task, number(task_count))];
    let request = requests.into_iter().find_map(|(text, times)| {
        parse_gpus(text).pop().map(|(kind, count)| (kind, count.saturating_mul(times)))
    });
    let (gpu_type, gpus) = request.unwrap_or_default();
    let [gpus, cpus, memory_mib] = [gpus.max(amount("gres/gpu")), amount("cpu"), amount("mem")]
        .map(|total| total.div_ceil(node_count));
    let [eligible_s, start_s, end_s, preempt_s] =
        [eligible, start, end, preempt].map(|time| Some(number(time)).filter(|s| *s > 0));
    Job {
        id: id.into(),
        group: [het, array].into_iter().find(|id| number(id) > 0).unwrap_or(id).into(),
        is_heterogeneous: number(het) > 0,
        copies: count_tasks(tasks),
        state: state.into(),
        reason: reason.into(),
        is_guest: name == GUEST_PREFIX,
        partitions: partitions.split(',').map(str::to_owned).collect(),
        user: user.into(),
        account: account.into(),
        qos: qos.into(),
        priority: number(priority),
        reservation: reservation.into(),
        nodes: hosts(nodes),
        required_nodes: hosts(required),
        planned_nodes: hosts(planned),
        node_count,
        size: Size { gpus, cpus, memory_mib },
        gpu_type,
        is_exclusive: ["NO", "NODE!", "TOPO!"].contains(&sharing),
        tres,
        eligible_s,
        start_s,
        end_s,
        preempt_s,
        limit_s: seconds(limit).ok().flatten(),
        last_field: last_field.into(),
    }
}

pub(crate) fn parse_nodes(text: &str) -> BTreeMap<String, Node> {
    let mut nodes = BTreeMap::<String, Node>::new();
    for [name, partition, state, gres, used, cpus, memory, used_memory, features] in rows(text) {
        let node = nodes.entry(name.into()).or_insert_with(|| {
            let count = |text| parse_gpus(text).iter().map(|(_, count)| count).sum();
            // Allocated, idle, other and all.
            let cpus: Vec<u64> = cpus.split('/').map(number).collect();
            let total =
                Size { gpus: count(gres), cpus: cpus[cpus.len() - 1], memory_mib: number(memory) };
            Node {
                partitions: BTreeSet::new(),
                states: state.split('+').map(str::to_lowercase).collect(),
                gpus: parse_gpus(gres),
                features: features.split(',').map(str::to_owned).collect(),
                total,
                free: total.minus(Size {
                    gpus: count(used),
                    cpus: cpus[0],
                    memory_mib: number(used_memory),
                }),
            }
        });
        node.partitions.insert(partition.into());
    }
    nodes
}

pub(crate) fn parse_reservations(text: &str) -> Vec<Reservation> {
    let all = text.lines().map(|line| Settings::parse(line.split_whitespace()));
    all.map(|one| Reservation {
        name: one.get("ReservationName").into(),
        nodes: hosts(one.get("Nodes")).into_iter().collect(),
        start_s: one.number("StartTime"),
        end_s: one.number("EndTime"),
    })
    .filter(|one| !one.name.is_empty())
    .collect()
}

/// Parses a list such as `cpu=8,mem=1.50G,gres/gpu=2`.
pub(crate) fn parse_tres(text: &str) -> Tres {
    let pairs = text.split(',').filter_map(|item| item.split_once('='));
    let amount = |text: &str| mib(text).unwrap_or(number(text)).min(1 << 40);
    pairs.map(|(name, text)| (name.to_owned(), amount(text))).collect()
}

pub(crate) fn hosts(list: &str) -> Vec<String> {
    let list = Some(list).filter(|list| !["", "(null)"].contains(list));
    list.and_then(|list| rowen_topology::hostlist::expand(list).ok()).unwrap_or_default()
}

/// The digits at the start of a text, or 0. The limit keeps sums and products far from an overflow.
pub(crate) fn number(text: &str) -> u64 {
    let digits = text.split(|c: char| !c.is_ascii_digit()).next().unwrap_or("");
    digits.parse::<u32>().map_or(0, u64::from)
}

/// The types and counts in a list such as `gpu:h100:4(S:0,1),shard:8` or `gres/gpu=2`.
fn parse_gpus(text: &str) -> Vec<(String, u64)> {
    let outside: String = text.split(['(', ')']).step_by(2).collect();
    let item = |item: &str| {
        let mut words = item.split([':', '/', '=']).skip_while(|word| *word == "gres");
        words.next().filter(|name| *name == "gpu")?;
        let mut words: Vec<&str> = words.collect();
        let count = words.pop_if(|word| word.parse::<u32>().is_ok()).map_or(1, number);
        Some((words.first().copied().unwrap_or("").to_owned(), count))
    };
    outside.split(',').filter_map(item).filter(|(_, count)| *count > 0).collect()
}

/// The number of tasks in a list such as `1,4-10:2%3`, and its limit on running tasks.
fn count_tasks(text: &str) -> (u64, u64) {
    let (list, limit) =
        text.split_once('%').map_or((text, u64::MAX), |(list, limit)| (list, number(limit)));
    let count = |range: &str| {
        let (bounds, step) = range.split_once(':').unwrap_or((range, "1"));
        let (first, last) = bounds.split_once('-').unwrap_or((bounds, bounds));
        number(last).saturating_sub(number(first)) / number(step).max(1) + 1
    };
    (list.split(',').map(count).sum(), limit)
}
