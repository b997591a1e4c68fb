//! Decides which parts of this machine's state may affect the meaning of a file.

use std::path::PathBuf;

use jiff::tz::{self, TimeZone, TimeZoneDatabase};

/// Where a file comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The user who runs this process.
    Local,
    /// A client of this process. This machine's files, environment and time zone must not be read.
    Remote,
}

impl Origin {
    /// The user's home directory.
    pub(crate) fn home(self) -> Option<PathBuf> {
        match self {
            Origin::Local => std::env::home_dir(),
            Origin::Remote => None,
        }
    }

    /// The user's time zone.
    pub(crate) fn zone(self) -> TimeZone {
        match self {
            Origin::Local => TimeZone::system(),
            Origin::Remote => TimeZone::UTC,
        }
    }

    /// The database in which to look up time zone names.
    pub(crate) fn zones(self) -> TimeZoneDatabase {
        match self {
            Origin::Local => tz::db().clone(),
            Origin::Remote => TimeZoneDatabase::bundled(),
        }
    }
}
