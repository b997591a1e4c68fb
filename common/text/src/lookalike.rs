//! Detects characters that resemble keyboard characters but differ from them. They often appear in text copied from web
//! pages, chats and word processors.

/// What a character looks like, what it is, and what to type.
const ALIKE: [(&[char], &str, &str); 6] = [
    (&['\u{a0}', '\u{202f}', '\u{2007}'], "a no-break space", "a plain space"),
    (&['\u{2010}', '\u{2011}', '\u{2012}', '\u{2013}', '\u{2014}'], "a long dash", "-"),
    (&['\u{2212}'], "a typographic minus", "-"),
    (&['\u{201c}', '\u{201d}', '\u{201e}', '\u{ab}', '\u{bb}'], "curly quotes", "\""),
    (&['\u{2018}', '\u{2019}', '\u{201a}'], "a curly quote", "'"),
    (
        &['\u{200b}', '\u{200c}', '\u{200d}', '\u{2060}', '\u{feff}'],
        "an invisible character",
        "it again",
    ),
];

/// What looks right in a text and is not, in words that can follow a message. Only to be asked about a text that is wrong: such characters may
/// stand in any name or title.
pub fn lookalike(text: &str) -> Option<String> {
    ALIKE.iter().find_map(|(chars, is, write)| {
        text.contains(*chars).then(|| format!("it has {is}; type {write}"))
    })
}

/// The same for a text that is valid. What only prose has is passed over: an apostrophe within a word, and a dash between blanks.
pub fn stray_lookalike(text: &str) -> Option<String> {
    text.char_indices().filter(|(_, c)| !c.is_ascii()).find_map(|(at, c)| {
        let end = at + c.len_utf8();
        let is_between =
            |is: fn(char) -> bool| text[..at].ends_with(is) && text[end..].starts_with(is);
        let is_prose = match c {
            '\u{2019}' => is_between(char::is_alphabetic),
            '\u{2013}' | '\u{2014}' => is_between(char::is_whitespace),
            _ => false,
        };
        if is_prose { None } else { lookalike(&text[at..end]) }
    })
}

/// A message about a line of a file (from 1), with what looks right on that line and is not.
pub fn about_line(message: &str, file: &str, line: Option<u64>) -> String {
    let before = line.and_then(|line| usize::try_from(line.checked_sub(1)?).ok());
    let hint = before.and_then(|before| file.lines().nth(before)).and_then(lookalike);
    hint.map_or_else(|| message.to_owned(), |hint| format!("{message}; {hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_names_what_its_line_has() {
        let file = "name: a\nworkers:\u{a0}4\n";
        assert_eq!(about_line("no value", file, Some(1)), "no value");
        assert!(about_line("no value", file, Some(2)).starts_with("no value; it has a no-break"));
        assert_eq!(about_line("no value", file, None), "no value");
        assert_eq!(about_line("no value", file, Some(0)), "no value");
    }

    #[test]
    fn a_character_is_named_with_what_to_type() {
        assert_eq!(lookalike("n[01\u{2013}03]").unwrap(), "it has a long dash; type -");
        assert!(lookalike("workers:\u{a0}4").unwrap().contains("no-break space"));
        assert_eq!(lookalike("n[01-03]"), None);
    }

    #[test]
    fn prose_has_no_stray_characters() {
        assert_eq!(stray_lookalike("it\u{2019}s a café \u{2013} really"), None);
        assert_eq!(stray_lookalike("t.py \u{2013}lr").unwrap(), "it has a long dash; type -");
        assert_eq!(stray_lookalike("\u{2018}a\u{2019}").unwrap(), "it has a curly quote; type '");
    }
}
