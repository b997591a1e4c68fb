//! Formats the lines of `squeue` as their jobs arrive, and sorts them at the end.

use std::{cmp::Ordering, ops::Range};

use super::fields::Get;
use crate::{
    columns::{Field, Layout},
    record::Record,
    value::Value,
};

pub(super) struct Table {
    layout: Layout<Get>,
    /// Each sort key, and whether it is descending.
    order: Vec<(&'static Field<Get>, bool)>,
    /// Whether each task of an array has its own line.
    splits_arrays: bool,
    text: String,
    /// The job ID of each line, and the line's place in `text`.
    lines: Vec<(u64, Range<usize>)>,
    /// The values of the sort keys, line by line.
    keys: Vec<Value>,
}

impl Table {
    pub(super) fn new(
        layout: Layout<Get>,
        order: Vec<(&'static Field<Get>, bool)>,
        splits_arrays: bool,
    ) -> Table {
        Table {
            layout,
            order,
            splits_arrays,
            text: String::new(),
            lines: Vec::new(),
            keys: Vec::new(),
        }
    }

    /// The fields that are shown or sorted by.
    pub(super) fn fields(&self) -> impl Iterator<Item = &'static Field<Get>> {
        let shown = self.layout.columns.iter().map(|column| column.field);
        shown.chain(self.order.iter().map(|(field, _)| *field))
    }

    pub(super) fn add(&mut self, rows: &[Record<'_>]) {
        for row in rows {
            let start = self.text.len();
            self.layout.row(&mut self.text, |field| match field.letter {
                'i' | 'K' if self.splits_arrays => {
                    let id = (field.get)(row).to_string();
                    id.split('%').next().unwrap_or_default().replace(['[', ']'], "").into()
                }
                _ => (field.get)(row),
            });
            self.lines.push((row.job.id, start..self.text.len()));
            self.keys.extend(self.order.iter().map(|(field, _)| (field.get)(row)));
        }
    }

    pub(super) fn clear(&mut self) {
        (self.text, self.lines, self.keys) = Default::default();
    }

    pub(super) fn drain_into(&mut self, out: &mut String, has_header: bool) {
        let keys = |line: usize| &self.keys[line * self.order.len()..];
        let mut sorted = Vec::from_iter(0..self.lines.len());
        sorted.sort_by(|a, b| {
            let pairs = keys(*a).iter().zip(keys(*b)).zip(&self.order);
            let mut results = pairs
                .map(|((a, b), (_, is_reversed))| if *is_reversed { b.cmp(a) } else { a.cmp(b) });
            results
                .find(|result| *result != Ordering::Equal)
                .unwrap_or(self.lines[*a].0.cmp(&self.lines[*b].0))
        });
        if has_header {
            self.layout.header(out);
        }
        out.reserve(self.text.len());
        out.extend(sorted.into_iter().map(|line| &self.text[self.lines[line].1.clone()]));
        self.clear();
    }
}
