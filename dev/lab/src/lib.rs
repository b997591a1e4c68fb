//! Benchmarks on real processes (`rowen bench`) and simulations in virtual time (`rowen sim`).
//!
//! Models of other schedulers, trace parsers and plots are also in this crate, which keeps them separate from the
//! everyday commands. The command-line crate depends on this crate, never the reverse.

pub mod bench;
pub mod load;
pub mod sim;
