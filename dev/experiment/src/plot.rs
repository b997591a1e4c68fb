//! The data series of a report's plots. The code that prints the report draws them.

/// Lines over one axis.
#[derive(Clone, Debug, PartialEq)]
pub struct Plot {
    /// What is shown.
    pub title: String,
    /// Unit of the horizontal axis.
    pub x: &'static str,
    /// Unit of the vertical axis, which begins at 0.
    pub y: &'static str,
    /// At most four, which can be told apart.
    pub lines: Vec<Line>,
}

/// One line.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// Empty where the plot has only this one.
    pub name: String,
    /// From left to right.
    pub points: Vec<(f64, f64)>,
}

/// Text as it may stand in HTML and SVG.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
