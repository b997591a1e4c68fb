//! Formats invoices as files that buyers keep.

mod focus;
mod page;

pub use focus::{Version as FocusVersion, csv as focus};
pub use page::page;
