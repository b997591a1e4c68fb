//! Text that is safe to print on a terminal.
//!
//! Names, commands and reasons are written by one user and displayed to another, so they must not move the cursor, change
//! colors, start a line or reorder text. Every string is escaped when it becomes a [`Printable`], and the print functions
//! accept nothing else. Line breaks and colors are added only by the methods of this type. A command that overlooks this
//! prints a visible `\n`, never a forged line.

use std::{
    borrow::Cow,
    fmt,
    ops::{Add, Deref},
};

use anstyle::Style;
use rowen_text::escape_except;

/// Text whose only control characters are Rowen's own line breaks and colors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Printable(String);

/// A value that can be printed. Strings are escaped, including their line breaks.
pub trait ToPrintable {
    /// Converts the value.
    fn to_printable(&self) -> Printable;
}

/// Replaces control characters with their JSON escapes, such as `\n` and `\u001b`.
///
/// Backslashes are not escaped, so escaping twice changes nothing, and a line of JSON keeps its value.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

impl Printable {
    /// Escapes `text` and displays it in `style`.
    pub fn styled(text: &str, style: Style) -> Printable {
        Printable(format!("{style}{}{style:#}", escape(text)))
    }

    /// Joins `lines` with line breaks.
    pub fn lines(lines: impl IntoIterator<Item = impl ToPrintable>) -> Printable {
        let lines: Vec<String> = lines.into_iter().map(|line| line.to_printable().0).collect();
        Printable(lines.join("\n"))
    }

    /// A whole file, such as JSON, YAML or a script. Line breaks and tabs are kept, so its format must already have
    /// quoted any user's text.
    pub fn document(text: &str) -> Printable {
        Printable(escape_except(text, &['\n', '\t']).into_owned())
    }

    /// The output of a layout routine, which is not escaped. The caller must have passed all of its input through
    /// [`escape`].
    pub fn already_escaped(text: String) -> Printable {
        Printable(text)
    }
}

impl ToPrintable for Printable {
    fn to_printable(&self) -> Printable {
        self.clone()
    }
}

impl ToPrintable for str {
    fn to_printable(&self) -> Printable {
        Printable(escape(self).into_owned())
    }
}

impl ToPrintable for String {
    fn to_printable(&self) -> Printable {
        self.as_str().to_printable()
    }
}

impl<T: ToPrintable + ?Sized> ToPrintable for &T {
    fn to_printable(&self) -> Printable {
        (**self).to_printable()
    }
}

impl From<&str> for Printable {
    fn from(text: &str) -> Printable {
        text.to_printable()
    }
}

impl From<String> for Printable {
    fn from(text: String) -> Printable {
        text.to_printable()
    }
}

impl<T: Into<Printable>> Add<T> for Printable {
    type Output = Printable;

    fn add(mut self, more: T) -> Printable {
        self.0.push_str(&more.into().0);
        self
    }
}

impl Deref for Printable {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Printable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    /// The characters that must not be printed, listed independently of `is_unsafe`.
    fn forbidden() -> Vec<char> {
        let bidi = [0x61c, 0x200e, 0x200f, 0x202a, 0x202b, 0x202c, 0x202d, 0x202e];
        let others = [0x2066, 0x2067, 0x2068, 0x2069, 0x2028, 0x2029];
        (0..0x20).chain(0x7f..0xa0).chain(bidi).chain(others).filter_map(char::from_u32).collect()
    }

    fn hostile() -> impl Strategy<Value = String> {
        let syntax = prop::sample::select(vec!['\\', '"', 'u', 'n', '[', 'm']);
        let one = prop_oneof![prop::sample::select(forbidden()), syntax, any::<char>()];
        prop::collection::vec(one, 0..24).prop_map(String::from_iter)
    }

    #[test]
    fn exactly_the_forbidden_characters_are_escaped() {
        let is_changed = |c: &char| escape(c.encode_utf8(&mut [0; 4])).chars().ne([*c]);
        let mut expect = forbidden();
        expect.sort_unstable();
        assert_eq!(('\0'..=char::MAX).filter(is_changed).collect::<Vec<_>>(), expect);
    }

    #[test]
    fn own_colors_and_line_breaks_survive() {
        let first = Printable::styled("a\x1b[0m", Style::new().bold()) + "\rb";
        let all = Printable::lines([first, "c\nd".into()]);
        assert_eq!(&*all, "\x1b[1ma\\u001b[0m\x1b[0m\\rb\nc\\nd");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(40),
            failure_persistence: None,
            ..ProptestConfig::with_cases(2_000)
        })]

        #[test]
        fn escaping_is_complete_and_idempotent(text in hostile()) {
            let escaped = escape(&text);
            prop_assert!(!escaped.contains(&forbidden()[..]));
            prop_assert_eq!(escape(&escaped), &*escaped);
            prop_assert_eq!(Printable::lines([&text, &text]).matches('\n').count(), 1);
        }

        #[test]
        fn json_keeps_its_value(key in hostile(), text in hostile()) {
            let value = serde_json::json!({ key: [text] });
            for printed in [value.to_string().into(), Printable::document(&format!("{value:#}"))] {
                prop_assert!(!printed.replace('\n', "").contains(&forbidden()[..]));
                prop_assert_eq!(&serde_json::from_str::<serde_json::Value>(&printed).unwrap(), &value);
            }
        }
    }
}
