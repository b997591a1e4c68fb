//! Parses output formats, and lays out rows: `%.9P` and `Partition:.9` in `squeue` and `sinfo`, and `State%20` in the
//! accounting commands.

use std::{fmt::Write as _, sync::LazyLock};

use anyhow::{Context as _, ensure};

use crate::value::Value;

/// The widest column. A wider one would only use memory.
const MAX_WIDTH: usize = 4_096;
static SPACES: LazyLock<String> = LazyLock::new(|| " ".repeat(MAX_WIDTH));
/// The width of a column of `--Format` that specifies none.
const NAMED_WIDTH: usize = 20;

/// A field that a format can select. `G` computes its value.
pub(crate) struct Field<G> {
    /// The letter after `%`, or a space if the field has only a name.
    pub(crate) letter: char,
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) get: G,
}

pub(crate) struct Column<G: 'static> {
    pub(crate) field: &'static Field<G>,
    /// 0 means as wide as the value.
    pub(crate) width: usize,
    /// Whether the column is as wide as its widest value.
    pub(crate) is_fitted: bool,
    is_right: bool,
    suffix: String,
}

/// A format of `squeue` or `sinfo`.
pub(crate) struct Layout<G: 'static> {
    prefix: String,
    pub(crate) columns: Vec<Column<G>>,
}

impl<G> Layout<G> {
    /// Parses a `--format` such as `%.18i %9P`.
    pub(crate) fn of_letters(
        format: &str,
        fields: &'static [Field<G>],
    ) -> anyhow::Result<Layout<G>> {
        if format == "%all" {
            let all: Vec<String> = fields
                .iter()
                .filter(|one| one.letter != ' ')
                .map(|one| format!("%{}", one.letter))
                .collect();
            return Layout::of_letters(&all.join("|"), fields);
        }
        let mut parts = format.split('%');
        let prefix = parts.next().unwrap_or_default().to_owned();
        let column = |part: &str| {
            let (is_right, width, rest) = size(part.trim_start_matches('#'))?;
            let mut rest = rest.chars();
            let letter = rest.next().filter(|letter| *letter != ' ');
            let field = fields.iter().find(|field| Some(field.letter) == letter);
            let field = field.with_context(|| format!("Invalid format specification: %{part}"))?;
            let (width, suffix) = (width.unwrap_or(0), rest.as_str().to_owned());
            Ok(Column { field, width, is_fitted: part.starts_with('#'), is_right, suffix })
        };
        Ok(Layout { prefix, columns: parts.map(column).collect::<anyhow::Result<_>>()? })
    }

    /// Parses a `--Format` such as `JobID:.10|,Name`.
    pub(crate) fn of_names(format: &str, fields: &'static [Field<G>]) -> anyhow::Result<Layout<G>> {
        let column = |part: &str| {
            let (name, written) =
                part.split_once(':').map_or((part, None), |(name, size)| (name, Some(size)));
            let field = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name.trim()));
            let field = field.with_context(|| format!("Invalid format specification: {name}"))?;
            let (is_right, width, suffix) =
                written.map_or(Ok((false, Some(NAMED_WIDTH), "")), size)?;
            Ok(Column {
                field,
                width: width.unwrap_or(0),
                is_fitted: false,
                is_right,
                suffix: suffix.to_owned(),
            })
        };
        let parts = format.split(',').filter(|part| !part.is_empty());
        Ok(Layout {
            prefix: String::new(),
            columns: parts.map(column).collect::<anyhow::Result<_>>()?,
        })
    }

    pub(crate) fn header(&self, out: &mut String) {
        self.row(out, |field| field.title.into());
    }

    pub(crate) fn row(&self, out: &mut String, mut value: impl FnMut(&Field<G>) -> Value) {
        out.push_str(&self.prefix);
        for Column { field, width, is_right, suffix, .. } in &self.columns {
            let start = out.len();
            let _ = write!(out, "{}", value(field));
            let length = out[start..].chars().count();
            if length < *width {
                out.insert_str(
                    if *is_right { start } else { out.len() },
                    &SPACES[..(width - length).min(MAX_WIDTH)],
                );
            } else if length > *width && *width > 0 {
                out.truncate(
                    start + out[start..].chars().take(*width).map(char::len_utf8).sum::<usize>(),
                );
            }
            out.push_str(suffix);
        }
        out.push('\n');
    }
}

/// Splits `.18rest` into its alignment, its width and the rest.
fn size(text: &str) -> anyhow::Result<(bool, Option<usize>, &str)> {
    let digits = text.strip_prefix('.').unwrap_or(text.strip_prefix('-').unwrap_or(text));
    let rest = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = &digits[..digits.len() - rest.len()];
    let width = (!digits.is_empty()).then(|| digits.parse().unwrap_or(usize::MAX));
    ensure!(
        width.is_none_or(|width| width <= MAX_WIDTH),
        "a column can be at most {MAX_WIDTH} characters wide"
    );
    Ok((text.starts_with('.'), width, rest))
}

/// A field of an accounting command: its name, its default width, and `G` to compute its value. A negative width aligns
/// the column to the left.
pub(crate) type Named<G> = (&'static str, i32, G);

/// The output options of `sacct`, `sacctmgr` and `sshare`.
#[derive(Debug, clap::Args)]
pub(crate) struct Style {
    /// Omit the header.
    #[arg(short = 'n', long)]
    pub(crate) noheader: bool,
    /// End each field with the delimiter.
    #[arg(short = 'p', long)]
    pub(crate) parsable: bool,
    /// Separate the fields with the delimiter.
    #[arg(short = 'P', long)]
    pub(crate) parsable2: bool,
    /// Delimiter for parsable output.
    #[arg(long, default_value = "|")]
    pub(crate) delimiter: String,
}

/// A format of an accounting command.
pub(crate) struct Report<G: 'static>(Vec<(&'static Named<G>, i32)>);

impl<G> Report<G> {
    /// Parses a format such as `jobid,state%20`. A name can be abbreviated.
    pub(crate) fn new(format: &str, fields: &'static [Named<G>]) -> anyhow::Result<Report<G>> {
        let column = |part: &str| {
            let (name, width) =
                part.split_once('%').map_or((part, None), |(name, width)| (name, Some(width)));
            let is_short = |field: &&Named<G>| {
                field.0.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
            };
            let field = fields
                .iter()
                .find(|field| field.0.eq_ignore_ascii_case(name))
                .or_else(|| fields.iter().find(is_short));
            let field = field.with_context(|| format!("Invalid field requested: \"{name}\""))?;
            let width = width.map_or(Some(field.1), |width| width.parse().ok());
            let width = width.filter(|width| width.unsigned_abs() as usize <= MAX_WIDTH);
            Ok((field, width.with_context(|| format!("Invalid field width: \"{part}\""))?))
        };
        let parts = format.split([',', ' ']).filter(|part| !part.is_empty());
        Ok(Report(parts.map(column).collect::<anyhow::Result<_>>()?))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(field, _)| field.0 == name)
    }

    pub(crate) fn text<R>(
        &self,
        style: &Style,
        rows: impl IntoIterator<Item = R>,
        value: impl Fn(&G, &R) -> Value,
    ) -> String {
        let mut out = String::new();
        let is_parsable = style.parsable || style.parsable2;
        if !style.noheader {
            let title = |field: &Named<G>, width: usize| {
                field
                    .0
                    .chars()
                    .take(if is_parsable || width == 0 { usize::MAX } else { width })
                    .collect()
            };
            self.line(&mut out, style, title);
        }
        if !style.noheader && !is_parsable {
            self.line(&mut out, style, |_, width| "-".repeat(width));
        }
        for row in rows {
            self.line(&mut out, style, |field, _| value(&field.2, &row).to_string());
        }
        out
    }

    fn line(&self, out: &mut String, style: &Style, cell: impl Fn(&Named<G>, usize) -> String) {
        for (position, (field, signed)) in self.0.iter().enumerate() {
            let width = signed.unsigned_abs() as usize;
            let text = cell(field, width);
            let _ = if style.parsable || style.parsable2 {
                let is_open = style.parsable2 && position + 1 == self.0.len();
                write!(out, "{text}{}", if is_open { "" } else { &style.delimiter })
            } else if width > 0 && text.chars().count() > width {
                write!(out, "{text:.*}+ ", width - 1)
            } else if *signed < 0 {
                write!(out, "{text:width$} ")
            } else {
                write!(out, "{text:>width$} ")
            };
        }
        out.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    static FIELDS: [Field<&str>; 1] =
        [Field { letter: 'j', name: "Name", title: "NAME", get: "träning" }];

    fn row(layout: &Layout<&'static str>) -> String {
        let mut out = String::new();
        layout.row(&mut out, |field| field.get.into());
        out
    }

    #[test]
    fn formats_align_and_truncate() {
        assert_eq!(
            row(&Layout::of_letters("<%.9j|%3j\x1f%j", &FIELDS).unwrap()),
            "<  träning|trä\x1fträning\n"
        );
        assert_eq!(
            row(&Layout::of_names("name:|,NAME:.8", &FIELDS).unwrap()),
            "träning| träning\n"
        );
        static NAMED: [Named<&str>; 1] = [("State", 10, "CANCELLED by 0")];
        let style =
            Style { noheader: false, parsable: false, parsable2: false, delimiter: "|".into() };
        let text = Report::new("st,state%-15", &NAMED)
            .unwrap()
            .text(&style, [()], |value, ()| (*value).into());
        assert_eq!(
            text,
            "     State State           \n---------- --------------- \nCANCELLED+ CANCELLED by 0  \n"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_row_is_one_bounded_line(format in "(%|#|\\.|j|é|[0-9]{1,22}|name|:|,){0,8}") {
            for layout in [Layout::of_letters(&format, &FIELDS), Layout::of_names(&format, &FIELDS)].into_iter().flatten() {
                let row = row(&layout);
                prop_assert!(row.lines().count() == 1 && row.len() < 5 * MAX_WIDTH);
            }
        }
    }
}
