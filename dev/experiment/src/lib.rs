//! Utilities shared by all experiments: an event queue, parallel runs, and result reports.
//!
//! The benchmarks and simulations (`lab`), the demo (`commands`) and the chaos tests use this crate. It does not depend on
//! the rest of Rowen.

mod events;
mod plot;
mod report;
mod scan;
mod side_by_side;
mod simulated;

pub use events::Events;
pub use plot::{Line, Plot, escape};
pub use report::{Check, Figure, Report, Sample, percentile};
pub use scan::scan;
pub use side_by_side::side_by_side;
pub use simulated::ReportMaker;
