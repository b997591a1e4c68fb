//! Names and selects InfiniBand ports, without I/O.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The maximum number of monitored ports on a node.
pub(super) const PORTS_MAX: usize = 256;

/// The value of `rowen agent --ib-ports`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ports {
    /// The physical InfiniBand ports.
    Auto,
    /// These ports, in the order of the node's leaf switches.
    Listed(Vec<Port>),
}

/// A port of an adapter, such as `mlx5_0:1`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    pub(super) device: String,
    pub(super) number: u16,
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "auto" => return Ok(Ports::Auto),
            "none" => return Ok(Ports::Listed(Vec::new())),
            _ => {}
        }
        let mut ports = Vec::new();
        // In NCCL_IB_HCA, from which operators copy the list, `=` requests exact names.
        for word in text.trim().trim_start_matches('=').trim_end_matches(',').split(',') {
            let port = Port::parse(word.trim()).ok_or_else(|| {
                format!("{word:?} is not a port; use auto, none or a list such as mlx5_0,mlx5_1:2")
            })?;
            if ports.contains(&port) {
                return Err(format!("{port} is listed twice"));
            }
            if ports.len() == PORTS_MAX {
                return Err(format!("more than {PORTS_MAX} ports are listed"));
            }
            ports.push(port);
        }
        Ok(Ports::Listed(ports))
    }
}

impl Port {
    fn parse(word: &str) -> Option<Port> {
        let (device, number) = word.split_once(':').unwrap_or((word, "1"));
        let is_name = device.starts_with(|first: char| first.is_ascii_alphanumeric())
            && device.chars().all(|one| one.is_ascii_alphanumeric() || "_-.".contains(one));
        let number = number.parse().ok().filter(|number| *number > 0)?;
        is_name.then(|| Port { device: device.to_owned(), number })
    }

    /// Sorts `mlx5_2` before `mlx5_10`, and `ibp24s0` before `ibp154s0`.
    pub(super) fn rail_order(&self) -> (String, u16) {
        let runs = self.device.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        let padded = runs.map(|run| format!("{:0>16}", String::from_utf8_lossy(run)));
        (padded.collect(), self.number)
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.device, self.number)
    }
}
