//! The kinds of files that users write.

use std::fmt;

/// The kinds of files that users write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A job file, for `job submit`.
    Job,
    /// A filler file, for `filler deploy`.
    Filler,
    /// A fabric file, for `fabric set`.
    Fabric,
    /// A health policy, for `health set`.
    Health,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Job => "job",
            Kind::Filler => "filler",
            Kind::Fabric => "fabric",
            Kind::Health => "health",
        })
    }
}
