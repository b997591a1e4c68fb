//! The style of human-readable output, determined by the options and the terminal.

/// The look of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    /// With more columns.
    pub(crate) wide: bool,
    /// With colours.
    pub(crate) colour: bool,
}
