//! `cargo xtask reword DIR` copies the repository to `DIR`, and writes every message there in capital letters.
//!
//! Patterns keep their text, so a program that searches a message no longer finds its phrase, and a test of its behavior
//! fails. Constants keep their text too, because most are tables of names. The repository itself is never changed.

use std::{collections::BTreeSet, fs, path::Path, process::ExitCode};

use anyhow::{Context, anyhow, bail};

use crate::{
    literals::{self, Text, Use},
    repo,
};

pub(crate) fn run(args: &[String]) -> anyhow::Result<ExitCode> {
    let [dir] = args else { bail!("usage: cargo xtask reword DIR") };
    let (root, mut count) = (repo::root(), 0);
    let files = repo::files(&root)?;
    let programs: BTreeSet<&str> =
        literals::programs(&files).iter().map(|file| file.path.as_str()).collect();
    for file in &files {
        let path = Path::new(dir).join(&file.path);
        fs::create_dir_all(path.parent().expect("a file is in a directory"))?;
        let bytes = match programs.contains(file.path.as_str()) && has_messages(&file.path) {
            true => reword(&file.text, &mut count).with_context(|| file.path.clone())?.into_bytes(),
            false => fs::read(root.join(&file.path))?,
        };
        // Cargo compiles only the files whose modification time has changed.
        if fs::read(&path).ok().as_ref() != Some(&bytes) {
            fs::write(&path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
            fs::set_permissions(&path, fs::metadata(root.join(&file.path))?.permissions())?;
        }
    }
    println!("reworded {count} messages in {dir}");
    Ok(ExitCode::SUCCESS)
}

/// In `state`, any text outside `messages` may be stored by apply, and is then part of the state hash.
fn has_messages(path: &str) -> bool {
    let is_stored = path.starts_with("state/") && !path.starts_with("state/src/messages");
    !literals::is_frozen(path) && !is_stored
}

fn reword(source: &str, count: &mut usize) -> anyhow::Result<String> {
    let tokens = source.parse().map_err(|error| anyhow!("{error}"))?;
    let tokens = literals::map(tokens, &mut |text, used| match (text, used) {
        (Text::Literal(text), Use::Other) if is_message(text) => {
            *count += 1;
            Some(capitalize(text))
        }
        _ => None,
    });
    Ok(tokens.to_string())
}

/// Whether a text has two words in a row. A text of several lines is a script or a file.
fn is_message(text: &str) -> bool {
    let is_word = |word: &&str| {
        let word = word.trim_end_matches([':', ';', ',', '.']);
        !word.is_empty() && word.chars().all(|letter| letter.is_ascii_lowercase())
    };
    let words: Vec<&str> = text.split(' ').collect();
    !text.trim_end().contains('\n') && words.windows(2).any(|pair| pair.iter().all(is_word))
}

/// The names in a format string's placeholders keep their case.
fn capitalize(text: &str) -> String {
    let mut is_in_placeholder = false;
    let letter = |letter: char| {
        is_in_placeholder = letter == '{' || (is_in_placeholder && letter != '}');
        if is_in_placeholder { letter } else { letter.to_ascii_uppercase() }
    };
    text.chars().map(letter).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn messages_change_but_patterns_codes_constants_and_comments_do_not() {
        let source = r#"
            const GUARDED: &[&str] = &["lease end"];
            /// Does not run.
            #[error("it has failed")]
            fn f<const N: usize>() { say!("too_large", "can never start: needs {needs:?}"); text.contains("can never start") }"#;
        let mut count = 0;
        let new = super::reword(source, &mut count).unwrap();
        let texts: Vec<&str> = new.split('"').skip(1).step_by(2).collect();
        let message = "CAN NEVER START: NEEDS {needs:?}";
        assert_eq!(
            texts,
            [
                "lease end",
                " Does not run.",
                "IT HAS FAILED",
                "too_large",
                message,
                "can never start"
            ]
        );
        assert_eq!(count, 2);
    }
}
