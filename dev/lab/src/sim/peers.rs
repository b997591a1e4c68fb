//! Baseline placement policies, implemented from the paper "Beware of Fragmentation" (Weng et al., USENIX ATC 2023) and
//! its simulator's documentation, not from the simulator's code.
//!
//! Each policy scores every node on which a job fits ([`score`]). This module also contains Slurm's and Kueue's
//! topology-aware gang placement rules ([`rule`]), which break ties between domains in hierarchy order.

mod best_fit;
mod clustering;
mod dot_product;
mod fgd;
mod kueue;
mod packing;
mod random;
mod rule;
mod score;
mod slurm;

pub(crate) use best_fit::BestFit;
pub(crate) use clustering::Clustering;
pub(crate) use dot_product::DotProduct;
pub(crate) use fgd::Fgd;
pub(crate) use kueue::Kueue;
pub(crate) use packing::Packing;
pub(crate) use random::Random;
pub(crate) use rule::{Rule, fewest_parts};
pub(crate) use score::Best;
pub(crate) use slurm::Slurm;
