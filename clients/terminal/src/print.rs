//! The print functions used by all commands. They escape control characters, and return an error on a closed pipe
//! (`| head`), where `println!` would panic.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    os::fd::AsFd as _,
};

use crate::{Printable, ToPrintable};

/// Prints `text` on standard output and ends its last line.
pub fn line(text: &(impl ToPrintable + ?Sized)) -> anyhow::Result<()> {
    write(&format!("{}\n", text.to_printable().trim_end_matches('\n')))
}

/// Replaces the contents of the terminal with `text`.
pub fn redraw(text: &Printable) -> anyhow::Result<()> {
    // Overwriting line by line and clearing only what is left over does not flicker.
    let body = text.trim_end().replace('\n', "\x1b[K\n");
    write(&format!("\x1b[H{body}\x1b[K\n\x1b[J"))
}

/// Prints a remark for the person at the terminal on standard error. It is never part of a result.
pub fn note(text: &(impl ToPrintable + ?Sized)) {
    // Where even standard error is closed, there is no place left to complain.
    let _ = writeln!(io::stderr().lock(), "{}", text.to_printable());
}

/// Where [`export`] writes the exact bytes.
#[derive(Clone, Copy, Debug)]
pub enum Exact {
    /// Only if standard output is a regular file.
    InFiles,
    /// Also in a pipe, whose reader may pass the text on to a terminal.
    InFilesAndPipes,
}

/// Prints a document that escaping would damage, such as a script. A terminal always gets the escaped text.
pub fn export(text: &str, exact: Exact) -> anyhow::Result<()> {
    let is_exact = match exact {
        Exact::InFiles => {
            File::from(io::stdout().as_fd().try_clone_to_owned()?).metadata()?.is_file()
        }
        Exact::InFilesAndPipes => !io::stdout().is_terminal(),
    };
    if is_exact { write(text) } else { write(&Printable::document(text)) }
}

fn write(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}
