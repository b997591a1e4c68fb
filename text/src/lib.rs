//! Text files as people and their programs save them: what editors, Windows and spreadsheets add is taken away here, once for every reader.
//!
//! [`read`] gives the text of a file. [`Table`] finds the columns of a CSV file by their names. What a text means is not known here.

mod decimal;
mod decode;
mod lookalike;
mod quotes;
mod table;

pub use decode::{TextError, decode, read};
pub use lookalike::{about_line, lookalike, stray_lookalike};
pub use table::{Row, Table, TableError};
