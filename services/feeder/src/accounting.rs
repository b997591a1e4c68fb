//! Finds the association and the QOS of guest jobs, and the limits that they count toward. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use rowen_spec::sbatch::values::seconds;

use crate::snapshot::{Job, Settings, Tres, lists, parse_tres, rows};

/// In both lists, the limits on the sum of several jobs start at [`FIRST_LIMIT`].
pub(crate) const ASSOCIATION_FIELDS: &str = "Account,User,Partition,ParentName,DefaultQOS,QOS,MaxWall,\
    GrpTRES,GrpJobs,GrpSubmit,GrpTRESMins,GrpTRESRunMins,GrpWall,MaxJobs,MaxSubmit";
pub(crate) const QOS_FIELDS: &str = "Name,Preempt,GraceTime,PreemptMode,PreemptExemptTime,Flags,MaxWall,\
    GrpTRES,GrpJobs,GrpSubmit,GrpTRESMins,GrpTRESRunMins,GrpWall,MaxTRESPU,MaxJobsPU,MaxSubmitPU,MaxTRESPA,MaxJobsPA,MaxSubmitPA,\
    UsageFactor,MaxTRESRunMinsPU,MaxTRESRunMinsPA";
/// The end of that list, which Slurm 22.05 lacks.
pub(crate) const NEWER_QOS_FIELDS: &str = ",MaxTRESRunMinsPU,MaxTRESRunMinsPA";
const FIRST_LIMIT: usize = 7;

pub(crate) type AssociationRow<'a> = [&'a str; 15];
pub(crate) type QosRow<'a> = [&'a str; 22];

/// A limit that guests count toward.
#[derive(Clone, Debug, Default)]
pub(crate) struct Limit {
    /// Such as `GrpTRES=gres/gpu=4 of account lab`.
    pub(crate) text: String,
    /// Whether jobs other than guests can count toward it.
    pub(crate) is_shared: bool,
    /// The most that running jobs may have. Empty for limits on submissions and on time.
    pub(crate) most: Tres,
    /// A part of the reason of a job that waits for it, and whether it limits time, unless that is unknown.
    reason: (&'static str, Option<bool>),
    /// The jobs that count toward it. An empty field selects all.
    accounts: BTreeSet<String>,
    user: String,
    qos: String,
    /// The partitions that have `qos`.
    partitions: Vec<String>,
}

/// The records of Slurm's accounting, as far as this user may read them.
pub(crate) struct Accounting<'a> {
    associations: Vec<AssociationRow<'a>>,
    pub(crate) all_qos: Vec<QosRow<'a>>,
    user: &'a str,
    pub(crate) account: String,
    /// The association of guests.
    own: Option<AssociationRow<'a>>,
    /// The QOS of guest jobs.
    pub(crate) qos: Option<QosRow<'a>>,
    /// That QOS and the partition's, in Slurm's order of precedence.
    pub(crate) ordered: Vec<QosRow<'a>>,
    /// Whether the guests' QOS is not the association's default.
    has_own_qos: bool,
}

/// Who submits guests, and where.
pub(crate) struct Submitter<'a> {
    pub(crate) user: &'a str,
    pub(crate) account: &'a str,
    pub(crate) qos: Option<&'a str>,
    pub(crate) partition: &'a str,
    pub(crate) partition_qos: &'a str,
}

impl Limit {
    pub(crate) fn covers(&self, job: &Job) -> bool {
        let has_qos =
            job.qos == self.qos || job.partitions.iter().any(|own| self.partitions.contains(own));
        (self.accounts.is_empty() || self.accounts.contains(&job.account))
            && (self.user.is_empty() || self.user == job.user)
            && (self.qos.is_empty() || has_qos)
    }

    /// Whether a job may be waiting for this limit.
    pub(crate) fn explains(&self, job: &Job) -> bool {
        let (part, is_time) = self.reason;
        let waits_for_time = job.reason.contains("Min") || job.reason.contains("Wall");
        job.reason.contains(part)
            && is_time.is_none_or(|own| own == waits_for_time)
            && self.covers(job)
    }
}

impl<'a> Accounting<'a> {
    pub(crate) fn new(associations: &'a str, all_qos: &'a str, by: &Submitter<'a>) -> Self {
        let associations: Vec<AssociationRow<'a>> = rows(associations).collect();
        let all_qos: Vec<QosRow<'a>> = rows(all_qos).collect();
        let account = by.account.to_lowercase();
        let own = [by.partition, ""].into_iter().find_map(|partition| {
            associations.iter().find(|row| row[..3] == [&*account, by.user, partition]).copied()
        });
        let default = match own {
            Some([_, _, _, _, default, ..]) if !default.is_empty() => default,
            Some([_, _, _, _, _, only, ..]) if !only.contains(',') => only,
            _ => "normal",
        };
        let named =
            |name: &str| all_qos.iter().find(|row| row[0].eq_ignore_ascii_case(name)).copied();
        let qos = named(by.qos.unwrap_or(default));
        let mut ordered: Vec<_> = [named(by.partition_qos), qos].into_iter().flatten().collect();
        ordered.dedup();
        if qos.is_some_and(|row| lists(row[5], "OverPartQOS")) {
            ordered.reverse();
        }
        let has_own_qos = qos.is_some_and(|row| row[0] != default);
        Accounting { associations, all_qos, user: by.user, account, own, qos, ordered, has_own_qos }
    }

    /// The QOS that sets the guests' `PreemptExemptTime`, and its value.
    pub(crate) fn exempt_time(&self) -> Option<(&'a str, &'a str)> {
        self.ordered.iter().map(|row| (row[0], row[4])).find(|(_, time)| !time.is_empty())
    }

    pub(crate) fn max_wall_s(&self) -> Option<u64> {
        let mut all = self.ordered.iter().map(|row| row[6]).chain(self.own.map(|row| row[6]));
        all.find_map(|time| seconds(time).ok().flatten())
    }

    /// `PrivateData` in `slurmdbd.conf` hides all associations but the user's own.
    pub(crate) fn sees_root(&self) -> bool {
        self.associations.iter().any(|row| row[..2] == ["root", ""])
    }

    /// Slurm takes the factor only from the job's own QOS.
    pub(crate) fn has_no_usage(&self) -> bool {
        self.qos.is_some_and(|row| row[19].parse() == Ok(0.0))
    }

    /// A QOS can exempt guests from an association's limit, but they still count toward it for every other job.
    pub(crate) fn limits(
        &self,
        partitions: &BTreeMap<&str, Settings<'_>>,
        partition: &str,
        is_hidden: bool,
    ) -> Vec<Limit> {
        let mut limits = self.of_associations();
        self.ordered.iter().for_each(|row| limits.extend(self.of_qos(row, partitions, partition)));
        if is_hidden {
            let accounts = [self.account.clone()].into();
            limits.push(Limit { reason: ("AssocGrp", None), accounts, ..Limit::default() });
        }
        limits
    }

    fn of_associations(&self) -> Vec<Limit> {
        let accounts = self.associations.iter().filter(|row| row[1].is_empty());
        let accounts: BTreeMap<&str, &AssociationRow<'_>> =
            accounts.map(|row| (row[0], row)).collect();
        let ancestors = |name: &str| {
            let first = accounts.get(name).copied();
            std::iter::successors(first, |row| accounts.get(row[3]).copied()).take(accounts.len())
        };
        let has_other_users = |accounts: &BTreeSet<String>| {
            let mut users =
                self.associations.iter().filter(|row| !["", "root", self.user].contains(&row[1]));
            users.any(|row| accounts.contains(row[0]))
        };
        let names: Vec<&str> = ASSOCIATION_FIELDS.split(',').skip(FIRST_LIMIT).collect();
        let mut limits = Vec::new();
        if let Some(own) = self.own {
            let accounts = [self.account.clone()].into();
            // An account without other users, or an association for the guests' partition, is taken to be theirs.
            let is_shared = own[2].is_empty() && has_other_users(&accounts);
            let scope = Limit { is_shared, accounts, user: self.user.into(), ..Limit::default() };
            let owner = format!("user {} in account {}", self.user, self.account);
            let values = names.iter().zip(&own[FIRST_LIMIT..]);
            limits.extend(
                values.filter_map(|(name, value)| limit(&scope, "AssocGrp", &owner, name, value)),
            );
        }
        for row in ancestors(&self.account) {
            let below =
                accounts.keys().filter(|name| ancestors(name).any(|above| above[0] == row[0]));
            let accounts = below.map(|name| (*name).to_owned()).collect();
            let scope =
                Limit { is_shared: has_other_users(&accounts), accounts, ..Limit::default() };
            let owner = format!("account {}", row[0]);
            // An account's other limits are only defaults for its users.
            let values =
                names.iter().zip(&row[FIRST_LIMIT..]).filter(|(name, _)| name.starts_with("Grp"));
            limits.extend(
                values.filter_map(|(name, value)| limit(&scope, "AssocGrp", &owner, name, value)),
            );
        }
        limits
    }

    fn of_qos(
        &self,
        row: &QosRow<'_>,
        partitions: &BTreeMap<&str, Settings<'_>>,
        own: &str,
    ) -> Vec<Limit> {
        let with_qos = partitions.iter().filter(|(_, one)| one.get("QoS") == row[0]);
        let partitions: Vec<String> = with_qos.map(|(name, _)| (*name).to_owned()).collect();
        let is_general = partitions.iter().any(|name| name != own)
            || (self.qos == Some(*row) && !self.has_own_qos);
        let users =
            self.associations.iter().filter(|one| !["", "root", self.user].contains(&one[1]));
        let others: Vec<&str> =
            users.filter(|one| lists(one[5], row[0])).map(|one| one[0]).collect();
        let is_general =
            is_general && (!others.is_empty() || partitions.iter().any(|name| name != own));
        let owner = format!("QOS {}", row[0]);
        let values = QOS_FIELDS
            .split(',')
            .zip(row)
            .skip(FIRST_LIMIT)
            .filter(|(name, _)| *name != "UsageFactor");
        let scope = |name: &str| {
            let mut scope =
                Limit { qos: row[0].into(), partitions: partitions.clone(), ..Limit::default() };
            if name.ends_with("PU") {
                scope.user = self.user.into();
                scope.is_shared = is_general;
            } else if name.ends_with("PA") {
                scope.accounts.insert(self.account.clone());
                scope.is_shared = is_general || others.contains(&&*self.account);
            } else {
                scope.is_shared = is_general || !others.is_empty();
            }
            scope
        };
        values
            .filter_map(|(name, value)| limit(&scope(name), "QOSGrp", &owner, name, value))
            .collect()
    }
}

/// `group` is the start of the reasons for the owner's `Grp` limits.
fn limit(
    scope: &Limit,
    group: &'static str,
    owner: &str,
    name: &str,
    value: &str,
) -> Option<Limit> {
    let is_time = name.contains("Mins") || name.contains("Wall");
    let part = match name {
        _ if name.contains("Submit") => "Submit",
        _ if name.starts_with("Grp") => group,
        _ if name.ends_with("PU") => "PerUser",
        _ if name.ends_with("PA") => "PerAccount",
        _ => "AssocMaxJobs",
    };
    (!value.is_empty()).then(|| Limit {
        text: format!("{name}={value} of {owner}"),
        most: match name {
            _ if is_time || name.contains("Submit") => Tres::new(),
            _ if name.contains("Jobs") => parse_tres(&format!("jobs={value}")),
            _ => parse_tres(value),
        },
        reason: (part, Some(is_time)),
        ..scope.clone()
    })
}
