//! Selects the interpreter for a script in a file: the program in the script's shebang line, or `sh` by default.

/// Interpreters that take a script as an argument, by what their names begin with, and the flag for that.
const FLAGS: [(&str, &str); 14] = [
    ("sh", "-c"),
    ("bash", "-c"),
    ("dash", "-c"),
    ("zsh", "-c"),
    ("ksh", "-c"),
    ("fish", "-c"),
    ("python", "-c"),
    ("pypy", "-c"),
    ("perl", "-e"),
    ("ruby", "-e"),
    ("node", "-e"),
    ("julia", "-e"),
    ("Rscript", "-e"),
    ("lua", "-e"),
];

/// The program that runs a script, with its arguments.
pub(super) fn words(script: &str) -> Result<Vec<String>, String> {
    let first = script.lines().next().and_then(|line| line.strip_prefix("#!"));
    let Some(first) = first else {
        return Ok(vec!["sh".to_owned(), "-c".to_owned(), script.to_owned()]);
    };
    let mut words: Vec<&str> = first.split_whitespace().collect();
    if words.first().is_some_and(|word| word.ends_with("/env")) {
        words.remove(0);
        words.retain(|word| *word != "-S");
    }
    let program = words.first().and_then(|word| word.rsplit('/').next()).unwrap_or_default();
    let flag = FLAGS.iter().find(|(name, _)| program.starts_with(name)).map(|(_, flag)| *flag);
    let flag = flag.ok_or_else(|| {
        format!("cannot pass an inline script to the interpreter {program:?}; save the script as a file, and run that file in the command")
    })?;
    words.extend([flag, script]);
    Ok(words.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_names_the_interpreter() {
        let begin = |script: &str| words(script).map(|words| words[..words.len() - 1].join(" "));
        for (script, wanted) in [
            ("echo a\necho b", "sh -c"),
            ("#!/bin/bash\nsource x", "/bin/bash -c"),
            ("#!/bin/bash -l -e\nsource x", "/bin/bash -l -e -c"),
            ("#!/usr/bin/env python3\nprint(1)", "python3 -c"),
            ("#!/usr/bin/env -S bash -e\nx", "bash -e -c"),
            ("#! /usr/bin/perl -w\nx", "/usr/bin/perl -w -e"),
        ] {
            assert_eq!(begin(script).as_deref(), Ok(wanted), "{script}");
        }
        assert!(begin("#!/usr/bin/awk -f\nx").unwrap_err().contains("\"awk\""));
    }
}
