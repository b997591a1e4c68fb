//! Converts `NodeName` lines to nodes with hardware and feature labels. The `topology` module connects them.

use std::collections::{BTreeMap, BTreeSet};

use rowen_topology::{NodeRecord, hostlist::MAX_NAMES};

use super::{entry::Entry, findings::Findings};
use crate::FileError;

/// These values match the assumptions of `rowen fabric import`.
const SITE: &str = "default";
const UNKNOWN_MODEL: &str = "unknown";
const GPU_MEMORY_MIB: u64 = 80 << 10;
/// Slurm's default for `RealMemory` is 1 MiB, which would prevent every job that requests memory from running.
const MEMORY_PER_CPU_MIB: u64 = 4 << 10;
const MAX_GPUS: u16 = 64;
const MAX_FEATURES: usize = 64;

pub(super) fn convert(
    entries: Vec<Entry>,
    findings: &mut Findings,
) -> Result<Vec<NodeRecord>, FileError> {
    let (mut nodes, mut known) = (Vec::new(), BTreeSet::new());
    for mut entry in entries {
        let names = entry.hosts("NodeName", &entry.name)?;
        if nodes.len() + names.len() > MAX_NAMES {
            return Err(entry.error("NodeName", format!("more than {MAX_NAMES} nodes")));
        }
        let addresses = addresses(&mut entry, names.len())?;
        let template = hardware(&mut entry, findings)?;
        for (index, name) in names.into_iter().enumerate() {
            if !known.insert(name.clone()) {
                let text = format!("node {name} is defined twice; remove one definition");
                return Err(entry.error("NodeName", text));
            }
            let addr = addresses.get(index).or(addresses.first()).cloned();
            nodes.push(NodeRecord { name, addr, ..template.clone() });
        }
        entry.take_if("State", &["unknown", "idle", "up"]);
        findings.remaining("node", &entry);
    }
    Ok(nodes)
}

/// No address, one address for all nodes of the line, or one address per node.
fn addresses(entry: &mut Entry, nodes: usize) -> Result<Vec<String>, FileError> {
    let hostname = entry.take("NodeHostname").map(|list| ("NodeHostname", list));
    let address = entry.take("NodeAddr").map(|list| ("NodeAddr", list));
    let Some((key, list)) = address.or(hostname) else { return Ok(Vec::new()) };
    let addresses = entry.hosts(key, &list)?;
    if addresses.len() != 1 && addresses.len() < nodes {
        let text = format!("{} addresses for {nodes} nodes; list one per node", addresses.len());
        return Err(entry.error(key, text));
    }
    Ok(addresses)
}

fn hardware(entry: &mut Entry, findings: &mut Findings) -> Result<NodeRecord, FileError> {
    let cpus = cpus(entry)?;
    let memory_mib = match entry.take_number::<u64>("RealMemory")? {
        Some(mib) => mib.saturating_sub(entry.take_number("MemSpecLimit")?.unwrap_or(0)),
        None => {
            let note = format!("assumed {MEMORY_PER_CPU_MIB} MiB per CPU without RealMemory");
            findings.note(&entry.name, note);
            MEMORY_PER_CPU_MIB * u64::from(cpus)
        }
    };
    let (gpu_model, gpu_count) = gpus(entry, findings)?.unwrap_or_default();
    if gpu_count > 0 {
        let note = format!("assumed {GPU_MEMORY_MIB} MiB per GPU, which slurm.conf does not state");
        findings.note(&gpu_model, note);
    }
    let features = entry.take("Features").unwrap_or_default();
    let features = features.split(',').map(str::trim).filter(|feature| !feature.is_empty());
    let labels: BTreeMap<String, String> =
        features.map(|feature| (feature.to_lowercase(), "true".to_owned())).collect();
    if labels.len() > MAX_FEATURES {
        return Err(entry.error("Features", format!("a node can have {MAX_FEATURES} labels")));
    }
    Ok(NodeRecord {
        name: String::new(),
        site: SITE.to_owned(),
        rack: String::new(),
        nvlink_domain: None,
        leafs: Vec::new(),
        gpu_model,
        gpu_count,
        gpu_memory_mib: if gpu_count > 0 { GPU_MEMORY_MIB } else { 0 },
        nic_model: String::new(),
        cpus,
        memory_mib,
        addr: None,
        failure_domains: BTreeMap::new(),
        labels,
    })
}

fn cpus(entry: &mut Entry) -> Result<u32, FileError> {
    let boards: u32 = entry.take_number("Boards")?.unwrap_or(1);
    let per_board: Option<u32> = entry.take_number("SocketsPerBoard")?;
    let sockets = entry.take_number("Sockets")?;
    let sockets = per_board.map(|count| count.saturating_mul(boards)).or(sockets).unwrap_or(boards);
    let cores = sockets.saturating_mul(entry.take_number("CoresPerSocket")?.unwrap_or(1));
    let threads = cores.saturating_mul(entry.take_number("ThreadsPerCore")?.unwrap_or(1));
    Ok(entry.take_number("CPUs")?.unwrap_or(threads))
}

/// The GPU model and count from a list of `name[:type][:no_consume][:count]`.
fn gpus(entry: &mut Entry, findings: &mut Findings) -> Result<Option<(String, u16)>, FileError> {
    let list = entry.take("Gres").unwrap_or_default();
    // `scontrol` appends the socket affinity, as in `gpu:4(S:0,1)`.
    let list: String = list.split(['(', ')']).step_by(2).collect();
    let mut models: BTreeMap<&str, u16> = BTreeMap::new();
    for gres in list.split(',').filter(|gres| !gres.is_empty()) {
        let parts: Vec<&str> = gres.split(':').filter(|part| *part != "no_consume").collect();
        let is_count = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        let (model, count) = match parts[..] {
            [name, ..] if !name.eq_ignore_ascii_case("gpu") => {
                findings.unsupported("node", &entry.name, &format!("Gres={name}"));
                continue;
            }
            [_] => (UNKNOWN_MODEL, "1"),
            [_, count] if is_count(count) => (UNKNOWN_MODEL, count),
            [_, model] => (model, "1"),
            [_, model, count] => (model, count),
            _ => return Err(entry.error("Gres", format!("{gres:?} is not gpu[:TYPE]:COUNT"))),
        };
        let total = models.entry(model).or_default();
        *total = total.saturating_add(entry.number("Gres", count)?);
    }
    models.retain(|_, count| *count > 0);
    let Some((model, count)) = models.iter().max_by_key(|(_, count)| **count) else {
        return Ok(None);
    };
    if *count > MAX_GPUS {
        return Err(entry.error("Gres", format!("a node can have at most {MAX_GPUS} GPUs")));
    }
    if models.len() > 1 {
        let note = "a node has one GPU model, so only the most numerous Gres type was imported";
        findings.note(&entry.name, note);
    }
    if *model == UNKNOWN_MODEL {
        findings.note(&entry.name, "the GPU model is `unknown`, because Gres has no type");
    }
    Ok(Some(((*model).to_owned(), *count)))
}
