//! Reads the release in the version that an agent has registered.

/// The oldest release whose agents a replica accepts.
const OLDEST: (u32, u32) = (0, 6);

/// The major and minor numbers. `None` for a node that has never had an agent.
pub fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Whether a replica refuses the agents of this version.
pub fn is_refused(version: &str) -> bool {
    release(version).is_some_and(|found| found < OLDEST)
}
