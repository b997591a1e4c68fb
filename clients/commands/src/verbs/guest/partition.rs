//! Checks that every other Slurm job can preempt a guest, and derives the guests' limits. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use rowen_spec::sbatch::values::seconds;
use rowen_views::words;

use super::{
    args::GuestArgs,
    slurm::{Site, rows},
};

/// A partition that is safe for guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Partition {
    /// The time from Slurm's signal until a guest must have exited.
    pub(super) grace_ms: u64,
    pub(super) time_limit_ms: u64,
    /// The most GPUs that one guest can have.
    pub(super) gpus: u32,
    /// The number of nodes with GPUs.
    pub(super) nodes: usize,
    /// Whether Slurm's signal reaches every process of a job, so that instances cannot drain.
    pub(super) signals_engines: bool,
}

/// The settings of the cluster or of a partition.
#[derive(Default)]
struct Settings<'a>(BTreeMap<&'a str, &'a str>);

impl Partition {
    /// Fails with [`Unprepared`] if `slurm.conf` lacks settings.
    pub(super) fn check(site: &Site, args: &GuestArgs) -> Result<Partition> {
        let name = &*args.partition;
        let config = Settings::parse(site.config.lines());
        ensure!(
            !config.get("KillWait").is_empty(),
            "`scontrol show config` lists no KillWait; check that PATH has the site's own Slurm"
        );
        ensure!(
            !config.get("PreemptParameters").contains("min_exempt_priority")
                && !config.get("PreemptMode").contains("PRIORITY"),
            "a guest's priority could protect it from preemption; remove min_exempt_priority from PreemptParameters, and PRIORITY from PreemptMode"
        );
        let signals_engines = config.get("ProctrackType") == "proctrack/linuxproc"
            || config.get("SignalChildrenProcesses") == "yes";
        let all = site.partitions.lines().map(|line| Settings::parse(line.split_whitespace()));
        let all: BTreeMap<&str, Settings<'_>> =
            all.map(|one| (one.get("PartitionName"), one)).collect();
        let own = all.get(name);
        let nodes = rows(&site.nodes).filter(|[_, of, _]| own.is_none() || *of == name);
        let nodes: BTreeMap<&str, u32> =
            nodes.map(|[node, _, gres]| (node, gpus(gres))).filter(|(_, gpus)| *gpus > 0).collect();
        let most = *nodes.values().max().with_context(|| {
            format!("no node for partition {name} has GPUs; guests need `Gres=gpu:N` in slurm.conf")
        })?;
        let by_qos = config.get("PreemptType") == "preempt/qos";
        let lines = missing_lines(&config, &all, name, &nodes, site);
        if !lines.is_empty() {
            bail!(Unprepared { partition: name.to_owned(), lines });
        }
        let own = own.expect("a missing partition has a missing line");
        let grace_s = if by_qos {
            qos_grace_s(site, args.qos.as_deref(), &config)?
        } else {
            own.number("GraceTime")
        };
        // The signal does not tell a preemption from `scancel`, which allows only KillWait.
        let grace_s =
            [grace_s, config.number("KillWait")].into_iter().filter(|s| *s > 0).min().unwrap_or(0);
        let gpus = args.gpus.unwrap_or(most);
        ensure!(gpus <= most, "--gpus: the largest node of partition {name} has only {most} GPUs");
        let max_s = seconds(own.get("MaxTime")).ok().flatten().unwrap_or(u64::MAX);
        let minutes = args.time.as_secs().min(max_s).clamp(1, u32::MAX.into()).div_ceil(60);
        Ok(Partition {
            grace_ms: grace_s * 1_000,
            time_limit_ms: minutes * 60_000,
            gpus,
            nodes: nodes.len(),
            signals_engines,
        })
    }

    pub(super) fn summary(&self, name: &str) -> String {
        let (limit, grace) = (words::span(self.time_limit_ms), words::span(self.grace_ms));
        format!(
            "Partition {name} is ready. A guest runs for up to {limit}, and exits within {grace} of Slurm's signal."
        )
    }
}

/// The error for a partition in which a guest could delay other jobs.
#[derive(Debug, thiserror::Error)]
#[error(
    "partition {partition} is not ready for guests; add the settings above to slurm.conf, and restart slurmctld"
)]
pub(super) struct Unprepared {
    partition: String,
    /// The settings of an existing partition belong on its existing line.
    pub(super) lines: Vec<String>,
}

fn missing_lines(
    config: &Settings<'_>,
    all: &BTreeMap<&str, Settings<'_>>,
    name: &str,
    nodes: &BTreeMap<&str, u32>,
    site: &Site,
) -> Vec<String> {
    let by_qos = config.get("PreemptType") == "preempt/qos";
    let is_off = !by_qos && config.get("PreemptType") != "preempt/partition_prio";
    let is_exempt = is_positive(config.get("PreemptExemptTime"));
    let mut lines = selected([
        (is_off, "PreemptType=preempt/partition_prio"),
        (is_off, "PreemptMode=CANCEL"),
        (is_exempt, "PreemptExemptTime=0"),
    ]);
    let sharing: BTreeSet<&str> = rows(&site.nodes)
        .filter(|[node, of, _]| *of != name && nodes.contains_key(node))
        .map(|[_, of, _]| of)
        .collect();
    let tier = |name: &str| all.get(name).map_or(1, |one| one.number("PriorityTier"));
    let own = match all.get(name) {
        None => vec![format!(
            "Nodes={} PriorityTier=0 PreemptMode=CANCEL GraceTime=10",
            words::host_list(nodes.keys())
        )],
        Some(own) => selected([
            (
                !by_qos && tier(name) > 0 && sharing.iter().any(|other| tier(other) <= tier(name)),
                "PriorityTier=0",
            ),
            (!by_qos && !ends_job(own.get("PreemptMode")), "PreemptMode=CANCEL"),
            (own.number("GraceTime") + config.number("KillWait") == 0, "GraceTime=10"),
            (
                own.get("OverSubscribe").starts_with("FORCE")
                    && own.get("OverSubscribe") != "FORCE:1",
                "OverSubscribe=NO",
            ),
            (own.get("State") != "UP", "State=UP"),
        ]),
    };
    // Turning preemption on must not make the site's own jobs preemptible.
    let others = all.keys().filter(|other| !["", name].contains(other)).map(|other| {
        (
            *other,
            selected([
                (!by_qos && sharing.contains(other) && tier(other) == 0, "PriorityTier=1"),
                (is_off, "PreemptMode=OFF"),
            ]),
        )
    });
    let changed = others.chain([(name, own)]).filter(|(_, settings)| !settings.is_empty());
    lines.extend(changed.map(|(name, settings)| {
        let remark = if all.contains_key(name) { "  # merge into its existing line" } else { "" };
        format!("PartitionName={name} {}{remark}", settings.join(" "))
    }));
    lines
}

fn selected<const N: usize>(settings: [(bool, &str); N]) -> Vec<String> {
    settings
        .into_iter()
        .filter(|(is_needed, _)| *is_needed)
        .map(|(_, text)| text.to_owned())
        .collect()
}

/// The grace time of a QOS that every other QOS can preempt.
fn qos_grace_s(site: &Site, name: Option<&str>, config: &Settings<'_>) -> Result<u64> {
    let name =
        name.context("Slurm uses preempt/qos; name a preemptible QOS with --qos")?.to_lowercase();
    let [_, _, grace, mode, exempt] = rows(&site.qos).find(|[own, ..]: &[&str; 5]| *own == name).with_context(|| {
        format!("there is no QOS {name}; run `sacctmgr add qos {name} PreemptMode=cancel GraceTime=10`")
    })?;
    ensure!(
        ends_job(if mode == "cluster" { config.get("PreemptMode") } else { mode }),
        "preemption does not end the jobs of QOS {name}; run `sacctmgr modify qos {name} set PreemptMode=cancel`"
    );
    ensure!(
        !is_positive(exempt),
        "QOS {name} delays preemption; run `sacctmgr modify qos {name} set PreemptExemptTime=-1`"
    );
    let waiting = rows(&site.qos).filter(|[other, victims, _, _]| {
        *other != name && victims.split(',').all(|one| one != name)
    });
    let waiting = waiting.map(|[other, ..]| other).collect::<Vec<_>>().join(",");
    ensure!(
        waiting.is_empty(),
        "some jobs cannot preempt guests; run `sacctmgr modify qos {waiting} set Preempt+={name}`"
    );
    Ok(seconds(grace).ok().flatten().unwrap_or(0))
}

fn is_positive(time: &str) -> bool {
    seconds(time).is_ok_and(|time| time > Some(0))
}

/// A suspended guest would keep its GPUs, and with `PRIORITY`, some jobs cannot preempt it.
fn ends_job(mode: &str) -> bool {
    let has = |flag| mode.split(',').any(|word| word.eq_ignore_ascii_case(flag));
    (has("CANCEL") || has("REQUEUE")) && !has("PRIORITY")
}

/// The GPUs in a list such as `gpu:h100:4(S:0,1),shard:8`.
fn gpus(gres: &str) -> u32 {
    let count =
        |item: &str| item.strip_prefix("gpu:")?.split('(').next()?.rsplit(':').next()?.parse().ok();
    gres.split(',').filter_map(count).fold(0, u32::saturating_add)
}

impl<'a> Settings<'a> {
    fn parse(items: impl Iterator<Item = &'a str>) -> Self {
        Settings(
            items
                .filter_map(|item| item.split_once('='))
                .map(|(key, value)| (key.trim(), value.trim()))
                .collect(),
        )
    }

    fn get(&self, key: &str) -> &'a str {
        self.0.get(key).copied().unwrap_or("")
    }

    /// Ignores a unit, as in `30 sec`.
    fn number(&self, key: &str) -> u64 {
        self.get(key)
            .split(' ')
            .next()
            .and_then(|text| text.parse::<u32>().ok())
            .map_or(0, u64::from)
    }
}
