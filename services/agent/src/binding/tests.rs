//! Tests the choice of CPUs, memory and GPUs on the layouts that NVIDIA publishes for a DGX H100 and a GB200 node.

use std::{fs, path::Path};

use proptest::{prelude::*, test_runner::RngSeed};
use rowen_api::v1::{DesiredStep, Gpu, Launch};
use rowen_text::binding::{CPU_BIND, GPU_BIND, Ids, mask_text};

use super::{Bind, Binding, Cpu, CpuBind, GpuBind, Machine, Request, Step, host_memory_bytes};

const ALL: [u32; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

/// Two sockets with 56 cores of two threads. GPUs 0-3 are near CPUs 0-55,112-167, and GPUs 4-7 near the others.
fn dgx_h100() -> Machine {
    let cpu = |id| Cpu { id, core: id % 112, numa: id % 112 / 56, socket: id % 112 / 56 };
    Machine {
        cpus: (0..224).map(cpu).collect(),
        host_nodes: [0, 1].into(),
        gpu_numa: ALL.map(|gpu| (gpu, gpu / 4)).into(),
        ..Machine::default()
    }
}

/// Two Grace CPUs with 72 cores and two GPUs each. Each GPU has eight NUMA nodes, and its memory is in the first.
fn gb200() -> Machine {
    Machine {
        cpus: (0..144).map(|id| Cpu { id, core: id, numa: id / 72, socket: id / 72 }).collect(),
        host_nodes: [0, 1].into(),
        other_nodes: (2..34).collect(),
        gpu_numa: (0..4).map(|gpu| (gpu, gpu / 2)).collect(),
        gpu_memory: (0..4).map(|gpu| (gpu, 2 + 8 * gpu)).collect(),
    }
}

fn ranges(ids: impl IntoIterator<Item = u32>) -> String {
    let ids: Vec<u32> = ids.into_iter().collect();
    let runs = ids.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

fn choose(machine: &Machine, gpus: &[u32], cpus: u32, taken: &[u32]) -> Binding {
    Binding::choose(machine, &Request { cpus, gpus, job_gpus: gpus }, taken)
}

/// Starts tasks one after another. Each has its GPUs, its CPU request, and the CPUs that it must get.
fn check(machine: &Machine, tasks: &[(&[u32], u32, &str)]) {
    let mut taken = Vec::new();
    for (gpus, cpus, expect) in tasks {
        let own = choose(machine, gpus, *cpus, &taken).cpu_ids();
        assert_eq!(ranges(own.clone()), *expect, "GPUs {gpus:?}, {cpus} CPUs");
        taken.extend(own.into_iter().filter(|_| *cpus > 0));
    }
}

#[test]
fn tasks_get_whole_cores_near_their_gpus() {
    let dgx = dgx_h100();
    check(&dgx, &[(&ALL, 224, "0-223")]);
    check(
        &dgx,
        &[
            (&[5], 28, "56-69,168-181"),
            (&[0, 1], 56, "0-27,112-139"),
            (&[3, 4], 56, "28-41,70-83,140-153,182-195"),
            (&[6], 3, "84-85,196"),
            (&[7], 2, "86,198"),
        ],
    );
    check(&gb200(), &[(&[2], 36, "72-107"), (&[0, 1], 72, "0-71"), (&[3], 36, "108-143")]);
}

#[test]
fn a_task_without_a_request_shares_the_sockets_of_its_gpus() {
    let dgx = dgx_h100();
    check(&dgx, &[(&[4], 0, "56-111,168-223"), (&[3, 5], 0, "0-223"), (&[], 0, "0-223")]);
    check(&Machine { gpu_numa: [].into(), ..dgx }, &[(&[4], 0, "0-223"), (&[5], 2, "0,112")]);
}

#[test]
fn numa_nodes_without_gpus_are_used() {
    let epyc = Machine {
        cpus: (0..128).map(|id| Cpu { id, core: id, numa: id / 16, socket: id / 64 }).collect(),
        gpu_numa: ALL.map(|gpu| (gpu, gpu | 1)).into(),
        ..Machine::default()
    };
    check(&epyc, &[(&ALL, 0, "0-127"), (&[0], 0, "0-47"), (&[7], 0, "64-79,96-127")]);
    let one_socket = Machine { gpu_numa: [(0, 1), (1, 1)].into(), ..epyc };
    check(&one_socket, &[(&[0], 0, "0-63"), (&[0, 1], 0, "0-127")]);
}

#[test]
fn a_full_socket_overflows_and_a_full_node_shares() {
    let node = gb200();
    check(
        &node,
        &[(&[2], 80, "0-7,72-143"), (&[3], 64, "8-71"), (&[0], 2, "0-1"), (&[1], 2, "2-3")],
    );
    check(&node, &[(&[], 10, "0-9"), (&[], 10, "72-81"), (&[0], 500, "0-143")]);
}

#[test]
fn a_task_can_allocate_from_only_its_own_gpus() {
    let check = |machine: &Machine, gpus: &[u32], expect: &str| {
        assert_eq!(ranges(choose(machine, gpus, 1, &[]).mems), expect);
    };
    check(&dgx_h100(), &[0], "0-1");
    check(&gb200(), &[], "0-1");
    check(&gb200(), &[1, 2], "0-1,10,18");
    check(&Machine { gpu_memory: [(0, 2)].into(), ..gb200() }, &[1], "0-1,3-33");
}

#[test]
fn the_layout_is_read_from_sysfs() {
    let root = tempfile::tempdir().unwrap();
    let sysfs = root.path().join("sys");
    let write = |file: String, text: String| {
        fs::create_dir_all(sysfs.join(&file).parent().unwrap()).unwrap();
        fs::write(sysfs.join(file), text + "\n").unwrap();
    };
    let memory = |node: u32, gib: u64| {
        let text =
            format!("Node {node} MemTotal:       {} kB\nNode {node} MemFree: 1 kB", gib << 20);
        write(format!("devices/system/node/node{node}/meminfo"), text);
    };
    write("devices/system/node/online".into(), "0-33".into());
    for (node, cpus) in [(0, "0-71"), (1, "72-143")] {
        write(format!("devices/system/node/node{node}/cpulist"), cpus.into());
        memory(node, 480);
    }
    assert_eq!(host_memory_bytes(&sysfs), None);
    let mut gpus = Vec::new();
    for (ordinal, domain) in (0..).zip(["0008", "0009", "0018", "0019"]) {
        let (address, node) = (format!("{domain}:01:00.0"), 2 + 8 * ordinal);
        write(format!("bus/pci/devices/{address}/numa_node"), (ordinal / 2).to_string());
        write(
            format!("../proc/driver/nvidia/gpus/{address}/numa_status"),
            format!("Node: {node}\nStatus: online"),
        );
        memory(node, 184);
        gpus.push(Gpu { ordinal, pci_bus_id: format!("0000{address}"), ..Gpu::default() });
    }
    write("devices/system/cpu/cpu72/topology/physical_package_id".into(), "1".into());
    let cpus = [0, 71, 72].map(|id| gb200().cpus[id]).into();
    assert_eq!(Machine::read(&sysfs, &[0, 71, 72].into(), &gpus), Machine { cpus, ..gb200() });
    assert_eq!(host_memory_bytes(&sysfs), Some(960 << 30));

    write("devices/system/cpu/cpu71/topology/thread_siblings_list".into(), "3,71".into());
    write("bus/pci/devices/0008:01:00.0/numa_node".into(), "-1".into());
    let machine = Machine::read(&sysfs, &[71].into(), &gpus[..1]);
    assert_eq!((machine.cpus[0].core, machine.gpu_numa.len()), (3, 0));
    let bare = Machine::read(Path::new("/nonexistent"), &[1, 2].into(), &gpus);
    assert_eq!((bare.cpus.len(), ranges(bare.host_nodes)), (2, "0".to_owned()));
}

/// The `CPUS/GPUS` of each task of a step with `[tasks, CPUs per task, GPUs per task]`.
fn bind(worker: &Binding, sizes: [u32; 3], [cpu, gpu]: [&str; 2], taken: &[u32]) -> String {
    let [tasks, cpus_per_task, gpus_per_task] = sizes;
    let gpus = worker.gpu_numa.keys().copied().collect();
    let step = DesiredStep { tasks, cpus_per_task, gpus_per_task, gpus, ..DesiredStep::default() };
    let env = [(CPU_BIND.into(), cpu.into()), (GPU_BIND.into(), gpu.into())].into();
    match Step::new(worker, &step, &Launch { env, ..Launch::default() }).bind(taken) {
        Ok(tasks) => {
            let tasks = tasks
                .into_iter()
                .map(|task| format!("{}/{}", ranges(task.cpus), ranges(task.gpus)));
            tasks.collect::<Vec<_>>().join(" ")
        }
        Err(error) => error,
    }
}

#[test]
fn cpu_bind_divides_the_cpus_of_a_worker() {
    let worker = choose(&dgx_h100(), &ALL, 0, &[]);
    let check = |sizes, option: &str, expect: &str| {
        assert_eq!(bind(&worker, sizes, [option, ""], &[]), expect, "{option}");
    };
    let sockets = "0-55,112-167/0-3 56-111,168-223/4-7";
    check([2, 0, 0], "", "/0-7 /0-7");
    check([2, 0, 4], "", sockets);
    check([2, 0, 4], "none", "/0-3 /4-7");
    check([2, 0, 4], "sockets", sockets);
    check([2, 0, 4], "v,ldoms", sockets);
    check([4, 0, 0], "cores", "0,112/0-7 1,113/0-7 56,168/0-7 57,169/0-7");
    check([2, 3, 4], "cores", "0-1,112-113/0-3 56-57,168-169/4-7");
    check([2, 3, 4], "threads", "0-1,112/0-3 56-57,168/4-7");
    check([4, 0, 0], "map_cpu:7*2,0x10", "7/0-7 7/0-7 16/0-7 7/0-7");
    check([2, 0, 0], "Mask_CPU=0x3,f0,verbose", "0-1/0-7 4-7/0-7");
    check([2, 0, 4], "rank_ldom", sockets);
    check([2, 0, 4], "map_ldom:1,2", "56-111,168-223/4-7 0-55,112-167/0-3");
    check([1, 0, 0], "mask_ldom:3", "0-223/0-7");
    assert_eq!(bind(&worker, [1, 0, 0], ["cores", ""], &[0, 112]), "1,113/0-7");
}

#[test]
fn binding_stays_inside_the_cpuset() {
    let small = choose(&gb200(), &[2], 4, &[]);
    for option in ["map_cpu:0", "mask_cpu:0x1000000000000000001", "rank_ldom"] {
        let error = bind(&small, [1, 0, 0], [option, ""], &[]);
        assert!(error.contains("allocated CPUs are: 0xf000000000000000000;"), "{error}");
    }
    let no_cpuset = Binding { cpus: Vec::new(), ..small };
    assert_eq!(bind(&no_cpuset, [1, 0, 0], ["map_cpu:0", "closest"], &[]), "/2");
    // Only one of the worker's CPUs is near GPU 1.
    let crowded = choose(&gb200(), &[1, 2], 8, &Vec::from_iter(0..71));
    assert_eq!(bind(&crowded, [2, 0, 1], ["", ""], &[]), "/1 72-78/2");
}

#[test]
fn gpu_bind_divides_the_gpus_of_a_step() {
    let worker = choose(&gb200(), &[0, 1, 2, 3], 0, &[]);
    let check = |tasks, options: [&str; 2], expect: &str| {
        assert_eq!(bind(&worker, [tasks, 0, 0], options, &[]), expect, "{options:?}");
    };
    check(2, ["", "closest"], "0-71/0-1 72-143/2-3");
    check(2, ["none", "closest"], "/0-3 /0-3");
    check(2, ["map_cpu:100,5", "closest"], "100/2-3 5/0-1");
    check(4, ["none", "single:2"], "/0 /0 /1 /1");
    check(5, ["none", "single:1"], "/0 /1 /2 /3 /0");
    check(3, ["map_cpu:100,5", "single:1"], "100/2 5/0 100/3");
    check(2, ["none", "verbose,per_task:2"], "/0-1 /2-3");
    check(4, ["cores", "map_gpu:3,0*2"], "72/3 0/0 1/0 73/3");
    check(2, ["none", "mask_gpu:0x5,a"], "/0,2 /1,3");
    check(2, ["none", "map:1,4"], "/1 /0");
    let partial = choose(&gb200(), &[2, 3], 0, &[]);
    assert_eq!(bind(&partial, [2, 0, 0], ["", "map_gpu:1,0"], &[]), "/3 /2");
}

#[test]
fn invalid_options_are_errors() {
    for text in
        ["core s", "help", "map_cpu", "map_cpu:1,", "map_cpu:1*0", "mask_cpu:0xg", "map_cpu:-1"]
    {
        assert!(text.parse::<Bind<CpuBind>>().is_err(), "{text}");
    }
    for text in ["near", "single", "single:0", "per_task:x", "map_gpu:", "mask_gpu:1*"] {
        assert!(text.parse::<Bind<GpuBind>>().is_err(), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn masks_survive_formatting(masks in prop::collection::vec(prop::collection::btree_set(0..300_u32, 0..9), 1..4)) {
        let text = format!("mask_cpu:{}", masks.iter().map(mask_text).collect::<Vec<_>>().join(","));
        let Ok(Bind { kind: Some(CpuBind::Cpus(list)), .. }) = text.parse() else { panic!("{text}") };
        for (local, mask) in (0..9).zip(masks.iter().cycle()) {
            prop_assert_eq!(list.of(local), mask);
        }
    }

    /// Requests that the scheduler can make never share a CPU, and stay local if they are within the GPUs' share.
    #[test]
    fn requests_that_fit_are_exclusive_and_local(
        order in Just(ALL.to_vec()).prop_shuffle(),
        size in 1..4_usize,
        per_gpu in prop::collection::vec(1..=28_u32, 8),
    ) {
        let (dgx, mut taken) = (dgx_h100(), Vec::new());
        for (gpus, per_gpu) in order.chunks(size).zip(per_gpu) {
            let own = choose(&dgx, gpus, per_gpu * gpus.len() as u32, &taken);
            for numa in 0..2 {
                let near = gpus.iter().filter(|gpu| **gpu / 4 == numa).count();
                prop_assert_eq!(own.cpus.iter().filter(|cpu| cpu.numa == numa).count(), near * per_gpu as usize);
            }
            taken.extend(own.cpu_ids());
        }
        prop_assert_eq!(Ids::from_iter(taken.clone()).len(), taken.len());
    }
}
