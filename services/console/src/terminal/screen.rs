//! Turns the output of a program into rows of styled text. It performs no I/O.

use std::collections::VecDeque;

use avt::{Cell, Color, Pen, ScreenKind};
use rowen_api::v1;
use serde_json::{Value, json};

/// The length of the history.
pub const SCROLLBACK_ROWS: usize = 1_000;
/// Older output is skipped, because it would scroll out of the history anyway.
const MAX_PENDING_BYTES: usize = 256 << 10;
/// A short escape sequence can repeat a character 65,535 times, so each step takes only a few bytes.
const STEP_BYTES: usize = 64;
/// Line editors such as IPython's wait for the answer.
const CURSOR_QUERY: [u8; 4] = *b"\x1b[6n";

/// An emulated terminal.
pub struct Screen {
    terminal: avt::Terminal,
    pending: VecDeque<u8>,
    /// The start of a character whose other bytes have not been processed yet.
    partial: Vec<u8>,
    /// The last bytes that were processed.
    recent: [u8; 4],
    /// How many rows the user has scrolled back.
    offset: usize,
}

impl Screen {
    /// An empty screen.
    pub fn new(size: &v1::Terminal) -> Screen {
        let terminal = avt::Terminal::with_scrollback(
            size.columns as usize,
            size.rows as usize,
            Some(SCROLLBACK_ROWS),
        );
        Screen {
            terminal: terminal.expect("the size is not 0"),
            pending: VecDeque::new(),
            partial: Vec::new(),
            recent: [0; 4],
            offset: 0,
        }
    }

    /// Queues output for [`Screen::step`].
    pub fn push(&mut self, bytes: &[u8]) {
        self.pending.extend(bytes);
        self.pending.drain(..self.pending.len().saturating_sub(MAX_PENDING_BYTES));
    }

    /// Whether all output has been processed.
    pub fn is_current(&self) -> bool {
        self.pending.is_empty()
    }

    /// Processes a small part of the pending output. Returns the answer if it ends with a query.
    pub fn step(&mut self) -> Option<String> {
        let query_end = self.pending.iter().take(STEP_BYTES).position(|byte| {
            self.recent = [self.recent[1], self.recent[2], self.recent[3], *byte];
            self.recent == CURSOR_QUERY
        });
        let length = query_end.map_or(self.pending.len().min(STEP_BYTES), |at| at + 1);
        let mut bytes = std::mem::take(&mut self.partial);
        bytes.extend(self.pending.drain(..length));
        let unfinished = bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        self.partial = bytes.split_off(bytes.len() - unfinished);
        self.terminal.feed(&*String::from_utf8_lossy(&bytes));
        let cursor = self.terminal.cursor();
        query_end.map(|_| format!("\x1b[{};{}R", cursor.row + 1, cursor.col + 1))
    }

    pub(super) fn resize(&mut self, size: &v1::Terminal) {
        self.terminal.resize(size.columns as usize, size.rows as usize);
    }

    /// Scrolls back by this many rows, or forward if it is negative.
    pub fn scroll(&mut self, rows: isize) {
        self.offset = self.offset.saturating_add_signed(rows).min(self.history());
    }

    /// The arrow key that stands for the wheel in a full-screen program, which has no history to scroll.
    pub fn wheel_key(&self, rows: isize) -> Option<Vec<u8>> {
        let mode = if self.terminal.cursor_key_app_mode() { b'O' } else { b'[' };
        let key = vec![0x1b, mode, if rows > 0 { b'A' } else { b'B' }];
        (rows != 0 && self.terminal.active_screen_kind() == ScreenKind::Alternate).then_some(key)
    }

    /// The number of rows above the screen.
    pub fn history(&self) -> usize {
        self.terminal.screen().all_rows().count() - self.terminal.size().1
    }

    /// The visible rows, and the modes that affect input.
    pub fn view(&self) -> Value {
        let (cursor, history) = (self.terminal.cursor(), self.history());
        let rows =
            self.terminal.screen().all_rows().enumerate().skip(history.saturating_sub(self.offset));
        let rows = rows.take(self.terminal.size().1).map(|(at, row)| {
            runs(row.cells(), (cursor.visible && at == history + cursor.row).then_some(cursor.col))
        });
        json!({
            "rows": rows.collect::<Value>(),
            "application_keys": self.terminal.cursor_key_app_mode(),
            "bracketed_paste": self.terminal.bracketed_paste_mode(),
        })
    }
}

/// Each run is its text, its foreground and background colors, and its style classes.
fn runs(cells: &[Cell], cursor: Option<usize>) -> Value {
    let shown = cells.iter().enumerate().filter(|(_, cell)| cell.width() > 0);
    let cells: Vec<(bool, &Cell)> = shown.map(|(at, cell)| (Some(at) == cursor, cell)).collect();
    let runs = cells
        .chunk_by(|a, b| a.0 == b.0 && a.1.pen() == b.1.pen() && a.1.width() + b.1.width() == 2);
    runs.map(|run| {
        let ((is_cursor, first), text) =
            (run[0], run.iter().map(|(_, cell)| cell.char()).collect::<String>());
        let pen: &Pen = first.pen();
        let styles = [
            ("bold", pen.is_bold()),
            ("dim", pen.is_faint()),
            ("italic", pen.is_italic()),
            ("underline", pen.is_underline()),
            ("inverse", pen.is_inverse() != is_cursor),
            ("double", first.width() == 2),
        ];
        let classes: Vec<&str> =
            styles.into_iter().filter(|style| style.1).map(|style| style.0).collect();
        json!([text, pen.foreground().map(css), pen.background().map(css), classes.join(" ")])
    })
    .collect()
}

fn css(color: Color) -> String {
    let [red, green, blue] = match color {
        Color::RGB(rgb) => [rgb.r, rgb.g, rgb.b],
        Color::Indexed(index @ ..16) => return format!("var(--ansi-{index})"),
        // The rest of xterm's palette is a color cube, and then shades of gray.
        Color::Indexed(index @ ..232) => [36, 6, 1]
            .map(|weight| [0, 95, 135, 175, 215, 255][usize::from((index - 16) / weight % 6)]),
        Color::Indexed(index) => [8 + (index - 232) * 10; 3],
    };
    format!("#{red:02x}{green:02x}{blue:02x}")
}
