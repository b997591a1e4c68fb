//! Reads text files and normalizes the artifacts that editors, Windows and web pages add. All file parsers share
//! this crate.
//!
//! [`read`] returns a file's text. This crate does not interpret the contents.

pub mod binding;
mod decode;
mod escape;
mod fence;
mod lookalike;
pub mod pattern;

pub use decode::{Lossy, TextError, decode, open, read, read_from, read_lossy};
pub use escape::{escape_except, harmless, to_csv};
pub use fence::{is_fence, without_fences};
pub use lookalike::{Lookalike, about_line, lookalike, stray_lookalike};
