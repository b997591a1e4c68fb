//! Tests the conversion with small configurations, generated configurations and mutations of the fuzz corpus.

mod teams;

use std::io;

use expect_test::{Expect, expect};
use proptest::{prelude::*, test_runner::RngSeed};
use rowen_state::scheduler::queues::QueueSpec;

use super::*;

const CLUSTER: &str = "Cluster - 'c'\n";

fn convert(files: &[(&str, &str)], partitions: &[&str]) -> Result<Site, FileError> {
    convert_as(AccountsAs::Tenants, files, partitions)
}

fn convert_as(
    accounts: AccountsAs,
    files: &[(&str, &str)],
    partitions: &[&str],
) -> Result<Site, FileError> {
    let find = |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path);
    let read = |path: &Path| {
        let (_, text) =
            find(path).ok_or(rowen_text::TextError::Io(io::ErrorKind::NotFound.into()))?;
        Ok((*text).to_owned())
    };
    let dump = Some(Path::new("dump")).filter(|path| find(path).is_some());
    let partitions: Vec<String> = partitions.iter().map(|name| (*name).to_owned()).collect();
    convert_site(
        SiteFiles { conf: Path::new("slurm.conf"), dump, partitions: &partitions, accounts },
        &read,
    )
}

fn check(files: &[(&str, &str)], expect: &Expect) {
    let site = convert(files, &[]).unwrap();
    let nodes = site.fabric.nodes.iter().map(|node| {
        let labels = Vec::from_iter(node.labels.keys().cloned()).join(",");
        let gpus = format!("{}x{}", node.gpu_count, node.gpu_model);
        let (name, addr) = (&node.name, node.addr.as_deref().unwrap_or("-"));
        format!("{name} {addr} {} {} {gpus} {:?} {labels}", node.cpus, node.memory_mib, node.leafs)
    });
    let queues = site.queues.iter().map(|one| format!("{} {}", one.name, one.options().join(" ")));
    let tenants = site.tenants.iter().map(|one| format!("tenant {} {:?}", one.name, one.users));
    let lines: Vec<String> =
        nodes.chain(queues).chain(tenants).chain(site.notes).chain(site.unsupported).collect();
    expect.assert_eq(&lines.join("\n"));
}

#[test]
fn the_example_is_converted() {
    let files = [
        ("slurm.conf", include_str!("../../../../examples/slurm/slurm.conf")),
        ("nodes.conf", include_str!("../../../../examples/slurm/nodes.conf")),
        ("topology.conf", include_str!("../../../../examples/slurm/topology.conf")),
        ("dump", include_str!("../../../../examples/slurm/accounts.cfg")),
    ];
    check(
        &files,
        &expect![[r#"
            a01 10.0.0.1 128 1024000 4xa100 ["leaf1"] ib,open-partition,partition.debug,partition.gpu
            a02 10.0.0.2 128 1024000 4xa100 ["leaf1"] ib,open-partition,partition.gpu
            a03 10.0.0.3 128 1024000 4xa100 ["leaf1"] ib,open-partition,partition.gpu
            a04 10.0.0.4 128 1024000 4xa100 ["leaf1"] ib,open-partition,partition.gpu
            h01 10.0.1.1 128 1024000 8xh100 ["leaf2"] ib,nvlink,open-partition,partition.gpu,partition.vision-h100
            h02 10.0.1.2 128 1024000 8xh100 ["leaf2"] ib,nvlink,open-partition,partition.gpu,partition.vision-h100
            cpu1 - 128 256000 0x ["leaf1"] open-partition,partition.debug
            cpu2 - 128 256000 0x ["leaf1"] open-partition,partition.debug
            gpu --nodes partition.gpu --limit 24 --user-limit 16 --max-time 2d --for-user teaching/*:running=4
            default --parent gpu
            debug --nodes partition.debug --max-time 30m --for-user teaching/*:running=4
            vision-h100 --tenant vision --nodes partition.vision-h100 --max-time 2d --allow-accounts vision
            accounts --nodes open-partition
            research --parent accounts --tenant research --weight 60 --limit 24
            teaching --parent accounts --tenant teaching --weight 10 --user-max-running 4
            vision --parent research --tenant vision --weight 2 --limit 16 --model h100=0:8
            tenant research {}
            tenant teaching {"eve"}
            tenant vision {"ann", "bob"}
            an account's share and Grp limits apply only to jobs in the account's queue, and a partition's limits only to jobs in the partition's queue; a user's limits apply in each queue separately
            imported the limits on jobs, although Slurm ignores them without AccountingStorageEnforce=limits
            the Gres type does not state the GPU's memory, so the fabric has 1 MiB, which matches no constraint (a100, h100)
            users can raise their jobs' priority unless you set `rowen queue set --max-priority 50`
            QOS MaxTRESPerUser (gpu: cpu=256): only the limits on gres/gpu and node that `rowen queue set --help` lists are converted
            slurm.conf Epilog: define these as checks with `rowen health set`
            slurm.conf PriorityType: jobs are ordered by guarantee, fair share, job priority and age
            user AdminLevel (root/root: Administrator): grant roles with `rowen token create --role`
            other global settings: SlurmctldHost"#]],
    );

    let all = convert(&files, &[]).unwrap().fabric;
    let parts =
        ["debug", "vision-h100", "gpu"].map(|name| convert(&files, &[name]).unwrap().fabric);
    assert_eq!((parts[0].nodes.len(), parts[0].leafs.len()), (3, 1));
    let mut merged = parts.iter().fold(FabricRecord::default(), merge_fabric);
    merged.nodes.sort_by_key(|node| all.nodes.iter().position(|other| other.name == node.name));
    assert_eq!(merged, all, "importing one partition at a time gives the same fabric");
}

#[test]
fn unusual_syntax_is_accepted() {
    let conf = "clustername = Lab # comment\n\
        include /etc/slurm/%c.conf\n\
        nodename=default procs=4 feature=old\n\
        NodeName=a Gres=gpu:2(S:0,1),shard:8 Features=\"A\\#1\" \\\n  RealMemory=900 MemSpecLimit=100\n\
        NodeName=b NodeHostname=host-b Gres=gpu:t4:1,gpu:2080ti:no_consume:3 State=DRAIN\n\
        PartitionName=empty Nodes= Default=YES\n\
        PartitionName=All Nodes=ALL Default=yes AllowGroups=staff QOS=missing\n";
    let dump = "Cluster - c:DefaultQOS=low\nQOS - low:MaxTRESPU=gres/gpu=2:MaxWall=1-00:00:00:Priority=1\n\
        Account - All:Fairshare=parent:GrpTRES=cpu=4,gres/gpu=-1\n";
    let included = "NodeName=c Boards=2 SocketsPerBoard=2 CoresPerSocket=3 RealMemory=10";
    check(
        &[("slurm.conf", conf), ("lab.conf", included), ("dump", dump)],
        &expect![[r#"
            c - 12 10 0x [] closed-partition,partition.all
            a - 4 800 2xunknown [] a#1,closed-partition,partition.all
            b host-b 4 16384 3x2080ti [] closed-partition,old,partition.all
            empty --nodes partition.empty --user-limit 2
            all --nodes partition.all --user-limit 2 --allow-accounts none
            default --parent all
            accounts --nodes open-partition
            account-all --parent accounts --tenant all --user-limit 2
            tenant all {}
            Fairshare=parent became the default weight of 1 (all)
            a node has one GPU model, so only the most numerous Gres type was imported (b)
            an account's queue has the prefix `account-`, because its name is in use (all)
            an account's share and Grp limits apply only to jobs in the account's queue, and a partition's limits only to jobs in the partition's queue; a user's limits apply in each queue separately
            assumed 4096 MiB per CPU without RealMemory (b)
            found no topology.conf next to slurm.conf, so the fabric has no switches
            imported the GPUs in Gres, although Slurm does not use them without GresTypes=gpu
            read a missing included file from the directory of slurm.conf instead (/etc/slurm/lab.conf)
            the GPU model is `unknown`, because Gres has no type (a)
            the Gres type does not state the GPU's memory, so the fabric has 1 MiB, which matches no constraint (2080ti, unknown)
            the accounts' queues cannot use nodes that are only in restricted partitions (a, b, c)
            the limits of a default QOS apply to each queue separately (low)
            the limits of a partition's QOS were not imported, because no dump has its QOS line (All)
            users can raise their jobs' priority unless you set `rowen queue set --max-priority 50`
            QOS MaxWall (low: 1-00:00:00): limit the time of a queue's jobs with `rowen queue set --max-time`
            QOS Priority (low: 1): jobs are ordered by guarantee, fair share, job priority and age
            account GrpTRES (all: cpu=4): only the limits on gres/gpu and node that `rowen queue set --help` lists are converted
            node Gres=shard (a)
            node State (b): use `rowen node cordon` to keep jobs off a node"#]],
    );
}

#[test]
fn every_restriction_without_a_counterpart_closes_the_queue() {
    let check = |settings: &str, is_closed: bool| {
        let conf = format!("NodeName=a\nPartitionName=p Nodes=a {settings}\n");
        let site = convert(&[("slurm.conf", &conf)], &[]).unwrap();
        let options = site.queues[0].options().join(" ");
        assert_eq!(options.contains("--allow-accounts none"), is_closed, "{settings}");
        assert_eq!(
            site.fabric.nodes[0].labels.contains_key(CLOSED_LABEL),
            site.queues[0].is_restricted()
        );
    };
    let closing = "AllowGroups=staff AllowQos=high DenyQos=low RootOnly=YES AllocNodes=login1 ReqResv=YES \
        State=DOWN MaxTime=0 DenyAccounts=ALL";
    closing.split(' ').for_each(|setting| check(setting, true));
    check("AllowAccounts=lab AllowGroups=staff", true);
    check("AllowAccounts=lab DenyAccounts=ALL", false);
    check(
        "AllowGroups=ALL AllowQos=ALL AllocNodes=ALL RootOnly=NO State=UP MaxTime=01:00:00",
        false,
    );
}

#[test]
fn partition_settings_follow_slurms_precedence() {
    let conf = "NodeName=a RealMemory=1\n\
        PartitionName=plain\n\
        PartitionName=gpu DefMemPerGPU=2K DefCpuPerGPU=0 DefaultTime=1:30 AllowAccounts=Top DenyAccounts=sub\n\
        PartitionName=cpu DefMemPerCPU=7 MaxTime=10 DefaultTime=20 AllowAccounts=ALL DenyAccounts=sub,x\n\
        PartitionName=DEFAULT DefMemPerNode=500 MaxTime=1-0\n\
        PartitionName=node DefMemPerCPU=7 Shared=EXCLUSIVE DefaultTime=0 Nodes=\"a, a\"\n\
        PartitionName=open MaxTime=INFINITE DefMemPerNode=0 Default=UP\n\
        DefMemPerCPU=1 DefMemPerCPU=100 DefMemPerGPU=900 DefCpuPerGPU=2 SelectType=select/linear";
    let dump = "Cluster - c\nAccount - top\nParent - top\nAccount - sub\n";
    check(
        &[("slurm.conf", conf), ("dump", dump)],
        &expect![[r#"
            a - 1 1 0x [] open-partition,partition.node
            plain --nodes partition.plain --default-cpus-per-gpu 2 --default-mem-per-gpu 900MiB --default-mem-per-cpu 100MiB
            gpu --nodes partition.gpu --default-time 2m --default-mem-per-gpu 2048MiB --default-mem-per-cpu 100MiB --allow-accounts sub,top
            cpu --nodes partition.cpu --max-time 10m --default-cpus-per-gpu 2 --default-mem-per-cpu 7MiB --deny-accounts sub,x
            node --nodes partition.node --max-time 1d --default-cpus-per-gpu 2 --default-mem-per-node 500MiB
            open --nodes partition.open --default-cpus-per-gpu 2 --default-mem-per-gpu 900MiB --default-mem-per-cpu 100MiB
            default --parent open
            accounts --nodes open-partition --default-cpus-per-gpu 2 --default-mem-per-gpu 900MiB --default-mem-per-cpu 100MiB
            top --parent accounts --tenant top
            sub --parent top --tenant sub
            tenant sub {}
            tenant top {}
            an account's share and Grp limits apply only to jobs in the account's queue, and a partition's limits only to jobs in the partition's queue; a user's limits apply in each queue separately
            found no topology.conf next to slurm.conf, so the fabric has no switches
            ignored DefMemPerCPU where DefMemPerNode is also set, as Slurm does (node)
            ignored DenyAccounts where AllowAccounts is also set, as Slurm does (gpu)
            ignored a DefaultTime that exceeds MaxTime, as Slurm does (cpu)
            users can raise their jobs' priority unless you set `rowen queue set --max-priority 50`
            partition DefaultTime=0 (node): the queue also accepts jobs without a time limit
            partition OverSubscribe=EXCLUSIVE (node): jobs share nodes unless they are submitted with --exclusive
            slurm.conf SelectType=select/linear: jobs share nodes unless they are submitted with --exclusive"#]],
    );
}

#[test]
fn topology_conf_needs_its_plugin() {
    let switches = |plugin: &str| {
        let conf = format!("NodeName=a\n{plugin}");
        let files = [("slurm.conf", conf.as_str()), ("topology.conf", "SwitchName=s Nodes=a")];
        let site = convert(&files, &[]).unwrap();
        (site.fabric.leafs.len(), site.notes.concat().contains("TopologyPlugin"))
    };
    assert_eq!(switches(""), (0, true));
    assert_eq!(switches("TopologyPlugin=topology/none"), (0, true));
    assert_eq!(switches("topologyplugin=topology/Tree"), (1, false));
}

#[test]
fn gpu_memory_comes_from_the_type_name() {
    let types = [
        ("tesla_p100-pcie-16gb", 16 << 10),
        ("A100_80G", 80 << 10),
        ("a10g", 1),
        ("geforce_gtx_1080_ti", 1),
    ];
    for (model, mib) in types {
        let site = convert(&[("slurm.conf", &format!("NodeName=a Gres=gpu:{model}:1"))], &[]);
        assert_eq!(site.unwrap().fabric.nodes[0].gpu_memory_mib, mib, "{model}");
    }
}

#[test]
fn an_error_names_the_file_the_line_and_the_cause() {
    let cases = [
        ("", CLUSTER, "slurm.conf: no nodes to import"),
        ("Include slurm.conf", CLUSTER, "line 1: Include: too many included files"),
        ("\nInclude gone.conf", CLUSTER, "line 2: Include: gone.conf: cannot read"),
        ("NodeName=a CPUs", CLUSTER, "line 1: expected Key=value, but found \"CPUs\""),
        ("NodeName=a CPUs=many", CLUSTER, "line 1: CPUs: \"many\" is not a valid whole number"),
        ("NodeName=a[1-3] NodeAddr=x,y", CLUSTER, "NodeAddr: 2 addresses for 3 nodes"),
        ("PartitionName=\"p Nodes=a\"", CLUSTER, "quote each value separately"),
        ("NodeName=a\nNodeName=a", CLUSTER, "line 2: NodeName: node a is defined twice"),
        ("NodeName=a\nPartitionName=p Nodes=b", CLUSTER, "line 2: Nodes: unknown node b"),
        ("PartitionName=P\nPartitionName=p", CLUSTER, "the queue name p is already in use"),
        ("NodeName=a\nDefMemPerCPU=4G", CLUSTER, "line 2: DefMemPerCPU: \"4G\" is not a valid"),
        (
            "NodeName=a\nPartitionName=p MaxTime=soon",
            CLUSTER,
            "line 2: MaxTime: \"soon\" is not a time",
        ),
        ("NodeName=a", "Account|User", "dump: line 1: expected a Cluster, Parent"),
        (
            "NodeName=a",
            "\x1b[1mCluster - a",
            r#"dump: line 1: expected a Cluster, Parent, Account, User or QOS line, but found "\u{1b}[1mCluster - a";"#,
        ),
        ("NodeName=a", "", "dump: the Cluster line is missing"),
        ("NodeName=a", "Cluster - c\nParent - x\nUser - u", "line 3: Parent: unknown account x"),
        ("NodeName=a", "Cluster - c\nAccount - a@b\nAccount - a-b", "a-b is already in use"),
    ];
    for (conf, dump, expected) in cases {
        let error = convert(&[("slurm.conf", conf), ("dump", dump)], &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_queue_selects_exactly_the_nodes_of_its_partition(
        partitions in prop::collection::vec((1..=12u32, 0..12u32), 1..6),
        separator in prop::sample::select(vec![" ", "\t", " \\\n ", " \\ # comment\n"]),
    ) {
        let range = |(first, more): (u32, u32)| first..=(first + more).min(12);
        let mut conf = "NodeName=n[1-12]\n".to_owned();
        for (index, nodes) in partitions.iter().copied().map(range).enumerate() {
            let (first, last) = nodes.into_inner();
            conf += &format!("PartitionName=P{index}{separator}Nodes=n[{first}-{last}]\n");
        }
        let site = convert(&[("slurm.conf", &conf)], &[]).unwrap();
        prop_assert_eq!(site.queues.len(), partitions.len());
        for (queue, nodes) in site.queues.iter().zip(partitions) {
            let label = queue.label.as_ref().unwrap();
            let selected = (1..).zip(&site.fabric.nodes).filter(|(_, node)| node.labels.contains_key(label));
            prop_assert!(selected.map(|(number, _)| number).eq(range(nodes)));
        }
    }

    #[test]
    fn damaged_files_are_converted_or_rejected(
        edits in prop::collection::vec(
            (any::<prop::sample::Index>(), prop::sample::select(b"=:,'\"\\#[]()-\n 09x".to_vec())),
            1..6,
        ),
    ) {
        let mut bytes = include_bytes!("../../fuzz/corpus/slurm_site/example").to_vec();
        for (index, byte) in edits {
            *index.get_mut(&mut bytes) = byte;
        }
        crate::fuzz::slurm_site(&bytes);
    }
}

#[test]
fn the_order_of_a_key_and_its_alias_is_irrelevant() {
    let conf = "NodeName=a CPUs=96 Procs=48 Feature=x Features=y\n\
        NodeName=b Procs=48 CPUs=96 Features=y Feature=x\n\
        NodeName=DEFAULT CPUs=96 Feature=y\nNodeName=c Procs=48 Features=x\n\
        NodeName=DEFAULT Feature=x\nNodeName=DEFAULT Features=y\nNodeName=d\n\
        PartitionName=p Nodes=ALL OverSubscribe=NO Shared=EXCLUSIVE";
    let site = convert(&[("slurm.conf", conf)], &[]).unwrap();
    let nodes = site.fabric.nodes.iter().map(|node| (node.cpus, node.labels.contains_key("x")));
    assert_eq!(Vec::from_iter(nodes), [(96, true); 4]);
    assert_eq!(site.unsupported, [""; 0]);
}

#[test]
fn mig_slices_and_a_denied_keyword_are_reported_instead_of_imported() {
    let conf = "NodeName=a Gres=gpu:a100_80gb:3,gpu:nvidia_a100_1g.10gb:7,gpu:a100-mig:4\n\
        PartitionName=p Nodes=a DenyAccounts=ALL QOS=q";
    let dump = "Cluster - c\nQOS - q:GrpTRES=gres/gpu:1g.10gb=7\n";
    let site = convert(&[("slurm.conf", conf), ("dump", dump)], &[]).unwrap();
    assert!(site.unsupported.concat().contains("GrpTRES (q: gres/gpu:1g.10gb=7)"));
    assert_eq!(site.fabric.nodes[0].gpu_count, 3);
    assert!(site.notes.concat().contains("omitted MIG slices"));
    assert!(site.queues[0].policy.deny_accounts.is_empty());
    assert!(site.queues[0].access_warning().unwrap().contains("DenyAccounts=ALL"));
}

#[test]
fn limits_resolve_as_in_slurm() {
    let conf = "PriorityUsageResetPeriod=MONTHLY\nPriorityDecayHalfLife=0\nAccountingStorageEnforce=safe\nGresTypes=gpu
        NodeName=n1 CPUs=8 RealMemory=1000 Gres=gpu:h100_80gb:4\nPartitionName=gpu Nodes=n1 QOS=part MaxNodes=2 Default=YES";
    let dump = "Cluster - 'c':MaxJobs=10
        QOS - 'part':GrpJobs=50:MaxSubmitJobsPerUser=100
        QOS - 'long':MaxJobsPerUser=1:GrpTRESMins=gres/gpu=60
        Account - 'science':GrpTRESMins=cpu=5,gres/gpu=30001:MaxJobs=4:MaxWall=1-00:00:00
        Parent - 'science'
        Account - 'bio':MaxJobs=6:MaxSubmitJobs=8:GrpSubmitJobs=20:MaxTRESPerJob=gres/gpu=2,node=4
        User - 'ann':MaxJobs=2
        Parent - 'bio'
        User - 'bob':GrpJobs=9:GrpTRES=gres/gpu=4:GrpTRESMins=gres/gpu=600:MaxTRESPerJob=mem=5
        User - 'eve':Partition='gpu':MaxJobs=1";
    for queue in convert(&[("slurm.conf", conf), ("dump", dump)], &[]).unwrap().queues {
        QueueSpec { limits: std::sync::Arc::new(queue.limits).into(), ..QueueSpec::named("q") }
            .validate()
            .unwrap();
    }
    check(
        &[("slurm.conf", conf), ("dump", dump)],
        &expect![[r#"
            n1 - 8 1000 4xh100_80gb [] open-partition,partition.gpu
            gpu --nodes partition.gpu --max-running 50 --user-max-running 10 --user-max-submitted 100 --max-job-nodes 2 --for-user bio/*:running=6,job-gpus=2,job-nodes=2 --for-user bio/bob:gpus=4,budget=10/month --for-user bio/eve:running=1 --for-user science/*:running=4 --for-user science/ann:running=2
            default --parent gpu
            accounts --nodes open-partition
            science --parent accounts --tenant science --budget 500.016667/month --for-user science/*:running=4 --for-user science/ann:running=2
            bio --parent science --tenant bio --max-submitted 20 --user-max-running 6 --user-max-submitted 8 --max-job-gpus 2 --max-job-nodes 4 --for-user bio/bob:gpus=4,budget=10/month
            tenant bio {"bob", "eve"}
            tenant science {"ann"}
            a user's association with one partition does not keep the user out of the others (bio/eve: gpu)
            an account's share and Grp limits apply only to jobs in the account's queue, and a partition's limits only to jobs in the partition's queue; a user's limits apply in each queue separately
            each GrpTRESMins became a budget that starts unused, and jobs under it need a time limit
            found no topology.conf next to slurm.conf, so the fabric has no switches
            users can raise their jobs' priority unless you set `rowen queue set --max-priority 50`
            QOS GrpTRESMins (long: gres/gpu=60): only the limits on gres/gpu and node that `rowen queue set --help` lists are converted
            QOS MaxJobsPerUser (long: 1)
            account GrpTRESMins (science: cpu=5): only the limits on gres/gpu and node that `rowen queue set --help` lists are converted
            account MaxWall (science: 1-00:00:00): limit the time of a queue's jobs with `rowen queue set --max-time`
            slurm.conf PriorityDecayHalfLife: jobs are ordered by guarantee, fair share, job priority and age
            user MaxTRESPerJob (bio/bob: mem=5): only the limits on gres/gpu and node that `rowen queue set --help` lists are converted"#]],
    );
}
