//! Checks that guests cost the site's jobs nothing, and derives the guests' limits. It performs no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context as _, Result, bail, ensure};
use rowen_spec::sbatch::values::seconds;
use rowen_views::words;

use crate::{
    accounting::{Accounting, Limit, Submitter},
    config::Config,
    slurm::Site,
    snapshot::{Job, Node, Settings, lists, number, parse_nodes},
};

/// The effects of guests that no setting removes.
pub(crate) const REMAINING: &str = "\
The site can still notice guests:
- A job starts later by up to the grace time, one --poll and two scheduling intervals.
- A heterogeneous job can be requeued once.
- `srun --immediate` and `salloc --immediate` fail if they need a guest's node.
- `scontrol create reservation` fails for a guest's node unless it has the flag IGNORE_JOBS.
- A node with a guest is not idle in `sinfo` and `sreport`, draws power, and is not powered down.";

const NO_USAGE: &str = "TRESBillingWeights=CPU=0";

/// The guests' partition, and the settings of Slurm that apply to them.
#[derive(Clone, Debug, Default)]
pub struct Partition {
    pub(crate) name: String,
    /// The time from Slurm's signal until a guest must have exited.
    pub(crate) grace_ms: u64,
    pub(crate) time_limit_ms: u64,
    /// The interval of the backfill scheduler.
    pub(crate) interval_s: u64,
    /// `MaxCPUsPerNode`.
    pub(crate) max_cpus: u64,
    /// `MaxMemPerNode` and `MaxMemPerCPU`, or 0.
    pub(crate) max_memory_mib: (u64, u64),
    /// The guests' QOS, if Slurm preempts by QOS.
    pub(crate) preemptible_qos: Option<String>,
    /// Whether an exempt time or a priority can keep any job from preempting a guest.
    pub(crate) is_protected: bool,
    /// Whether Slurm's billing for a guest is 0.
    pub(crate) is_free: bool,
    /// The name of the cluster, if it is in a federation.
    pub(crate) cluster: Option<String>,
    /// The `PriorityTier` of every partition.
    pub(crate) tiers: BTreeMap<String, u64>,
    pub(crate) limits: Vec<Limit>,
    /// The settings with which guests can delay or displace the site's jobs, each with its remedy.
    pub(crate) conflicts: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The description that was checked, if Slurm enforces limits.
    enforced: Option<Arc<Site>>,
}

/// The error for a partition whose guests cannot be preempted.
#[derive(Debug, thiserror::Error)]
#[error(
    "partition {partition} is not ready for guests; add the settings above to slurm.conf, and restart slurmctld"
)]
pub struct Unprepared {
    partition: String,
    /// The settings of an existing partition belong on its existing line.
    pub lines: Vec<String>,
}

/// The parsed description of a site.
struct Check<'a> {
    site: &'a Site,
    args: &'a Config,
    config: Settings<'a>,
    partitions: BTreeMap<&'a str, Settings<'a>>,
    /// The nodes with GPUs that guests use, or would use in a new partition.
    nodes: BTreeMap<String, Node>,
    accounting: Accounting<'a>,
    by_qos: bool,
}

impl Partition {
    /// Fails with [`Unprepared`] if `slurm.conf` lacks settings.
    pub(crate) fn check(site: &Site, args: &Config) -> Result<Partition> {
        let (check, name) = (Check::new(site, args), &*args.partition);
        let config = &check.config;
        ensure!(
            !config.get("KillWait").is_empty(),
            "`scontrol show config` lists no KillWait; check that PATH has the site's own Slurm"
        );
        ensure!(
            !config.get("PreemptParameters").contains("min_exempt_priority")
                && !config.lists("PreemptMode", "PRIORITY"),
            "a guest's priority could protect it from preemption; remove min_exempt_priority from PreemptParameters, and PRIORITY from PreemptMode"
        );
        let most = check.nodes.values().map(|node| node.total.gpus).max().with_context(|| {
            format!("no node for partition {name} has GPUs; guests need `Gres=gpu:N` in slurm.conf")
        })?;
        let lines = check.missing_lines();
        if !lines.is_empty() {
            bail!(Unprepared { partition: name.to_owned(), lines });
        }
        ensure!(
            u64::from(args.gpus.unwrap_or(0)) <= most,
            "--gpus: the largest node of partition {name} has only {most} GPUs"
        );
        let own = &check.partitions[name];
        let grace_s = if check.by_qos { check.qos_grace_s()? } else { own.number("GraceTime") };
        // The signal does not tell a preemption from `scancel`, which allows only KillWait.
        let grace_s =
            [grace_s, config.number("KillWait")].into_iter().filter(|s| *s > 0).min().unwrap_or(0);
        let max_s = [seconds(own.get("MaxTime")).ok().flatten(), check.accounting.max_wall_s()];
        let limit_s = max_s.into_iter().flatten().fold(args.time.as_secs(), u64::min);
        let scheduler = Settings::parse(config.get("SchedulerParameters").split(','));
        let has_memory_limit =
            |one: &&Settings<'_>| one.number("MaxMemPerNode") + one.number("MaxMemPerCPU") > 0;
        let memory = Some(own).filter(has_memory_limit).unwrap_or(config);
        let (protections, limits) = (check.protections(), check.limits());
        let shared = limits.iter().filter(|limit| limit.is_shared).map(|limit| {
            format!(
                "guests count toward the limit {}, which other jobs share; use an account and a QOS of their own, \
                 with `--qos NAME -- --account=NAME`",
                limit.text
            )
        });
        Ok(Partition {
            name: name.to_owned(),
            grace_ms: grace_s * 1_000,
            time_limit_ms: limit_s.clamp(1, u32::MAX.into()).div_ceil(60) * 60_000,
            interval_s: Some(scheduler.number("bf_interval")).filter(|s| *s > 0).unwrap_or(30),
            max_cpus: Some(own.number("MaxCPUsPerNode"))
                .filter(|cpus| *cpus > 0)
                .unwrap_or(u64::MAX),
            max_memory_mib: (memory.number("MaxMemPerNode"), memory.number("MaxMemPerCPU")),
            preemptible_qos: args.qos.as_deref().filter(|_| check.by_qos).map(str::to_lowercase),
            is_protected: !protections.is_empty(),
            is_free: is_free(own),
            cluster: site.is_federated.then(|| config.get("ClusterName").to_owned()),
            tiers: check
                .partitions
                .keys()
                .map(|name| ((*name).to_owned(), check.tier(name)))
                .collect(),
            conflicts: protections.into_iter().chain(shared).collect(),
            warnings: check.warnings(own),
            enforced: config
                .lists("AccountingStorageEnforce", "limits")
                .then(|| Arc::new(site.clone())),
            limits,
        })
    }

    /// The limits of another user's job.
    pub(crate) fn limits_of(&self, job: &Job) -> Vec<Limit> {
        let Some(site) = &self.enforced else { return Vec::new() };
        let (partitions, partition) = (parse_partitions(site), &*job.partitions[0]);
        let partition_qos = partitions.get(partition).map_or("", |own| own.get("QoS"));
        let by = Submitter {
            user: &job.user,
            account: &job.account,
            qos: Some(&job.qos),
            partition,
            partition_qos,
        };
        Accounting::new(&site.associations, &site.qos, &by).limits(&partitions, partition, false)
    }

    /// All conflicts and warnings.
    pub(crate) fn notes(&self) -> impl Iterator<Item = &String> {
        self.conflicts.iter().chain(&self.warnings)
    }

    pub(crate) fn summary(&self) -> String {
        let (limit, grace) = (words::span(self.time_limit_ms), words::span(self.grace_ms));
        format!(
            "Partition {} is ready. A guest runs for up to {limit}, and exits within {grace} of Slurm's signal.",
            self.name
        )
    }
}

impl<'a> Check<'a> {
    fn new(site: &'a Site, args: &'a Config) -> Self {
        let (config, name) = (Settings::parse(site.config.lines()), &*args.partition);
        let partitions = parse_partitions(site);
        let mut nodes = parse_nodes(&site.nodes);
        nodes.retain(|_, node| {
            node.total.gpus > 0
                && (node.partitions.contains(name) || !partitions.contains_key(name))
        });
        let default_account = site.default_account.lines().last().unwrap_or("").trim();
        let submitter = Submitter {
            user: &site.user,
            account: args
                .sbatch_option("--account", "-A")
                .or(args.account.as_deref())
                .unwrap_or(default_account),
            qos: args.qos.as_deref().or(args.sbatch_option("--qos", "-q")),
            partition: name,
            partition_qos: partitions.get(name).map_or("", |own| own.get("QoS")),
        };
        let accounting = Accounting::new(&site.associations, &site.qos, &submitter);
        let by_qos = config.get("PreemptType") == "preempt/qos";
        Check { site, args, config, partitions, nodes, accounting, by_qos }
    }

    fn tier(&self, name: &str) -> u64 {
        self.partitions.get(name).map_or(1, |one| one.number("PriorityTier"))
    }

    /// The other partitions on the guests' nodes.
    fn sharing(&self) -> BTreeSet<&str> {
        let all = self.nodes.values().flat_map(|node| &node.partitions);
        all.map(String::as_str).filter(|name| *name != self.args.partition).collect()
    }

    fn missing_lines(&self) -> Vec<String> {
        let (config, by_qos, name) = (&self.config, self.by_qos, &*self.args.partition);
        let is_off = !by_qos && config.get("PreemptType") != "preempt/partition_prio";
        let mut lines = selected([
            (is_off, "PreemptType=preempt/partition_prio"),
            (is_off, "PreemptMode=CANCEL"),
        ]);
        let (sharing, tier) = (self.sharing(), self.tier(name));
        let own = match self.partitions.get(name) {
            None => vec![format!(
                "Nodes={} PriorityTier=0 PreemptMode=CANCEL GraceTime=10 MaxTime={} {NO_USAGE} {}",
                words::host_list(self.nodes.keys()),
                self.args.time.as_secs().div_ceil(60),
                self.closure()
            )],
            Some(own) => selected([
                (
                    !by_qos && tier > 0 && sharing.iter().any(|other| self.tier(other) <= tier),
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
        let others =
            self.partitions.keys().filter(|other| !["", name].contains(other)).map(|other| {
                let is_lowest = !by_qos && sharing.contains(other) && self.tier(other) == 0;
                (*other, selected([(is_lowest, "PriorityTier=1"), (is_off, "PreemptMode=OFF")]))
            });
        let changed = others.chain([(name, own)]).filter(|(_, settings)| !settings.is_empty());
        lines.extend(changed.map(|(name, settings)| {
            let remark = if self.partitions.contains_key(name) {
                "  # merge into its existing line"
            } else {
                ""
            };
            format!("PartitionName={name} {}{remark}", settings.join(" ").trim_end())
        }));
        lines
    }

    /// The settings that close a partition to other users. Slurm has no list of users for a partition.
    fn closure(&self) -> String {
        let (group, account) = (&self.site.group, &self.accounting.account);
        let by_account = *group != self.site.user
            && self.config.lists("AccountingStorageEnforce", "associations");
        let settings = selected([
            (!group.is_empty() && !group.contains(' '), &format!("AllowGroups={group}")),
            (by_account && !account.is_empty(), &format!("AllowAccounts={account}")),
        ]);
        settings.join(" ")
    }

    /// The grace time of a QOS that every other QOS can preempt.
    fn qos_grace_s(&self) -> Result<u64> {
        let name = self
            .args
            .qos
            .as_deref()
            .context("Slurm uses preempt/qos; name a preemptible QOS with --qos")?;
        let [name, _, grace, mode, ..] = self.accounting.qos.with_context(|| {
            format!("there is no QOS {name}; run `sacctmgr add qos {name} PreemptMode=cancel GraceTime=10 UsageFactor=0`")
        })?;
        ensure!(
            ends_job(if mode == "cluster" { self.config.get("PreemptMode") } else { mode }),
            "preemption does not end the jobs of QOS {name}; run `sacctmgr modify qos {name} set PreemptMode=cancel`"
        );
        let waiting = self
            .accounting
            .all_qos
            .iter()
            .filter(|[other, victims, ..]| *other != name && !lists(victims, name));
        let waiting = waiting.map(|[other, ..]| *other).collect::<Vec<_>>().join(",");
        ensure!(
            waiting.is_empty(),
            "some jobs cannot preempt guests; run `sacctmgr modify qos {waiting} set Preempt+={name}`"
        );
        Ok(seconds(grace).ok().flatten().unwrap_or(0))
    }

    /// The settings that keep a job from preempting a guest at once.
    fn protections(&self) -> Vec<String> {
        let name = &self.args.partition;
        let (source, time) =
            self.accounting.exempt_time().unwrap_or(("", self.config.get("PreemptExemptTime")));
        // A global 0 would also unprotect the site's own preemptible jobs.
        let remedy = match source {
            "" if self.site.qos.is_empty() => "set PreemptExemptTime=0 in slurm.conf".to_owned(),
            _ if self.by_qos
                && self.accounting.qos.is_some_and(|own| ["", own[0]].contains(&source)) =>
            {
                format!(
                    "run `sacctmgr modify qos {} set PreemptExemptTime=0`",
                    self.args.qos.as_deref().unwrap_or("")
                )
            }
            _ => format!(
                "give partition {name}, or the guests with OverPartQOS, a QOS that has PreemptExemptTime=0"
            ),
        };
        let source =
            if source.is_empty() { "slurm.conf".to_owned() } else { format!("QOS {source}") };
        let exempt = format!(
            "PreemptExemptTime={time} of {source} protects guests from preemption; {remedy}"
        );
        let mut all = selected([(seconds(time).is_ok_and(|time| time.is_some()), &exempt)]);
        // This flag belongs to the preemptor.
        let flagged: Vec<String> = if self.by_qos {
            let others =
                self.accounting.all_qos.iter().filter(|row| Some(**row) != self.accounting.qos);
            others
                .filter(|row| lists(row[3], "PRIORITY"))
                .map(|row| format!("QOS {}", row[0]))
                .collect()
        } else {
            let has_flag = |name: &&str| {
                self.partitions.get(name).is_some_and(|one| one.lists("PreemptMode", "PRIORITY"))
            };
            self.sharing()
                .into_iter()
                .filter(has_flag)
                .map(|name| format!("partition {name}"))
                .collect()
        };
        all.extend(flagged.iter().map(|one| {
            format!("the jobs of {one} cannot preempt a guest of higher priority; remove PRIORITY from its PreemptMode")
        }));
        all
    }

    fn hides_limits(&self) -> bool {
        self.config.lists("AccountingStorageEnforce", "limits")
            && (self.config.lists("PrivateData", "users")
                || self.config.lists("PrivateData", "accounts")
                || !self.accounting.sees_root())
    }

    fn limits(&self) -> Vec<Limit> {
        if !self.config.lists("AccountingStorageEnforce", "limits") {
            return Vec::new();
        }
        self.accounting.limits(&self.partitions, &self.args.partition, self.hides_limits())
    }

    fn warnings(&self, own: &Settings<'_>) -> Vec<String> {
        let (config, name, account) =
            (&self.config, &self.args.partition, &self.accounting.account);
        let cgroups = Settings::parse(self.site.cgroup_conf.lines());
        let has_usage = config.get("PriorityType") == "priority/multifactor"
            && !account.is_empty()
            && !is_free(own)
            && !self.accounting.has_no_usage();
        let remedy = match self.args.qos.as_deref().filter(|_| self.by_qos) {
            Some(qos) => format!("run `sacctmgr modify qos {qos} set UsageFactor=0`"),
            None => format!("add {NO_USAGE} to partition {name}"),
        };
        let is_open =
            ["AllowGroups", "AllowAccounts", "AllowQos"].iter().all(|key| own.get(key) == "ALL");
        let has_private_tmp = [config.get("JobContainerType"), config.get("NamespaceType")]
            .iter()
            .any(|plugin| plugin.ends_with("tmpfs") || plugin.ends_with("linux"));
        let is_in_tmp =
            ["/tmp", "/var/tmp", "/dev/shm"].iter().any(|dir| self.args.node_dir.starts_with(dir));
        selected([
            (has_usage, &format!("guests lower the fair share of account {account}; {remedy}")),
            (
                is_open && !self.by_qos && is_free(own),
                &format!(
                    "every user can run jobs in partition {name} without usage; close it with AllowGroups or AllowAccounts"
                ),
            ),
            (
                config.lists("PrivateData", "jobs"),
                "PrivateData hides the site's jobs from an ordinary user, so guests cannot give way to heterogeneous jobs or \
                 to jobs that wait for a limit; run this command as a Slurm operator",
            ),
            (
                config.lists("PrivateData", "reservations"),
                "PrivateData hides the site's reservations from an ordinary user, so guests cannot leave before them",
            ),
            (
                self.hides_limits(),
                &format!(
                    "PrivateData hides the limits of account {account}; ask an administrator whether other jobs share them"
                ),
            ),
            (
                config.get("ProctrackType") == "proctrack/linuxproc"
                    || cgroups.get("SignalChildrenProcesses").eq_ignore_ascii_case("yes"),
                "Slurm signals engines directly, so a preemption fails the streams that cannot be continued; \
                 use proctrack/cgroup without SignalChildrenProcesses",
            ),
            (
                has_private_tmp && is_in_tmp,
                "Slurm may give each job a private --node-dir, so that every guest downloads its weights again; choose another",
            ),
        ])
    }
}

fn parse_partitions(site: &Site) -> BTreeMap<&str, Settings<'_>> {
    let all = site.partitions.lines().map(|line| Settings::parse(line.split_whitespace()));
    all.map(|one| (one.get("PartitionName"), one)).collect()
}

fn selected<const N: usize>(texts: [(bool, &str); N]) -> Vec<String> {
    texts.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, text)| text.to_owned()).collect()
}

/// Whether all billing weights of a partition are 0.
fn is_free(partition: &Settings<'_>) -> bool {
    let is_zero = |item: &str| {
        item.split_once('=')
            .is_some_and(|(_, weight)| weight.split('.').all(|part| number(part) == 0))
    };
    partition.get("TRESBillingWeights").split(',').all(is_zero)
}

/// A suspended guest would keep its GPUs.
fn ends_job(mode: &str) -> bool {
    lists(mode, "CANCEL") || lists(mode, "REQUEUE")
}
