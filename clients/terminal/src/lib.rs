//! The command-line options and print functions shared by all commands.
//!
//! [`ClusterArgs`] selects the cluster and creates a client for it. The print functions escape control characters.

mod args;
mod context;
mod empty;
mod print;
mod printable;

pub use args::{ClusterArgs, Selected};
pub use context::{CLUSTER_VARIABLES, is_in_task, variable};
pub use empty::reject_empty;
pub use print::{Exact, export, line, note, redraw};
pub use printable::{Printable, ToPrintable, escape};
