//! Parses the 2023 Alibaba GPU trace ("openb"), which lists nodes and single-worker jobs called pods.
//!
//! Columns are identified by name. Nodes have `cpu_milli, memory_mib, gpu, model`. Jobs have
//! `cpu_milli, memory_mib, num_gpu, gpu_milli`, plus `gpu_spec` if some jobs require specific GPU models.

use crate::sim::table::{Row, Table, TableError};

/// The most GPUs of a node, as many as `rowen_state::model::GpuMask` holds.
const MAX_GPUS: u32 = 64;
/// The most GPU models, as many as [`Single::models`] holds.
const MAX_MODELS: usize = 64;

/// A machine with GPUs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// Cores, in thousandths.
    pub cpu_milli: u32,
    /// Main memory.
    pub memory_mib: u64,
    /// GPUs.
    pub gpus: u32,
    /// Place of their model in [`Openb::models`].
    pub model: usize,
}

/// What a job asks of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Single {
    /// Cores, in thousandths.
    pub cpu_milli: u32,
    /// Main memory.
    pub memory_mib: u64,
    /// GPUs; 0: none.
    pub gpus: u32,
    /// The part that it needs of each GPU, in thousandths; 1000 where it asks for several GPUs.
    pub gpu_milli: u32,
    /// The GPU models that it accepts: bit n stands for the model at place n of [`Openb::models`].
    pub models: u64,
}

impl Single {
    /// GPUs altogether, in thousandths.
    pub fn demand_milli(&self) -> u64 {
        u64::from(self.gpus) * u64::from(self.gpu_milli)
    }

    /// Whether it asks for a part of one GPU.
    pub fn is_share(&self) -> bool {
        self.gpus == 1 && self.gpu_milli < 1_000
    }
}

/// A cluster and its workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Openb {
    /// Names of GPU models.
    pub models: Vec<String>,
    /// As the file has them.
    pub machines: Vec<Machine>,
    /// As the file has them.
    pub jobs: Vec<Single>,
    /// How many machines of the file were left out, because they have no GPUs.
    pub left_out: usize,
}

/// What is wrong with one of the files, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenbError {
    /// The table cannot be read.
    #[error("{file}: {error}")]
    Table {
        /// `nodes` or `pods`.
        file: &'static str,
        /// What is wrong with it.
        error: TableError,
    },
    /// There is nothing to place on, or nothing to place.
    #[error("{file}: no row has any GPUs, so there is nothing to measure")]
    Empty {
        /// `nodes` or `pods`.
        file: &'static str,
    },
}

const OF_NODES: [&str; 4] = ["cpu_milli", "memory_mib", "gpu", "model"];
const OF_PODS: [&str; 5] = ["cpu_milli", "memory_mib", "num_gpu", "gpu_milli", "gpu_spec"];

/// Reads both files. Machines without GPUs are left out.
pub fn read_openb(nodes: &str, pods: &str) -> Result<Openb, OpenbError> {
    let in_nodes = |error| OpenbError::Table { file: "nodes", error };
    let in_pods = |error| OpenbError::Table { file: "pods", error };
    let mut openb = Openb::default();
    let table = Table::find(nodes, &OF_NODES).map_err(in_nodes)?;
    table.need(&OF_NODES).map_err(in_nodes)?;
    let machines = table.read(|row| machine(row, &mut openb.models)).map_err(in_nodes)?;
    openb.left_out = machines.iter().filter(|machine| machine.is_none()).count();
    openb.machines = machines.into_iter().flatten().collect();
    let table = Table::find(pods, &OF_PODS).map_err(in_pods)?;
    table.need(&OF_PODS[..4]).map_err(in_pods)?; // not every workload wants certain models
    openb.jobs = table.read(|row| job(row, &openb.models)).map_err(in_pods)?;
    for (file, gpus) in [
        ("nodes", openb.machines.iter().map(|machine| u64::from(machine.gpus)).sum::<u64>()),
        ("pods", openb.jobs.iter().map(Single::demand_milli).sum()),
    ] {
        if gpus == 0 {
            return Err(OpenbError::Empty { file });
        }
    }
    Ok(openb)
}

/// A machine, if it has GPUs.
fn machine(row: &Row<'_, '_>, models: &mut Vec<String>) -> Result<Option<Machine>, TableError> {
    let most = |most: u64| move |value: u64| value <= most;
    let gpus = row.whole("gpu", "a number of GPUs up to 64", most(MAX_GPUS.into()))?;
    if gpus == 0 {
        return Ok(None);
    }
    let name = row.text("model");
    if name.is_empty() {
        return Err(row.bad("model", "a GPU model"));
    }
    let model = models.iter().position(|model| model == name).unwrap_or(models.len());
    if model == MAX_MODELS {
        return Err(row.bad("model", "one of the first 64 models"));
    }
    if model == models.len() {
        models.push(name.to_owned());
    }
    let some = |value: u64| (1..=u64::from(u32::MAX)).contains(&value);
    Ok(Some(Machine {
        cpu_milli: row.whole("cpu_milli", "a positive integer", some)? as u32,
        memory_mib: row.whole("memory_mib", "a positive integer", some)?,
        gpus: gpus as u32,
        model,
    }))
}

fn job(row: &Row<'_, '_>, models: &[String]) -> Result<Single, TableError> {
    let up_to =
        |column, most: u32, wanted| row.whole(column, wanted, |value| value <= u64::from(most));
    let gpus = up_to("num_gpu", MAX_GPUS, "a number of GPUs up to 64")? as u32;
    let bit = |name: &str| models.iter().position(|model| model == name).map_or(0, |at| 1 << at);
    Ok(Single {
        cpu_milli: up_to("cpu_milli", u32::MAX, "a whole number")? as u32,
        memory_mib: up_to("memory_mib", u32::MAX, "a whole number")?,
        gpus,
        gpu_milli: match gpus {
            0 => 0,
            1 => up_to("gpu_milli", 1_000, "thousandths of a GPU")? as u32,
            _ => 1_000,
        },
        models: match row.text("gpu_spec") {
            "" => u64::MAX,
            spec => spec.split('|').map(bit).fold(0, |all, one| all | one),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "sn,cpu_milli,memory_mib,gpu,model\na,8000,1024,1,T4\nb,96000,2048,8,A10\n";

    #[test]
    fn models_are_numbered_and_asked_for_by_name() {
        let jobs = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n\
            p,100,10,1,470,\nq,100,10,2,1000,A10|H9\nr,100,10,0,0,\n";
        let openb = read_openb(NODES, jobs).unwrap();
        assert_eq!(openb.models, ["T4", "A10"]);
        let seen: Vec<_> = openb.jobs.iter().map(|p| (p.demand_milli(), p.models)).collect();
        assert_eq!(seen, [(470, u64::MAX), (2_000, 0b10), (0, u64::MAX)]);
    }

    #[test]
    fn a_bad_value_is_named_with_file_line_and_column() {
        let header = "cpu_milli,memory_mib,num_gpu,gpu_milli";
        for (line, wanted) in [
            ("1,2,1,1001", "pods: line 2: gpu_milli: \"1001\" is not thousandths of a GPU"),
            ("x,2,1,1000", "pods: line 2: cpu_milli: \"x\" is not a whole number"),
            ("1,2,0,0", "pods: no row has any GPUs, so there is nothing to measure"),
        ] {
            let error = read_openb(NODES, &format!("{header}\n{line}\n")).unwrap_err();
            assert_eq!(error.to_string(), wanted);
        }
        let error = read_openb("sn,cpu_milli\nx,1\n", "").unwrap_err();
        assert!(error.to_string().starts_with("nodes: line 1: missing column memory_mib;"));
    }

    /// The public list of nodes has some for CPU work alone.
    #[test]
    fn machines_without_gpus_are_left_out() {
        let nodes = format!("{NODES}c,32000,262144,0,\n");
        let jobs = "cpu_milli,memory_mib,num_gpu,gpu_milli\n100,10,1,1000\n";
        let openb = read_openb(&nodes, jobs).unwrap();
        assert_eq!((openb.machines.len(), openb.left_out), (2, 1));
        for bad in ["d,0,1,8,T4", "d,1,0,8,T4", "d,1,1,8,"] {
            assert!(read_openb(&format!("{NODES}{bad}\n"), jobs).is_err(), "{bad}");
        }
    }
}
