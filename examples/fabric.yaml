# The demo's fabric: 4 racks × 4 nodes × 8 H100 GPUs, 128 GPUs in total.
#
# Each node is an HGX machine whose 8 GPUs form one NVLink domain. It has 8 NICs, one per rail.
# Racks 1 and 2 share one set of 8 leaf switches, and racks 3 and 4 share another, which makes two
# blocks of 8 nodes. Every leaf switch connects to all 4 spine switches, so the blocks form one pod.
#
# You can use a host list, such as spine[1-4], wherever a name is expected. If `rack` lists several
# racks, the nodes are divided evenly among them, in order.
# Check this file with `rowen fabric check examples/fabric.yaml`.

site: lab
spines: spine[1-4]

leafs:
  - names: leaf-a[0-7] # the position in a node's `leafs` list is the rail number: leaf-a0 is rail 0
    spines: spine[1-4]
  - names: leaf-b[0-7]
    spines: spine[1-4]

nodes:
  - names: node[101-104,201-204]
    rack: rack[1-2]
    leafs: leaf-a[0-7]
    gpu: { model: H100, count: 8, memory_mib: 81559 }
    nic: ConnectX-7
    cpus: 192
    memory_mib: 2097152
    failure_domains: { power: "feed-[1-2]" } # rack 1 on feed-1, rack 2 on feed-2

  - names: node[301-304,401-404]
    rack: rack[3-4]
    leafs: leaf-b[0-7]
    gpu: { model: H100, count: 8, memory_mib: 81559 }
    nic: ConnectX-7
    cpus: 192
    memory_mib: 2097152
    failure_domains: { power: "feed-[1-2]" }
