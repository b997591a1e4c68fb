//! `sacctmgr` and `sshare`, as far as clients use them to find the caller's accounts and limits.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use clap::Parser;
use rowen_api::v1::{JobChoice, ListLimitsRequest};

use crate::{
    CLUSTER, Command, Outcome,
    columns::{Named, Report, Style},
    jobs, print,
    record::Record,
    unix_user,
};

/// A user's permission to use an account.
struct Association {
    user: String,
    account: String,
    default_account: String,
    /// The user's lowest limits on running and on submitted jobs, or empty strings.
    max_jobs: String,
    max_submit: String,
}

type Get = fn(&Association) -> &str;

const FIELDS: &[Named<Get>] = &[
    ("Account", 10, |one| &one.account),
    ("Cluster", 10, |_| CLUSTER),
    ("DefaultAccount", 10, |one| &one.default_account),
    ("MaxJobs", 7, |one| &one.max_jobs),
    ("MaxJobsPerUser", 9, |one| &one.max_jobs),
    ("MaxJobsPU", 9, |one| &one.max_jobs),
    ("MaxSubmit", 9, |one| &one.max_submit),
    ("MaxSubmitJobs", 9, |one| &one.max_submit),
    ("MaxSubmitJobsPerUser", 11, |one| &one.max_submit),
    ("MaxSubmitPU", 11, |one| &one.max_submit),
    ("Name", 10, |_| "normal"),
    ("Partition", 10, |_| ""),
    ("QOS", 20, |_| "normal"),
    ("User", 10, |one| &one.user),
];

/// List your accounts.
#[derive(Debug, Parser)]
struct Sacctmgr {
    /// `list` or `show`, then `user`, `account`, `association`, `qos` or `cluster`, and optionally `format=COLUMNS`.
    #[arg(required = true, value_name = "COMMAND")]
    words: Vec<String>,
    /// List each account of a user.
    #[arg(short = 's', long)]
    associations: bool,
    #[command(flatten)]
    style: Style,
    #[arg(short = 'i', long, short_aliases = ['Q', 'r'], aliases = ["quiet", "readonly"], hide = true, action = clap::ArgAction::Count)]
    immediate: u8,
}

/// List your accounts.
#[derive(Debug, Parser)]
struct Sshare {
    /// Columns.
    #[arg(short = 'o', long, default_value = "Account%-20,User")]
    format: String,
    #[command(flatten)]
    style: Style,
    /// Select this user, who must be you.
    #[arg(short, long)]
    users: Option<String>,
    #[arg(short = 'U', long = "Users", short_alias = 'a', alias = "all", hide = true, action = clap::ArgAction::Count)]
    only_users: u8,
}

pub(crate) async fn sacctmgr(command: &mut Command) -> Outcome {
    let args: Sacctmgr = command.parse()?;
    let words: Vec<String> = args.words.iter().map(|word| word.to_ascii_lowercase()).collect();
    let is =
        |at: usize, full: &str| words.get(at).is_some_and(|word| full.starts_with(word.as_str()));
    ensure!(
        is(0, "list") || is(0, "show"),
        "only `list` and `show` are supported; use `rowen team set` and `rowen queue set` to make changes"
    );
    let is_full = args.associations || words.iter().any(|word| word.starts_with("withassoc"));
    let (usual, is_full) = match () {
        () if is(1, "users") => (
            if is_full { "User,DefaultAccount,Cluster,Account" } else { "User,DefaultAccount" },
            is_full,
        ),
        () if is(1, "accounts") => ("Account", true),
        () if is(1, "associations") => ("Cluster,Account,User,Partition,QOS", true),
        () if is(1, "qos") => ("Name,MaxJobsPU,MaxSubmitPU", false),
        () if is(1, "clusters") => ("Cluster", false),
        () => bail!(
            "only users, accounts, associations, QOS and clusters can be listed; use `rowen queue limits` for all limits"
        ),
    };
    let format = words.iter().find_map(|word| word.strip_prefix("format=")).unwrap_or(usual);
    let users =
        words.iter().filter_map(|word| word.strip_prefix("user=").or(word.strip_prefix("users=")));
    ensure!(
        users
            .flat_map(|list| list.split(','))
            .all(|user| user.is_empty() || user.eq_ignore_ascii_case(&unix_user())),
        "only your own accounts can be listed; use `rowen team list --user` for another user's"
    );
    let mut rows = associations(command).await?;
    let accounts = words
        .iter()
        .filter_map(|word| word.split_once('='))
        .find(|(key, _)| key.len() > 3 && "accounts".starts_with(key));
    rows.retain(|row| {
        accounts.is_none_or(|(_, list)| list.split(',').any(|name| name == row.account))
    });
    rows.truncate(if is_full { usize::MAX } else { 1 });
    print(&Report::new(format, FIELDS)?.text(&args.style, rows, |get, row| get(row).into()))
}

pub(crate) async fn sshare(command: &mut Command) -> Outcome {
    let args: Sshare = command.parse()?;
    ensure!(
        args.users.is_none_or(|user| user == unix_user()),
        "only your own accounts can be listed; use `rowen team list` for fair share"
    );
    let rows = associations(command).await?;
    print(&Report::new(&args.format, FIELDS)?.text(&args.style, rows, |get, row| get(row).into()))
}

/// The caller's accounts, the default one first.
async fn associations(command: &mut Command) -> anyhow::Result<Vec<Association>> {
    let who = command.client.who_am_i(Default::default()).await?;
    let accounts =
        if who.teams.is_empty() { labels(command, who.tenant).await? } else { who.teams };
    let request = ListLimitsRequest { mine: true, ..Default::default() };
    let limits = command.client.list_limits(request).await?;
    // An association has no partition, so a queue's limit counts wherever it is.
    let lowest = |account: &str, name: &str| {
        let rows =
            limits.limits.iter().chain(limits.team_limits.iter().filter(|row| row.team == account));
        let own = rows.filter(|row| !row.user.is_empty()).flat_map(|row| &row.limits);
        own.filter(|limit| limit.name == name)
            .filter_map(|limit| limit.most)
            .min()
            .map(|most| most.to_string())
            .unwrap_or_default()
    };
    let association = |account: &String| Association {
        user: unix_user(),
        account: account.clone(),
        default_account: accounts[0].clone(),
        max_jobs: lowest(account, "running"),
        max_submit: lowest(account, "submitted"),
    };
    Ok(accounts.iter().map(association).collect())
}

/// Without teams, any name is valid as an account. This lists the caller's tenant, and then the accounts that the caller
/// has named in `SBATCH_ACCOUNT` or in recent jobs.
async fn labels(command: &mut Command, tenant: String) -> anyhow::Result<Vec<String>> {
    const RECENT_MS: u64 = 7 * 86_400_000;
    let tenant = if tenant.is_empty() { "default".to_owned() } else { tenant };
    let mine = JobChoice { mine: true, ..JobChoice::default() };
    let mut jobs = jobs::active(&mut command.client, mine.clone(), true).await?;
    let since_ms = rowen_client::now_ms().saturating_sub(RECENT_MS);
    jobs.extend(jobs::finished(&mut command.client, jobs::tasks_since(since_ms, mine)).await?);
    let used = jobs.iter().filter_map(Record::new).map(|record| record.account().to_owned());
    let mut others: BTreeSet<String> = used.chain(crate::variable("SBATCH_ACCOUNT")).collect();
    others.remove(&tenant);
    Ok(std::iter::once(tenant).chain(others).collect())
}
