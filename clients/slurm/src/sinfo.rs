//! `sinfo`: lists partitions and nodes. Nodes that agree in all shown fields share a line.

use std::collections::{BTreeMap, BTreeSet};

use clap::Parser;
use rowen_api::v1::QueuePolicy;
use rowen_spec::sbatch::site_name;
use rowen_topology::hostlist;

use crate::{
    Command, Outcome,
    columns::{Field, Layout},
    nodes::{Cluster, DEFAULT_PARTITION, Machine},
    print,
    value::{Value, timestamp_line},
};

/// List partitions and nodes.
#[derive(Debug, Parser)]
struct Args {
    /// Select these nodes.
    #[arg(short, long)]
    nodes: Option<String>,
    /// Select these partitions.
    #[arg(short, long, value_delimiter = ',', env = "SINFO_PARTITION")]
    partition: Vec<String>,
    /// Select these node states.
    #[arg(short = 't', long, value_delimiter = ',')]
    states: Vec<String>,
    /// Select the nodes that do not respond.
    #[arg(short, long)]
    dead: bool,
    /// Select the nodes that respond.
    #[arg(short, long)]
    responding: bool,
    /// List each node on its own line.
    #[arg(short = 'N', long = "Node")]
    by_node: bool,
    /// List the reasons why nodes are down or drained.
    #[arg(short = 'R', long)]
    list_reasons: bool,
    /// List each partition on one line.
    #[arg(short, long)]
    summarize: bool,
    /// Do not combine nodes of different sizes.
    #[arg(short, long)]
    exact: bool,
    /// Show more columns.
    #[arg(short, long)]
    long: bool,
    /// Columns by letter, such as "%P %G".
    #[arg(short = 'o', long, allow_hyphen_values = true)]
    format: Option<String>,
    /// Columns by name, such as Partition,Gres:30.
    #[arg(short = 'O', long = "Format")]
    named_format: Option<String>,
    /// Omit the header.
    #[arg(short = 'h', long)]
    noheader: bool,
    #[arg(short = 'S', long, hide = true, allow_hyphen_values = true)]
    sort: Option<String>,
    #[arg(short = 'M', long, alias = "cluster", hide = true)]
    clusters: Option<String>,
    #[arg(short = 'a', long, short_alias = 'v', aliases = ["hide", "local", "noconvert", "verbose"], hide = true, action = clap::ArgAction::Count)]
    all: u8,
}

/// How a field gets its value.
enum Get {
    /// From the partition. Nodes share a line only if the value is equal.
    Partition(fn(&str) -> Value),
    /// A time limit of the partition in milliseconds, and the word for none. The same rule applies.
    Limit(fn(&QueuePolicy) -> u64, &'static str),
    /// From the partition's policy, with the same rule.
    Policy(fn(&QueuePolicy) -> Value),
    /// From a node, with the same rule.
    Node(fn(&Machine) -> Value),
    /// The smallest value of the nodes, followed by `+` if they differ.
    Size(fn(&Machine) -> u64),
    /// From all nodes of the line.
    Total(fn(&[&Machine]) -> Value),
}

const fn field(letter: char, name: &'static str, title: &'static str, get: Get) -> Field<Get> {
    Field { letter, name, title, get }
}

#[rustfmt::skip]
const FIELDS: &[Field<Get>] = &[
    field('a', "Available", "AVAIL", Get::Partition(|_| "up".into())),
    field('A', "NodeAI", "NODES(A/I)", Get::Total(|all| tally(all, 2, |node| (node.is_busy().into(), 1)))),
    field('b', "features_act", "ACTIVE_FEATURES", Get::Node(Machine::features)),
    field('c', "CPUs", "CPUS", Get::Size(Machine::cpus)),
    field('C', "CPUsState", "CPUS(A/I/O/T)", Get::Total(|all| tally(all, 4, |node| (node.used_cpus(), node.cpus())))),
    field('d', "Disk", "TMP_DISK", Get::Size(|_| 0)),
    field('D', "Nodes", "NODES", Get::Total(|all| Value::Number(all.len() as u64))),
    field('e', "FreeMem", "FREE_MEM", Get::Size(|node| node.record.memory_mib.saturating_sub(node.used.memory_mib))),
    field('E', "Reason", "REASON", Get::Node(|node| Value::or(Some(&node.reason), "none"))),
    field('f', "Features", "AVAIL_FEATURES", Get::Node(Machine::features)),
    field('F', "NodeAIOT", "NODES(A/I/O/T)", Get::Total(|all| tally(all, 4, |node| (node.is_busy().into(), 1)))),
    field('g', "Groups", "GROUPS", Get::Partition(|_| "all".into())),
    field('G', "Gres", "GRES", Get::Node(|node| node.gres(node.record.gpu_count as usize).into())),
    field('h', "OverSubscribe", "OVERSUBSCRIBE", Get::Partition(|_| "NO".into())),
    field('H', "TimeStamp", "TIMESTAMP", Get::Node(|_| "Unknown".into())),
    field('l', "Time", "TIMELIMIT", Get::Limit(|policy| policy.max_time_ms, "infinite")),
    field('L', "DefaultTime", "DEFAULTTIME", Get::Limit(|policy| policy.default_time_ms, "n/a")),
    field('m', "Memory", "MEMORY", Get::Size(|node| node.record.memory_mib)),
    field('n', "NodeHost", "HOSTNAMES", Get::Node(|node| node.record.name.as_str().into())),
    field('N', "NodeList", "NODELIST", Get::Total(node_list)),
    field('o', "NodeAddr", "NODE_ADDR", Get::Node(|node| node.addr().into())),
    field('O', "CPUsLoad", "CPU_LOAD", Get::Node(|_| "N/A".into())),
    field('P', "Partition", "PARTITION", Get::Partition(|name| format!("{name}{}", if name == DEFAULT_PARTITION { "*" } else { "" }).into())),
    field('r', "Root", "ROOT", Get::Partition(|_| "no".into())),
    field('R', "PartitionName", "PARTITION", Get::Partition(|name| name.into())),
    field('s', "Size", "JOB_SIZE", Get::Policy(|policy| format!("1-{}", crate::nodes::most_nodes(policy, "infinite")).into())),
    field('t', "StateCompact", "STATE", Get::Node(|node| node.state(false).into())),
    field('T', "StateLong", "STATE", Get::Node(|node| node.state(true).into())),
    field('u', "User", "USER", Get::Node(|_| "Unknown".into())),
    field('w', "Weight", "WEIGHT", Get::Size(|_| 1)),
    field('X', "Sockets", "SOCKETS", Get::Size(|_| 1)),
    field('Y', "Cores", "CORES", Get::Size(Machine::cpus)),
    field('z', "SocketCoreThread", "S:C:T", Get::Node(|node| format!("1:{}:1", node.cpus()).into())),
    field('Z', "Threads", "THREADS", Get::Size(|_| 1)),
    field(' ', "AllocMem", "ALLOCMEM", Get::Node(|node| Value::Number(node.used.memory_mib))),
    field(' ', "Cluster", "CLUSTER", Get::Partition(|_| crate::CLUSTER.into())),
    field(' ', "Comment", "COMMENT", Get::Node(|_| "(null)".into())),
    field(' ', "MaxCPUsPerNode", "MAX_CPUS_PER_NODE", Get::Partition(|_| "UNLIMITED".into())),
    field(' ', "StateComplete", "STATECOMPLETE", Get::Node(complete_state)),
    field(' ', "Version", "VERSION", Get::Node(|_| crate::VERSION.into())),
    field(' ', "GresUsed", "GRES_USED", Get::Node(|node| if node.used.gpus == 0 { "gpu:0".into() } else { node.gres(node.used.gpus).into() })),
];

fn complete_state(node: &Machine) -> Value {
    let flags = [(node.is_drained(), "+drain"), (!node.is_responding(), "+not_responding")];
    let flags = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag));
    flags.fold(node.base_state().1.to_owned(), |state, flag| state + flag).into()
}

/// A partition and some of its nodes.
type Line<'a> = (&'a str, Vec<&'a Machine>);

pub(crate) async fn run(command: &mut Command) -> Outcome {
    let args: Args = command.parse()?;
    let mut layout = layout(&args)?;
    let cluster = Cluster::fetch(&mut command.client).await?;
    let lines = lines(&args, &layout, &cluster)?;
    for column in layout.columns.iter_mut().filter(|column| column.is_fitted) {
        let widths = lines.iter().map(|line| value(column.field, line, &cluster).to_string().len());
        column.width = widths.fold(column.field.title.len(), usize::max);
    }
    let mut out = String::new();
    if !args.noheader {
        out.extend(args.long.then(timestamp_line));
        layout.header(&mut out);
    }
    lines.iter().for_each(|line| layout.row(&mut out, |field| value(field, line, &cluster)));
    print(&out)
}

fn layout(args: &Args) -> anyhow::Result<Layout<Get>> {
    if let Some(format) = &args.named_format {
        return Layout::of_names(format, FIELDS);
    }
    let usual = match (args.summarize, args.list_reasons, args.by_node, args.long) {
        (true, ..) => "%#P %.5a %.10l %.16F %N",
        (_, true, ..) => "%20E %9u %19H %N",
        (_, _, true, true) => "%#N %.6D %#P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E",
        (_, _, true, false) => "%#N %.6D %#P %6t",
        (.., true) => "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N",
        _ => "%#P %.5a %.10l %.6D %.6t %N",
    };
    Layout::of_letters(
        &args
            .format
            .clone()
            .or_else(|| crate::variable("SINFO_FORMAT"))
            .unwrap_or_else(|| usual.to_owned()),
        FIELDS,
    )
}

fn lines<'a>(
    args: &Args,
    layout: &Layout<Get>,
    cluster: &'a Cluster,
) -> anyhow::Result<Vec<Line<'a>>> {
    let names: Option<BTreeSet<String>> =
        args.nodes.as_deref().map(crate::host_file::expand).transpose()?.map(BTreeSet::from_iter);
    let has_state = |node: &Machine| {
        let own = [node.state(false), node.state(true), node.base_state().1.to_owned()];
        let is_own = |wanted: String| {
            own.iter().any(|own| own.trim_end_matches('*') == wanted)
                || (wanted == "drain" && node.is_drained())
        };
        args.states.is_empty() || args.states.iter().map(|state| state.to_lowercase()).any(is_own)
    };
    let is_selected = |node: &&Machine| {
        names.as_ref().is_none_or(|names| names.contains(&node.record.name))
            && has_state(node)
            && if node.is_responding() { !args.dead } else { !args.responding }
            && (!args.list_reasons || node.is_drained() || !node.is_responding())
    };
    let wanted: Vec<String> = args.partition.iter().map(|name| site_name(name)).collect();
    let shows_partition =
        layout.columns.iter().any(|column| matches!(column.field.letter, 'P' | 'R'));
    let (mut lines, mut positions, mut seen) =
        (Vec::<Line<'_>>::new(), BTreeMap::new(), BTreeSet::new());
    for partition in
        cluster.partitions.iter().filter(|name| wanted.is_empty() || wanted.contains(name))
    {
        let members = (0..)
            .zip(&cluster.machines)
            .filter(|(_, node)| node.partitions.contains(partition) && is_selected(node));
        for (number, node) in
            members.filter(|(number, _)| shows_partition || args.by_node || seen.insert(*number))
        {
            let key = layout.columns.iter().filter_map(|column| match column.field.get {
                Get::Partition(get) => Some(get(partition)),
                Get::Limit(get, absent) => Some(limit(cluster, partition, get, absent)),
                Get::Policy(get) => cluster.policies.get(partition).map(get),
                Get::Node(get) => Some(get(node)),
                Get::Size(get) if args.exact => Some(Value::Number(get(node))),
                _ => None,
            });
            let own_line = args.by_node.then_some((number, partition));
            let position =
                *positions.entry((key.collect::<Vec<_>>(), own_line)).or_insert(lines.len());
            match lines.get_mut(position) {
                Some((_, nodes)) => nodes.push(node),
                None => lines.push((partition, vec![node])),
            }
        }
    }
    if args.by_node {
        let order: BTreeMap<&str, usize> =
            cluster.machines.iter().map(|node| node.record.name.as_str()).zip(0..).collect();
        lines.sort_by_key(|(_, nodes)| order.get(nodes[0].record.name.as_str()).copied());
    }
    Ok(lines)
}

fn value(field: &Field<Get>, (partition, nodes): &Line<'_>, cluster: &Cluster) -> Value {
    match field.get {
        Get::Partition(get) => get(partition),
        Get::Limit(get, absent) => limit(cluster, partition, get, absent),
        Get::Policy(get) => {
            cluster.policies.get(*partition).map_or_else(|| get(&QueuePolicy::default()), get)
        }
        Get::Node(get) => get(nodes[0]),
        Get::Total(get) => get(nodes),
        Get::Size(get) => {
            let least = nodes.iter().map(|node| get(node)).min().unwrap_or(0);
            format!("{least}{}", if nodes.iter().all(|node| get(node) == least) { "" } else { "+" })
                .into()
        }
    }
}

fn limit(cluster: &Cluster, partition: &str, get: fn(&QueuePolicy) -> u64, absent: &str) -> Value {
    match cluster.policies.get(partition).map_or(0, get) {
        0 => absent.into(),
        ms => Value::Short(ms.div_ceil(1_000)),
    }
}

pub(crate) fn node_list(nodes: &[&Machine]) -> Value {
    let names: Vec<String> =
        nodes.iter().map(|node| node.record.name.clone()).filter(|name| !name.is_empty()).collect();
    hostlist::compress(&names).into()
}

/// The first `parts` of allocated, idle, other and total. `count` gives the allocated and the total amount of a node.
fn tally(nodes: &[&Machine], parts: usize, count: fn(&Machine) -> (u64, u64)) -> Value {
    let mut sums = [0; 4];
    for node in nodes {
        let (used, all) = count(node);
        sums[0] += used;
        sums[if node.is_usable() { 1 } else { 2 }] += all - used;
        sums[3] += all;
    }
    sums[..parts].iter().map(u64::to_string).collect::<Vec<_>>().join("/").into()
}
