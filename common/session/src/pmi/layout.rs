//! The assignment of ranks to nodes, and the job attributes that describe it. A layout never changes.

/// The processes of one MPI program. Ranks are consecutive by node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The value of `PMI_JOBID`. Use 1 to 255 ASCII letters, digits, periods, hyphens and underscores.
    pub name: String,
    /// The number of processes on each node.
    pub tasks_per_node: Vec<u32>,
    /// The index of this node in `tasks_per_node`.
    pub node: usize,
}

/// Older clients read a whole reply into 1,024 bytes. Without a mapping, MPICH compares host names instead.
const MAX_MAPPING_BYTES: usize = 960;

impl Layout {
    pub(super) fn size(&self) -> usize {
        self.tasks_before(self.tasks_per_node.len())
    }

    pub(super) fn local_size(&self) -> u32 {
        self.tasks_per_node.get(self.node).copied().unwrap_or(0)
    }

    pub(super) fn rank(&self, local: usize) -> usize {
        self.tasks_before(self.node).saturating_add(local)
    }

    /// Returns the name without characters that could end a field.
    pub(super) fn wire_name(&self) -> String {
        let safe = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
        self.name.chars().take(255).map(safe).collect()
    }

    pub(super) fn attribute(&self, key: &str) -> Option<String> {
        match key {
            "PMI_process_mapping" => {
                Some(self.mapping()).filter(|text| text.len() <= MAX_MAPPING_BYTES)
            }
            "universeSize" => Some(self.size().to_string()),
            _ => None,
        }
    }

    /// Formats each run of equal nodes as `(first node, number of nodes, tasks per node)`.
    fn mapping(&self) -> String {
        let counts: Vec<_> = self.tasks_per_node.iter().filter(|&&tasks| tasks > 0).collect();
        let mut text = String::from("(vector");
        let mut first = 0;
        for run in counts.chunk_by(|a, b| a == b) {
            text += &format!(",({first},{},{})", run.len(), run[0]);
            first += run.len();
        }
        text + ")"
    }

    fn tasks_before(&self, node: usize) -> usize {
        self.tasks_per_node.iter().take(node).map(|&tasks| tasks as usize).sum()
    }
}
