//! Converts `NodeName` lines to nodes with hardware and feature labels. The `topology` module connects them.

use std::collections::{BTreeMap, BTreeSet};

use rowen_topology::{NodeRecord, hostlist::MAX_NAMES};

use super::{entry::Entry, findings::Findings};
use crate::{FileError, sbatch::UNKNOWN_GPU_MEMORY_MIB};

/// These values match the assumptions of `rowen fabric import`.
const SITE: &str = "default";
const UNKNOWN_MODEL: &str = "unknown";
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
    let cpus = cpus(entry, findings)?;
    let memory_mib = match entry.take_number::<u64>("RealMemory")? {
        // Slurm ignores a reservation of all memory.
        Some(mib) => {
            mib - entry.take_number("MemSpecLimit")?.filter(|kept| *kept < mib).unwrap_or(0)
        }
        None => {
            let note = format!("assumed {MEMORY_PER_CPU_MIB} MiB per CPU without RealMemory");
            findings.note(&entry.name, note);
            MEMORY_PER_CPU_MIB * u64::from(cpus)
        }
    };
    let (gpu_model, gpu_count) = gpus(entry, findings)?.unwrap_or_default();
    let gpu_memory_mib = if gpu_count > 0 { memory_in_name(&gpu_model) } else { Some(0) };
    if gpu_memory_mib.is_none() {
        let note = format!(
            "the Gres type does not state the GPU's memory, so the fabric has {UNKNOWN_GPU_MEMORY_MIB} MiB, which \
             matches no constraint"
        );
        findings.note(&gpu_model, note);
    }
    let features = entry.take("Feature").unwrap_or_default();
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
        gpu_memory_mib: gpu_memory_mib.unwrap_or(UNKNOWN_GPU_MEMORY_MIB),
        nic_model: String::new(),
        cpus,
        memory_mib,
        addr: None,
        failure_domains: BTreeMap::new(),
        labels,
    })
}

/// Whether a Gres type is a slice of a Multi-Instance GPU, such as `nvidia_a100_3g.40gb` or `a100-mig`.
pub fn is_mig_type(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let parts = Vec::from_iter(name.split(|c: char| !c.is_ascii_alphanumeric()));
    let is_profile = |pair: &[&str]| {
        matches!(pair[0].as_bytes(), [b'1'..=b'7', b'g']) && pair[1].ends_with("gb")
    };
    parts.windows(2).any(is_profile) || parts.contains(&"mig") && !parts.contains(&"no")
}

/// The size in a GPU type such as `v100-sxm2-32gb` or `a100_80g`.
fn memory_in_name(model: &str) -> Option<u64> {
    let model = model.to_lowercase();
    let parts = || model.split(|c: char| !c.is_ascii_alphanumeric());
    let size = |unit: &str| parts().find_map(|part| part.strip_suffix(unit)?.parse::<u16>().ok());
    // In a MIG profile, a number up to 7 before `g` counts compute slices.
    let gib = size("gb").or(size("gib")).or(size("g").filter(|gib| *gib > 7));
    gib.filter(|gib| (1..=1_024).contains(gib)).map(|gib| u64::from(gib) << 10)
}

/// The CPUs that Slurm offers to jobs.
fn cpus(entry: &mut Entry, findings: &mut Findings) -> Result<u32, FileError> {
    let mut count = |key| entry.take_number::<u32>(key).map(|count| count.filter(|n| *n > 0));
    let (boards, stated) = (count("Boards")?.unwrap_or(1), count("CPUs")?);
    let (per_board, sockets) = (count("SocketsPerBoard")?, count("Sockets")?);
    let (per_socket, per_core) =
        (count("CoresPerSocket")?.unwrap_or(1), count("ThreadsPerCore")?.unwrap_or(1));
    let reserved_cores = count("CoreSpecCount")?.unwrap_or(0);
    if boards > 1 && per_board.is_none() && sockets.is_some() {
        let note = "read Sockets as the total of all Boards, as slurmctld does despite its manual";
        findings.note(&entry.name, note);
    }
    let socket_threads = per_socket.saturating_mul(per_core);
    let inferred =
        stated.filter(|cpus| cpus % socket_threads == 0).map(|cpus| cpus / socket_threads);
    let sockets = per_board.map(|count| count.saturating_mul(boards)).or(sockets);
    let sockets = sockets.or(inferred).unwrap_or(boards);
    let cores = sockets.saturating_mul(per_socket);
    let threads = cores.saturating_mul(per_core);
    let cpus = stated.filter(|cpus| [sockets, cores, threads].contains(cpus)).unwrap_or(threads);
    if stated.is_some_and(|stated| stated != cpus) {
        let note = "ignored a CPUs value that is not the number of sockets, cores or threads, as Slurm does";
        findings.note(&entry.name, note);
    }
    // Slurm reserves one core if CoreSpecCount would leave none.
    let reserved_cores = if reserved_cores < cores { reserved_cores } else { 1 };
    Ok((cpus - reserved_cores * (cpus / cores)).max(1))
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
        if is_mig_type(model) {
            findings.note(
                &entry.name,
                "omitted MIG slices, because Rowen does not use a GPU in MIG mode",
            );
            continue;
        }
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
