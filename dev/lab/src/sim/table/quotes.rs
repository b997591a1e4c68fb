//! Handles opening quotes that follow whitespace, as in `1, "bert, large"`. The CSV library recognizes an opening quote
//! only at the very start of a cell.
//!
//! This module swaps the quote with the preceding whitespace, which is trimmed later. No bytes are added or removed, so
//! row positions still match the original text.

use std::io::{self, Read};

/// The bytes of a table, with each opening quote at the beginning of its cell.
pub(crate) struct QuotesFirst<'t> {
    text: &'t str,
    separator: u8,
    /// How many bytes have been read.
    at: usize,
    place: Place,
    /// How many blanks have yet to follow a quote that was moved.
    blanks: usize,
}

/// Where in a cell the next byte stands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Begin,
    Plain,
    Quoted,
    /// Behind a quote that either ends the quoted text or is the first of a doubled one.
    Closed,
}

impl<'t> QuotesFirst<'t> {
    pub(crate) fn new(text: &'t str, separator: u8) -> QuotesFirst<'t> {
        QuotesFirst { text, separator, at: 0, place: Place::Begin, blanks: 0 }
    }

    /// What stands in the place of `byte`, which is the next one of the text.
    fn moved(&mut self, mut byte: u8) -> u8 {
        if self.blanks > 0 {
            self.blanks -= 1;
            return b' ';
        }
        if self.place == Place::Begin {
            let separator = char::from(self.separator);
            let is_blank = |c: char| matches!(c, ' ' | '\t' | '\u{a0}') && c != separator;
            let cell = &self.text[self.at..];
            let rest = cell.trim_start_matches(is_blank);
            if rest.starts_with('"') {
                self.blanks = cell.len() - rest.len();
                byte = b'"';
            }
        }
        self.place = match (self.place, byte) {
            (Place::Quoted, b'"') => Place::Closed,
            (Place::Quoted, _) | (Place::Begin | Place::Closed, b'"') => Place::Quoted,
            (_, b'\n' | b'\r') => Place::Begin,
            _ if byte == self.separator => Place::Begin,
            _ => Place::Plain,
        };
        byte
    }
}

impl Read for QuotesFirst<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (text, begin) = (self.text.as_bytes(), self.at);
        for (slot, byte) in buffer.iter_mut().zip(&text[begin..]) {
            *slot = self.moved(*byte);
            self.at += 1;
        }
        Ok(self.at - begin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quote_that_opens_a_cell_is_moved() {
        let check = |text: &str, separator: u8, expect: &str| {
            assert_eq!(io::read_to_string(QuotesFirst::new(text, separator)).unwrap(), expect);
        };
        check("1,  \"a, b\", 2", b',', "1,\"  a, b\", 2");
        check("é\n\u{a0}\"a\"", b',', "é\n\"  a\"");
        check("\"a, \"\"b\"\", \",5 \"", b',', "\"a, \"\"b\"\", \",5 \"");
        check("a\t\t\"b\"", b'\t', "a\t\t\"b\"");
    }
}
