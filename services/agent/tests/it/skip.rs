//! Reports tests that cannot run on this machine.

use std::io::Write as _;

/// Prints the marker of a skipped test. CI fails unless it allows a skip of this name.
pub(crate) fn skip(name: &str, reason: &str) {
    // libtest would capture the output of `eprintln!`.
    let _ = std::io::stderr().write_all(format!("!!! SKIPPED {name}: {reason}\n").as_bytes());
}
