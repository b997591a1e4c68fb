# Two blocks of four GB200-like trays each. NVLink domains span two nodes, so the fabric has every level
# of the topology hierarchy. The nodes have labels that jobs can select.
#   rowen dev --fabric examples/shapes/fabric.yaml
site: lab
spines: spine[1-2]

leafs:
  - names: leaf-a[0-3]
    spines: spine[1-2]
  - names: leaf-b[0-3]
    spines: spine[1-2]

nodes:
  - names: a[1-4]
    rack: rack-a
    leafs: leaf-a[0-3]
    nvlink_domain: nvl-a[1-2]
    gpu: { model: GB200, count: 4, memory_mib: 189471 }
    cpus: 144
    memory_mib: 983040
    labels: { tier: gold }
  - names: b[1-4]
    rack: rack-b
    leafs: leaf-b[0-3]
    nvlink_domain: nvl-b[1-2]
    gpu: { model: GB200, count: 4, memory_mib: 189471 }
    cpus: 144
    memory_mib: 983040
    labels: { tier: silver }
