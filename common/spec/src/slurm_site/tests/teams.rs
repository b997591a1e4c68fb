//! Tests the conversion of accounts to teams.

use super::*;

const CONF: &str = "AccountingStorageEnforce=limits\nGresTypes=gpu\nNodeName=n[1-2] RealMemory=1 Gres=gpu:h100_80gb:4\n";

fn site(accounts: AccountsAs, partitions: &str, dump: &str) -> Site {
    convert_as(accounts, &[("slurm.conf", &format!("{CONF}{partitions}")), ("dump", dump)], &[])
        .unwrap()
}

/// The options of each team below the root, for a dump with these QOS, cluster settings and accounts.
fn options(dump: &str) -> Vec<String> {
    let site = site(AccountsAs::Teams, "", dump);
    site.teams[1..].iter().map(|team| team.options()[2..].join(" ")).collect()
}

#[test]
fn accounts_become_teams() {
    let partitions = "PartitionName=gpu Nodes=n1 QOS=part Default=YES
        PartitionName=own Nodes=n2 AllowAccounts=science AllowGroups=staff,Lab";
    let dump = "Cluster - 'c':MaxJobs=10:GrpTRES=gres/gpu=100
        QOS - 'part':MaxJobsPerUser=5
        User - 'root':DefaultAccount='root'
        Account - 'science':Fairshare=3:GrpTRESMins=gres/gpu=600:MaxJobs=4
        Account - 'art':GrpTRES=gres/gpu:h100_80gb=2
        Parent - 'science'
        Account - 'bio':MaxJobs=6:GrpSubmitJobs=20
        User - 'ann':DefaultAccount='bio':Coordinator='science,art'
        Parent - 'bio'
        User - 'ann':DefaultAccount='bio':Coordinator='science,art'
        User - 'bob':DefaultAccount='bio':GrpTRES=gres/gpu=4
        User - 'eve':Partition='gpu':MaxJobs=1";
    let site = site(AccountsAs::Teams, partitions, dump);
    let queues =
        site.queues.iter().map(|one| format!("queue {} {}", one.name, one.options().join(" ")));
    let teams = site.teams.iter().map(|one| {
        format!(
            "team {} {:?} {:?} {}",
            one.account.name,
            one.members,
            one.leads,
            one.options().join(" ")
        )
    });
    let lines = Vec::from_iter(
        queues.chain(teams).chain(site.notes.clone()).chain(site.unsupported.clone()),
    );
    expect![[r#"
        queue gpu --nodes partition.gpu --user-max-running 5
        queue default --parent gpu
        queue own --members @Lab,@staff --nodes partition.own --allow-accounts science
        team root {"root"} {} --limit 100 --for-user root:running=10
        team science {"ann"} {"ann"} --parent root --weight 3 --budget 10 --for-user ann:running=4
        team art {} {} --parent root --model h100_80gb=2 --user-max-running 10
        team bio {"ann", "bob", "eve"} {"ann"} --parent science --max-submitted 20 --user-max-running 6 --for-user bob:gpus=4
        a team's limit for a user also applies in a queue that allows more, unlike in Slurm (science in gpu)
        a user's association with one partition does not keep the user out of the others (bio/eve: gpu)
        a user's limits in a team also count that user's jobs in the teams below it, unlike in Slurm (science/ann)
        each GrpTRESMins became a budget that starts unused, and jobs under it need a time limit
        found no topology.conf next to slurm.conf, so the fabric has no switches
        the usage of a budget does not decay, unlike with PriorityDecayHalfLife
        users can raise their jobs' priority unless you set `rowen queue set --max-priority 50`
        user Coordinator (ann: art): only a member can lead a team; see `rowen team set --leads`"#]].assert_eq(&lines.join("\n"));
    assert_eq!(site.default_teams["ann"], "bio");
    assert!(site.needs_account && site.tenants.is_empty());
    assert!(site.fabric.nodes[1].labels.contains_key(CLOSED_LABEL));
}

#[test]
fn the_default_qos_is_inherited_and_changed_as_in_slurm() {
    let qos = "QOS - normal:MaxJobsPU=9\nQOS - student:MaxJobsPU=2\n";
    for (rest, expected) in [
        (
            "Cluster - c:DefaultQOS=student\nAccount - a:QOS='normal,student'",
            "--user-max-running 2",
        ),
        (
            "Cluster - c\nAccount - a:DefaultQOS=student\nParent - a\nUser - u:QOS='normal,student'",
            "--user-max-running 2",
        ),
        ("Cluster - c:QOS=normal\nAccount - a:QOS='+student,-normal'", "--user-max-running 2"),
        ("Cluster - c:QOS=normal\nAccount - a:QOS='+student'", "--user-max-running 9"),
        ("Cluster - c:DefaultQOS=student\nAccount - a:DefaultQOS=absent", ""),
    ] {
        assert_eq!(options(&format!("{qos}{rest}")), [expected], "{rest}");
    }
}

#[test]
fn comments_spaces_and_repeated_lists_are_read() {
    let dump = "Cluster - 'c' # ours\nAccount - 'a' :Description='Bob's #1' : GrpTRES=gres/gpu=2:GrpTRES=cpu=3:GrpJobs=1 # low";
    assert_eq!(options(dump), ["--limit 2 --max-running 1"]);
    assert!(site(AccountsAs::Teams, "", dump).unsupported.concat().contains("a: cpu=3"));
}

#[test]
fn the_flags_of_a_qos_change_its_meaning() {
    let dump = "QOS - part:MaxJobsPU=1:GrpTRES=gres/gpu=25:Flags=Relative\nQOS - high:MaxJobsPU=5:Flags=OverPartQOS
        Cluster - c\nAccount - a:DefaultQOS=high\nParent - a\nUser - ann";
    for (accounts, user) in [(AccountsAs::Teams, "ann"), (AccountsAs::Tenants, "a/*")] {
        let site = site(accounts, "PartitionName=p QOS=part", dump);
        assert_eq!(
            site.queues[0].options()[2..].join(" "),
            format!("--user-max-running 1 --for-user {user}:running=5")
        );
        assert!(site.unsupported.concat().contains("part: gres/gpu=25 in percent"));
    }
    let in_two = site(
        AccountsAs::Teams,
        "PartitionName=p QOS=part",
        &format!("{dump}\nParent - root\nUser - ann"),
    );
    assert!(
        in_two.queues[0].limits.users.is_empty() && in_two.notes.concat().contains("(ann in p)")
    );
}

#[test]
fn a_locked_tenant_is_locked_in_every_partition() {
    let dump = "Cluster - c\nAccount - a:GrpSubmitJobs=0\nParent - a\nAccount - b";
    let options = site(AccountsAs::Tenants, "PartitionName=p", dump).queues[0].options();
    assert_eq!(options[2..].join(" "), "--for-user a/*:submitted=0 --for-user b/*:submitted=0");
}

#[test]
fn every_user_whose_limits_do_not_fit_is_named() {
    let users: String =
        (0..4_110).map(|number| format!("User - u{number:04}:MaxJobs=1\n")).collect();
    let site =
        site(AccountsAs::Teams, "", &format!("Cluster - c\nAccount - a\nParent - a\n{users}"));
    let (limited, listed) = (&site.teams[1].account.limits.users, site.unsupported.concat());
    assert!(
        site.teams[1]
            .members
            .iter()
            .all(|user| limited.contains_key(user) != listed.contains(user))
    );
}

#[test]
fn a_misspelled_period_is_an_error() {
    let conf = format!("{CONF}PriorityUsageResetPeriod=MONTLY");
    assert!(
        convert(&[("slurm.conf", &conf)], &[])
            .unwrap_err()
            .to_string()
            .contains("\"MONTLY\" is not a period")
    );
}

#[test]
fn the_account_default_keeps_its_members() {
    let dump = "Cluster - c\nAccount - default\nAccount - a\nParent - default\nUser - u:DefaultAccount=default\nParent - a\nUser - u";
    let site = site(AccountsAs::Teams, "PartitionName=p AllowAccounts=default", dump);
    assert_eq!(site.default_teams["u"], "account-default");
    assert!(
        site.teams[1].members.contains("u")
            && site.queues[0].policy.allow_accounts.contains("account-default")
    );
}
