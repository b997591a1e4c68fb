//! The tests and results of a diagnostic, independent of the output format. It does not decide whether a node passes.

/// The category of the tests that check the installation and put no load on a GPU.
const SOFTWARE_CATEGORY: &str = "Deployment";

/// One test of a diagnostic.
pub(super) struct Test {
    pub(super) is_software: bool,
    pub(super) rows: Vec<Row>,
}

/// The result of a test for some GPUs, or its summary.
pub(super) struct Row {
    /// The start of a message about this row.
    pub(super) label: String,
    pub(super) state: State,
    pub(super) scope: Scope,
    pub(super) errors: Vec<Error>,
}

/// In order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Skip,
    Pass,
    /// The table has an `Error` row for a test that it does not show as failed.
    Error,
    Warn,
    Fail,
}

#[derive(PartialEq)]
pub(super) enum Scope {
    /// The whole test.
    Summary,
    Gpus(Vec<u32>),
    /// A CPU or a switch.
    Other,
}

#[derive(PartialEq)]
pub(super) struct Error {
    pub(super) text: String,
    /// Tables, and JSON before DCGM 3.3, have no IDs.
    pub(super) id: Option<u64>,
}

impl Test {
    pub(super) fn new(category: &str, name: &str) -> Test {
        Test { is_software: category == SOFTWARE_CATEGORY || name == "software", rows: Vec::new() }
    }
}

impl State {
    pub(super) fn parse(word: &str) -> Option<State> {
        let all = [
            ("skip", State::Skip),
            ("pass", State::Pass),
            ("warn", State::Warn),
            ("fail", State::Fail),
        ];
        all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, state)| state)
    }
}

impl Scope {
    /// Parses a list such as `0, 1`.
    pub(super) fn gpus(list: &str) -> Scope {
        Scope::Gpus(list.split(',').filter_map(|id| id.trim().parse().ok()).collect())
    }
}
