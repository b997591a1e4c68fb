//! Tests the complete environment of several example processes.

use std::{collections::BTreeMap, path::Path};

use expect_test::{Expect, expect};
use rowen_api::v1::{DesiredTask, Epoch, Owner, OwnerKind, Rendezvous};

use super::{Env, Node, host_lists, node_list};

mod large_gangs;
mod precedence;

fn build(task: &DesiredTask, node: &Node<'_>, dir: &Path, port: u16, local: u32) -> Env {
    super::build(task, node, &host_lists(task, node, dir), dir, port, local)
}

#[expect(clippy::needless_pass_by_value, reason = "reads better where it is called")]
fn check(task: &DesiredTask, simulated: bool, port: u16, local: u32, expect: Expect) {
    let uuids = (0..8).map(|gpu| (gpu, format!("GPU-{gpu}"))).collect();
    let base = BTreeMap::from([("PATH".to_string(), "/bin".to_string())]);
    let brought =
        pairs(&[("CONDA_PREFIX", "/home/x/conda"), ("RANK", "77"), ("NCCL_DEBUG", "TRACE")]);
    let node = Node {
        name_resolves: false,
        name: "node12",
        addr: "10.0.0.12",
        gpu_uuids: &uuids,
        open_gpus: None,
        notice_url: "http://127.0.0.1:40000/notice/secret",
        simulated,
        base: &base,
        brought: &brought,
    };
    let env = build(task, &node, Path::new("/d/tasks/j17-a2-r1"), port, local);
    let lines = env.iter().map(|(name, value)| format!("{name}={value}\n"));
    expect.assert_eq(&lines.collect::<String>());
}

fn pairs(list: &[(&str, &str)]) -> BTreeMap<String, String> {
    list.iter().map(|(name, value)| ((*name).to_string(), (*value).to_string())).collect()
}

fn gang() -> DesiredTask {
    let owner = Owner { kind: OwnerKind::Job.into(), id: 17, name: "train".to_string(), part: 2 };
    let hosts = ["10.0.0.11", "10.0.0.12", "10.0.0.13", "10.0.1.1"].map(str::to_string);
    DesiredTask {
        allocation: 40,
        rank: 1,
        epoch: Some(Epoch { incarnation: 1, index: 900 }),
        owner: Some(owner),
        tenant: "lab".to_string(),
        queue: "main".to_string(),
        gpus: vec![0, 1, 2, 3],
        workers: 4,
        processes_per_worker: 2,
        rendezvous: Some(Rendezvous { hosts: hosts.to_vec(), port: 20500, ..Default::default() }),
        cpus: 32,
        memory_mib: 65536,
        working_dir: "/home/x".to_string(),
        hints: pairs(&[("NCCL_IB_HCA", "mlx5_0"), ("NCCL_DEBUG", "WARN")]),
        env: pairs(&[
            ("NCCL_DEBUG", "INFO"),
            ("MASTER_PORT", "1234"),
            ("CUDA_VISIBLE_DEVICES", "7"),
            ("ROWEN_EPOCH", "99.99"),
            ("ROWEN_TASK_DIR", "/tmp"),
        ]),
        ..DesiredTask::default()
    }
}

#[test]
fn a_process_of_a_gang() {
    check(
        &gang(),
        false,
        0,
        1,
        expect![[r#"
            CONDA_PREFIX=/home/x/conda
            CUDA_VISIBLE_DEVICES=GPU-0,GPU-1,GPU-2,GPU-3
            GROUP_RANK=1
            JAX_COORDINATOR_ADDRESS=10.0.0.11:20500
            JAX_LOCAL_DEVICE_IDS=2,3
            LOCAL_RANK=1
            LOCAL_WORLD_SIZE=2
            MASTER_ADDR=10.0.0.11
            MASTER_PORT=1234
            NCCL_DEBUG=INFO
            NCCL_IB_HCA=mlx5_0
            OMPI_MCA_plm=^slurm
            OMPI_MCA_ras=^slurm
            PATH=/bin
            PET_MASTER_ADDR=10.0.0.11
            PET_MASTER_PORT=20500
            PET_NNODES=4
            PET_NODE_RANK=1
            PET_NPROC_PER_NODE=2
            PRTE_MCA_plm=^slurm
            PRTE_MCA_ras=^slurm
            RANK=3
            ROWEN_ATTEMPT=2
            ROWEN_EPOCH=1.2
            ROWEN_GPUS=0,1,2,3
            ROWEN_JOB_ID=17
            ROWEN_JOB_NAME=train
            ROWEN_NODE=node12
            ROWEN_NOTICE_FILE=/d/tasks/j17-a2-r1/notice.json
            ROWEN_NOTICE_URL=http://127.0.0.1:40000/notice/secret
            ROWEN_QUEUE=main
            ROWEN_RANK=1
            ROWEN_TASK_DIR=/d/tasks/j17-a2-r1
            ROWEN_TENANT=lab
            ROWEN_WORKERS=4
            SLURMD_NODENAME=node12
            SLURM_CPUS_ON_NODE=32
            SLURM_CPUS_PER_TASK=16
            SLURM_GPUS_ON_NODE=4
            SLURM_JOBID=17
            SLURM_JOB_ACCOUNT=lab
            SLURM_JOB_ID=17
            SLURM_JOB_NAME=train
            SLURM_JOB_NODELIST=10.0.0.[11-13],10.0.1.1
            SLURM_JOB_NUM_NODES=4
            SLURM_JOB_PARTITION=main
            SLURM_LOCALID=1
            SLURM_MEM_PER_NODE=65536
            SLURM_NNODES=4
            SLURM_NODEID=1
            SLURM_NODELIST=10.0.0.[11-13],10.0.1.1
            SLURM_NPROCS=8
            SLURM_NTASKS=8
            SLURM_NTASKS_PER_NODE=2
            SLURM_PROCID=3
            SLURM_RESTART_COUNT=1
            SLURM_STEP_ID=0
            SLURM_STEP_NODELIST=10.0.0.[11-13],10.0.1.1
            SLURM_STEP_NUM_NODES=4
            SLURM_STEP_NUM_TASKS=8
            SLURM_STEP_TASKS_PER_NODE=2(x4)
            SLURM_SUBMIT_DIR=/home/x
            SLURM_TASKS_PER_NODE=2(x4)
            WORLD_SIZE=8
        "#]],
    );
}

#[test]
fn an_instance_of_a_filler() {
    let owner = Owner { kind: OwnerKind::Filler.into(), id: 3, name: "chat".to_string(), part: 12 };
    let task = DesiredTask {
        allocation: 41,
        epoch: Some(Epoch { incarnation: 1, index: 901 }),
        owner: Some(owner),
        gpus: vec![5],
        workers: 1,
        processes_per_worker: 1,
        ..DesiredTask::default()
    };
    check(
        &task,
        true,
        20501,
        0,
        expect![[r#"
            CONDA_PREFIX=/home/x/conda
            CUDA_VISIBLE_DEVICES=GPU-5
            GROUP_RANK=0
            NCCL_DEBUG=TRACE
            PATH=/bin
            PET_NNODES=1
            PET_NODE_RANK=0
            PET_NPROC_PER_NODE=1
            RANK=77
            ROWEN_EPOCH=1.12
            ROWEN_FILLER=chat
            ROWEN_GPUS=5
            ROWEN_INSTANCE=12
            ROWEN_NODE=node12
            ROWEN_NOTICE_FILE=/d/tasks/j17-a2-r1/notice.json
            ROWEN_NOTICE_URL=http://127.0.0.1:40000/notice/secret
            ROWEN_PORT=20501
            ROWEN_QUEUE=
            ROWEN_RANK=0
            ROWEN_TASK_DIR=/d/tasks/j17-a2-r1
            ROWEN_TENANT=
            ROWEN_WORKERS=1
        "#]],
    );
}

/// The process receives rank variables only if its job requests them.
#[test]
fn a_lone_process_with_several_gpus() {
    let uuids = BTreeMap::new();
    let none = BTreeMap::new();
    let node = Node {
        name_resolves: false,
        name: "n",
        addr: "n",
        gpu_uuids: &uuids,
        notice_url: "",
        simulated: false,
        base: &none,
        brought: &none,
        open_gpus: None,
    };
    let told = |gpus, ranks| {
        let lone =
            DesiredTask { workers: 1, processes_per_worker: 1, rank: 0, gpus, ranks, ..gang() };
        let env = build(&lone, &node, Path::new("/d"), 0, 0);
        let names = ["RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "SLURM_NTASKS"];
        let names = names.into_iter().chain(["SLURM_NTASKS_PER_NODE", "SLURM_PROCID"]);
        names.filter(|name| env.contains_key(*name)).collect::<Vec<_>>().len()
    };
    assert_eq!(told(vec![0, 1], false), 1, "only SLURM_PROCID");
    assert_eq!(told(vec![0, 1], true), 7);
    assert_eq!(told(vec![0], false), 7);
}

#[test]
fn a_framework_gets_all_gpus_of_a_lone_process() {
    let task = DesiredTask { processes_per_worker: 1, ..gang() };
    let uuids = BTreeMap::new();
    let none = BTreeMap::new();
    let node = Node {
        name_resolves: false,
        name: "n",
        addr: "h",
        gpu_uuids: &uuids,
        open_gpus: Some(&[0, 1, 2, 3]),
        notice_url: "",
        simulated: false,
        base: &none,
        brought: &none,
    };
    let env = build(&task, &node, Path::new("/d"), 0, 0);
    assert_eq!(env["JAX_LOCAL_DEVICE_IDS"], "0,1,2,3");
    assert_eq!(env["CUDA_VISIBLE_DEVICES"], "0,1,2,3", "its own, because it can open no others");
    assert_eq!(env["CUDA_DEVICE_ORDER"], "PCI_BUS_ID");
    assert_eq!(env["PET_NPROC_PER_NODE"], "4");
    assert_eq!(env["JAX_COORDINATOR_ADDRESS"], "10.0.0.11:20500");
}

#[test]
fn own_gpus_are_indexes_among_those_of_the_job() {
    let task = DesiredTask { gpus: vec![4, 7], processes_per_worker: 1, ..gang() };
    let (uuids, none) = ([4, 7].map(|gpu| (gpu, format!("GPU-{gpu}"))).into(), BTreeMap::new());
    let node = Node {
        name_resolves: false,
        name: "n",
        addr: "h",
        gpu_uuids: &uuids,
        open_gpus: Some(&[2, 4, 5, 7]),
        notice_url: "",
        simulated: false,
        base: &none,
        brought: &none,
    };
    let env = build(&task, &node, Path::new("/d"), 0, 0);
    assert_eq!(env["CUDA_VISIBLE_DEVICES"], "1,3");
    assert_eq!(env["CUDA_DEVICE_ORDER"], "PCI_BUS_ID");
    assert_eq!(env["JAX_LOCAL_DEVICE_IDS"], "0,1");
    assert_eq!(env["ROWEN_GPUS"], "4,7");
    assert_eq!(env["SLURM_GPUS_ON_NODE"], "2");

    let task = DesiredTask { env: pairs(&[("CUDA_DEVICE_ORDER", "FASTEST_FIRST")]), ..task };
    let env = build(&task, &node, Path::new("/d"), 0, 0);
    assert_eq!(env["CUDA_VISIBLE_DEVICES"], "GPU-4,GPU-7");
    assert_eq!(env["CUDA_DEVICE_ORDER"], "FASTEST_FIRST");
}

/// The job's `env` overrides the advisory limits, but not the GPU.
#[test]
fn a_share_of_a_gpu() {
    let task = DesiredTask {
        gpus: vec![3],
        gpu_milli: 255,
        env: pairs(&[("XLA_PYTHON_CLIENT_MEM_FRACTION", "0.1"), ("CUDA_VISIBLE_DEVICES", "0,1")]),
        ..DesiredTask::default()
    };
    let uuids = BTreeMap::from([(3, "GPU-3".to_string())]);
    let none = BTreeMap::new();
    let node = Node {
        name_resolves: false,
        name: "n",
        addr: "n",
        gpu_uuids: &uuids,
        open_gpus: Some(&[3]),
        notice_url: "",
        simulated: false,
        base: &none,
        brought: &none,
    };
    let env = build(&task, &node, Path::new("/d"), 0, 0);
    let told = ["ROWEN_GPU_MILLI", "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE", "CUDA_VISIBLE_DEVICES"];
    assert_eq!(told.map(|name| env[name].as_str()), ["255", "26", "GPU-3"]);
    assert_eq!(env["XLA_PYTHON_CLIENT_MEM_FRACTION"], "0.1");
    // The processes divide the share, also if a job with a larger one has submitted this job.
    let task = DesiredTask { processes_per_worker: 2, env: Default::default(), ..task };
    let brought = [("ROWEN_GPU_MILLI", "900"), ("XLA_PYTHON_CLIENT_MEM_FRACTION", "0.900")];
    let brought = brought.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let env = build(&task, &Node { brought: &brought, ..node }, Path::new("/d"), 0, 0);
    assert_eq!(env["XLA_PYTHON_CLIENT_MEM_FRACTION"], "0.127");
}

#[test]
fn node_lists_are_as_they_always_were() {
    let check = |hosts: &str, expect: &str| {
        let hosts: Vec<String> = hosts.split_whitespace().map(str::to_string).collect();
        assert_eq!(node_list(&hosts), expect);
    };
    check("", "");
    check("node1", "node1");
    check("node1 node2 node3 x", "node[1-3],x");
    check("node08 node09 node10", "node[08-10]");
    check("node9 node10 node11", "node9,node[10-11]");
    check("n1 n2 n5 n7 n8", "n[1-2,5,7-8]");
    check("10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.[1-3]");
    check("n3 n1 n2", "n[3,1-2]");
    check("127.0.0.1 127.0.0.1", "127.0.0.[1,1]");
    check("a1 b1 b2 a2", "a1,b[1-2],a2");
    check("gpu1-ib gpu2-ib", "gpu1-ib,gpu2-ib");
}

#[test]
fn threads_follow_the_cores_unless_a_launcher_or_the_user_decides() {
    let check = |task: DesiredTask, brought: &[(&str, &str)], expect: Option<&str>| {
        let node = Node {
            name_resolves: false,
            name: "n1",
            addr: "n1",
            gpu_uuids: &BTreeMap::new(),
            open_gpus: None,
            notice_url: "",
            simulated: true,
            base: &BTreeMap::new(),
            brought: &pairs(brought),
        };
        let env = build(&task, &node, Path::new("/t"), 0, 0);
        assert_eq!(env.get("OMP_NUM_THREADS").map(String::as_str), expect);
    };
    let per_gpu = || DesiredTask { processes_per_worker: 4, ..gang() };
    let own = [("OMP_NUM_THREADS", "3")];
    check(per_gpu(), &[], Some("8"));
    check(DesiredTask { cpus: 1, ..gang() }, &[], Some("1"));
    check(per_gpu(), &own, Some("3"));
    check(DesiredTask { env: pairs(&own), ..per_gpu() }, &[], Some("3"));
    check(gang(), &[], None);
    check(DesiredTask { cpus: 0, ..per_gpu() }, &[], None);
    check(DesiredTask { container: "image".into(), ..per_gpu() }, &[], None);
}
