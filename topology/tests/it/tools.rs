//! Tests the importers on the variations found in real input: other tool versions, warnings, options and quoting.

use rowen_topology::import::{Format, Imported, Options, import};
use rowen_topology::{FabricRecord, NodeRecord};

fn read(format: Format, text: &str) -> (FabricRecord, Imported) {
    let imported = import(format, text, &Options::default()).unwrap();
    (imported.inventory.expand().unwrap(), imported)
}

/// Each node with its leafs.
fn places(format: Format, text: &str) -> Vec<String> {
    let place = |node: &NodeRecord| format!("{} on {}", node.name, node.leafs.join("+"));
    read(format, text).0.nodes.iter().map(place).collect()
}

#[test]
fn all_slurm_syntax_variants_are_imported() {
    let wanted = ["n1 on leaf1", "n2 on leaf1", "n3 on leaf2", "n4 on leaf2"];
    for text in [
        "SwitchName=leaf1 Nodes=n[1-2]\nSwitchName=leaf2 Nodes=n[3-4]\nSwitchName=s Switches=leaf[1-2]\n",
        "SwitchName = leaf1 Nodes = n[1-2] # rack 1\nSwitchName=\"leaf2\" Nodes=\"n3,n4\"\n",
        "SwitchName=leaf1 Nodes=n1,\\\nn2\nSwitchName=leaf2 \\\n  Nodes=n[3-4]\n",
        // In the output of `scontrol show topology`, a switch also lists the nodes of its descendants.
        "SwitchName=leaf1 Level=0 LinkSpeed=1 Nodes=n[1-2]\n\
         SwitchName=leaf2 Level=0 LinkSpeed=1 Nodes=n[3-4]\n\
         SwitchName=s Level=1 LinkSpeed=1 Nodes=n[1-4] Switches=leaf[1-2]\n",
        "BlockName=leaf1 BlockIndex=0 Nodes=n[1-2] BlockSize=2\n\
         BlockName=leaf2 BlockIndex=1 Nodes=n[3-4] BlockSize=2\n\
         AggregatedBlock=leaf[1-2] BlockIndex=2 Nodes=n[1-4] BlockSize=4\n",
        "---\n- topology: t\n  cluster_default: true\n  tree:\n    switches:\n\
         \x20   - switch: s\n      children: leaf[1-2]\n\
         \x20   - switch: leaf1\n      nodes: n[1-2]\n    - switch: leaf2\n      nodes: n[3-4]\n",
        "- topology: t\n  block:\n    block_sizes: [2, 4]\n    blocks:\n\
         \x20   - block: leaf1\n      nodes: n[1-2]\n    - block: leaf2\n      nodes: n[3-4]\n",
    ] {
        assert_eq!(places(Format::Slurm, text), wanted, "{text}");
        let has_blocks = text.to_lowercase().contains("block");
        for node in read(Format::Slurm, text).0.nodes {
            assert_eq!(node.nvlink_domain.as_ref(), has_blocks.then_some(&node.leafs[0]), "{text}");
        }
    }
}

#[test]
fn blocks_beside_a_tree_become_nvlink_domains() {
    let text =
        "- {topology: net, cluster_default: true, tree: {switches: [{switch: a, nodes: 'n[1-3]'}]}}
- {topology: racks, block: {blocks: [{block: a, nodes: 'n[1-2]'}]}}";
    let nodes = read(Format::Slurm, text).1.inventory.expand().unwrap().nodes;
    let places = nodes.iter().map(|node| (&*node.leafs[0], node.nvlink_domain.as_deref()));
    assert_eq!(Vec::from_iter(places), [("a", Some("a")), ("a", Some("a")), ("a", None)]);
}

#[test]
fn domains_with_nearly_the_same_name_are_reported() {
    let text = "block a: n[1-4] x1\npower feed-a: n[1-2]\npower Feed_A: n3\npower feed-b: n4";
    let found = rowen_topology::drawing::parse(text).unwrap().similar_domains();
    assert!(
        matches!(&found[..], [one] if one.to_string().starts_with("power=Feed_A (n3) and power=feed-a (n[1-2])"))
    );
}

#[test]
fn the_default_topology_is_imported() {
    let tree = |name: &str, is_default: bool| {
        format!(
            "- topology: {name}\n  cluster_default: {is_default}\n  tree:\n    switches: [{{ switch: {name}-leaf, nodes: n1 }}]\n"
        )
    };
    let flat = "- topology: all\n  cluster_default: true\n  flat: true\n  tree: {}\n";
    let two = tree("old", false) + &tree("new", true);
    assert_eq!(places(Format::Slurm, &two), ["n1 on new-leaf"]);
    let (_, imported) = read(Format::Slurm, &two);
    assert_eq!(imported.remarks[0].to_string(), "old was skipped in favor of topology new");
    assert_eq!(places(Format::Slurm, &(flat.to_owned() + &tree("old", false))), ["n1 on old-leaf"]);
    let error = import(Format::Slurm, flat, &Options::default()).unwrap_err().to_string();
    assert!(error.starts_with("no switches or blocks are defined in all; flat,"), "{error}");
}

/// Two hosts with two HCAs each, on two leafs.
fn dump(hcas: [&str; 2], end: &str) -> String {
    let leaf = |number: usize| {
        let port = |host: usize| {
            let hca = hcas[number - 1];
            format!(
                "[{host}]\t\"H-{number}{host}\"[1](2) \t\t# \"gpu{host} {hca}\" lid 2 4xNDR{end}\n"
            )
        };
        format!(
            "devid=0xd2f2\nSwitch\t65 \"S-{number}\"\t\t# \"MF0;leaf-{number}:MQM9700/U1\" enhanced port 0 lid 1 lmc 0\n{}{}\n",
            port(1),
            port(2)
        )
    };
    leaf(1) + &leaf(2)
}

#[test]
fn ibnetdiscover_with_warnings_and_options() {
    let plain = read(Format::Ibnetdiscover, &dump(["mlx5_0", "mlx5_1"], ""));
    assert_eq!(plain.0.leafs.iter().map(|leaf| leaf.rail).collect::<Vec<_>>(), [Some(0), Some(1)]);
    let noisy = format!(
        "[root@sm ~]# ibnetdiscover -f 2>&1\nibwarn: [101] mad_rpc: _do_madrpc failed; dport\n\
         src/query_smp.c:199; umad (DR path slid 0; dlid 0; 0,1,7 Attr 0x11:0) bad status 110; Connection timed out\n{}",
        dump(["mlx5_0", "mlx5_1"], " s=4 w=2 v=4")
    );
    let (record, imported) = read(Format::Ibnetdiscover, &noisy);
    assert_eq!(record, plain.0);
    assert_eq!(imported.inventory.links, plain.1.inventory.links, "speeds are kept");
    assert!(imported.inventory.links.iter().all(|link| link.gbps == Some(400)));
    assert!(imported.remarks[0].to_string().contains("printed 2 warnings"));
    let ports = "SW     1     1 0x0000000000000001 4x NDR - CA     2     1 0x0000000000000002 ( 'leaf-1' - 'gpu01 mlx5_0' )\n";
    let error = import(Format::Ibnetdiscover, ports, &Options::default()).unwrap_err();
    assert!(error.to_string().contains("run ibnetdiscover without -p"), "{error}");
}

/// By default, Linux names an HCA after its PCI address. Addresses sort numerically: 154 comes after 24.
#[test]
fn adapters_named_by_pci_address_have_the_same_rails() {
    for names in
        [["ibp24s0", "ibp154s0"], ["rocep24s0f1", "rocep154s0f0"], ["ibP1p1s0", "ibP2p1s0"]]
    {
        let (record, imported) = read(Format::Ibnetdiscover, &dump(names, ""));
        let rails: Vec<_> =
            record.leafs.iter().map(|leaf| (leaf.name.as_str(), leaf.rail)).collect();
        assert_eq!(rails, [("leaf-1", Some(0)), ("leaf-2", Some(1))], "{names:?}");
        assert!(imported.remarks[0].to_string().contains("named by PCI address"));
    }
}

#[test]
fn topograph_blocks_without_switches_and_annotations_of_switches() {
    let blocks = "blocks:\n- nodes: [\"n[1-2]\"]\n  annotations:\n    accelerator.topology.test/domain: nvl1\n- nodes: [n3]\n";
    assert_eq!(places(Format::Topograph, blocks), ["n1 on nvl1", "n2 on nvl1", "n3 on block-2"]);
    let (record, _) = read(Format::Topograph, blocks);
    assert_eq!(record.nodes[0].nvlink_domain.as_deref(), Some("nvl1"));
    let above = "switches:\n  s:\n    name: spine\n    switches: [a, b]\n  a:\n    annotations: { accelerator.topology.test/domain: nvl-a }\n  b: {}\nblocks:\n- { switch: a, nodes: [n1] }\n- { switch: b, nodes: [n2] }\n";
    let (record, _) = read(Format::Topograph, above);
    let domains: Vec<_> = record.nodes.iter().map(|node| node.nvlink_domain.as_deref()).collect();
    assert_eq!(domains, [Some("nvl-a"), None]);
}

fn cpu(host: &str, numa: u32, mask: &str) -> String {
    format!(
        "<cpu {host} numaid=\"{numa}\" affinity=\"{mask}\"><pci busid=\"000{numa}:01:00.0\" class=\"0x030200\" device=\"0x20b2\"><gpu dev=\"{numa}\" sm=\"80\" rank=\"0\"/></pci></cpu>"
    )
}

#[test]
fn a_dump_of_several_hosts_gives_several_nodes() {
    let cpus: String = ["a", "b"]
        .iter()
        .flat_map(|host| {
            (0..2).map(move |numa| cpu(&format!("host_hash=\"0x{host}\""), numa, "ffff"))
        })
        .collect();
    let text = format!("<system version=\"2\">{cpus}</system>");
    let (record, imported) = read(Format::Nccl, &text);
    let nodes: Vec<_> =
        record.nodes.iter().map(|node| (node.name.as_str(), node.gpu_count, node.cpus)).collect();
    assert_eq!(nodes, [("node1", 2, 16), ("node2", 2, 16)]);
    assert_eq!(record.nodes[0].nvlink_domain, record.nodes[1].nvlink_domain);
    assert!(
        imported.assumed.contains(&"node names node[1-2]".to_owned()),
        "{:?}",
        imported.assumed
    );
    let named = Options { nodes: Some("t[1-3]".into()), ..Options::default() };
    let error = import(Format::Nccl, &text, &named).unwrap_err().to_string();
    assert_eq!(
        error,
        "3 nodes are listed, but the file describes 2 machines; list one node per machine, in file order"
    );
}

/// Affinities list only the CPUs near a device, but jobs can use the other CPUs too.
#[test]
fn cpus_are_counted_by_the_highest_number() {
    let xml = |masks: &[&str]| {
        let cpus: String = (0..).zip(masks).map(|(numa, mask)| cpu("", numa, mask)).collect();
        let (record, imported) =
            read(Format::Nccl, &format!("<system version=\"1\">{cpus}</system>"));
        let is_assumed = imported.assumed.iter().any(|text| text.contains("CPU affinities"));
        (record.nodes[0].cpus, is_assumed)
    };
    assert_eq!(xml(&["0000ffff,00000000"]), (48, true));
    assert_eq!(xml(&["ffffffff", "ffffffff"]), (32, true), "two NUMA nodes with one mask");
    let matrix = "\tGPU0\tGPU1\tCPU Affinity\tNUMA Affinity\tGPU NUMA ID\n\
                  GPU0\t X \tNV12\t48-63,176-191\t3\t\tN/A\nGPU1\tNV12\t X \t112-127,240-255\t7\t\tN/A\n";
    assert_eq!(read(Format::NvidiaSmi, matrix).0.nodes[0].cpus, 256);
}

#[test]
fn a_truncated_affinity_list_is_not_used() {
    let cpus = |first: &str, second: &str| {
        let matrix = format!(
            "GPU0 GPU1 CPU Affinity NUMA Affinity\nGPU0 X NV18 {first} 0\nGPU1 NV18 X {second} 1\n"
        );
        let imported = read(Format::NvidiaSmi, &matrix).1;
        assert!(imported.assumed.iter().any(|text| text.contains("CPUs per node")));
        let cpus = imported.inside.unwrap().hardware().cpus;
        assert_eq!(imported.remarks.len(), usize::from(cpus.is_none()));
        cpus
    };
    assert_eq!(cpus("0,2,4,6,8,10", "1,3,5,7,9,11"), None);
    assert_eq!(cpus("0,4,8,12,16,", "1,5,9,13,17,"), None);
    assert_eq!(cpus("0", "0"), None);
    assert_eq!(cpus("0,2,4,6,8,10,12,14", "1,3,5,7,9,11,13,15"), Some(16));
    assert_eq!(cpus("0-5", "6-11"), Some(12));
}

#[test]
fn a_cycle_is_reported_at_one_of_its_switches() {
    let error = |text: &str| import(Format::Slurm, text, &Options::default()).unwrap_err();
    let cycle = error(
        "SwitchName=leaf Nodes=n1\nSwitchName=a Switches=leaf,b\n\
         SwitchName=b Switches=c\nSwitchName=c Switches=a\n",
    );
    assert_eq!(cycle.line, Some(2));
    assert!(cycle.problem.ends_with(": a -> b -> c -> a"), "{cycle}");
    assert!(error("SwitchName=a Switches=a\n").problem.ends_with(": a -> a"));

    let chain: String =
        (0..20).map(|at| format!("SwitchName=s{at} Switches=s{}\n", at + 1)).collect();
    assert!(error(&format!("{chain}SwitchName=s20 Switches=s0\n")).problem.contains("cycle"));
    assert!(error(&format!("{chain}SwitchName=s20 Nodes=n1\n")).problem.contains("tiers"));
}

#[test]
fn a_markdown_code_fence_is_named() {
    let yaml = "- topology: t\n  tree:\n    switches:\n    - { switch: a, nodes: n1 }\n";
    read(Format::Slurm, yaml);
    for (format, text, line) in [
        (Format::Slurm, format!("```yaml\n{yaml}```\n"), 1),
        (Format::Slurm, format!("{yaml}```\n"), 5),
        (Format::Slurm, "SwitchName=a Nodes=n1\n```\n".to_owned(), 2),
        (Format::Nccl, "```xml\n<system/>\n```\n".to_owned(), 1),
    ] {
        let error = import(format, &text, &Options::default()).unwrap_err();
        assert_eq!(error.line, Some(line), "{error}");
        assert!(error.problem.contains("code fence"), "{error}");
    }
}

#[test]
fn gpu_models_are_recognized_by_their_pci_device_id() {
    // Workstation and consumer GPUs have the class of a VGA controller.
    for (class, device, model, gib) in [
        ("0x030200", "0x2324", "H800-SXM5-80GB", 79),
        ("0x030200", "0x26ba", "L20", 44),
        ("0x030000", "0x2684", "RTX-4090", 23),
        ("0x030000", "0x2230", "RTX-A6000", 47),
    ] {
        let cpu = cpu("", 0, "ffff").replace("0x030200", class).replace("0x20b2", device);
        let (record, _) = read(Format::Nccl, &format!("<system version=\"1\">{cpu}</system>"));
        let node = &record.nodes[0];
        assert_eq!((node.gpu_model.as_str(), node.gpu_memory_mib >> 10), (model, gib));
    }
}
