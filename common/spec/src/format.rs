//! The supported file formats, and their detection from file extensions.

use super::Problem;

/// The format of an input file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// YAML 1.2.
    Yaml,
    /// TOML 1.0.
    Toml,
    /// JSON.
    Json,
}

/// The format that the ending of a file's name says, if it says one.
pub(super) fn of_ending(path: &str) -> Option<Format> {
    match path.rsplit_once('.')?.1.to_ascii_lowercase().as_str() {
        "yaml" | "yml" => Some(Format::Yaml),
        "toml" => Some(Format::Toml),
        "json" => Some(Format::Json),
        _ => None,
    }
}

/// The same where nothing else can tell.
pub(super) fn format_of(path: &str) -> Result<Format, Problem> {
    let text = match path {
        "-" => "cannot infer the format of standard input; add --format yaml, toml or json",
        _ => "unknown file extension; use .yaml, .toml or .json, or add --format",
    };
    of_ending(path).ok_or_else(|| Problem::new("", text))
}
