//! Splits a script's `#SBATCH` lines into words using the rules of `sbatch`. The words are not interpreted here.

/// One word, and the line that it stands on, from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) text: String,
    pub(super) line: u64,
}

/// The words of all `#SBATCH` lines before the first command. The error names the line.
pub(super) fn words(script: &str) -> Result<Vec<Word>, (u64, String)> {
    let mut words = Vec::new();
    for (line, text) in (1..).zip(script.lines()) {
        let Some(rest) = text.strip_prefix("#SBATCH") else {
            let begin = text.trim_start();
            if begin.is_empty() || begin.starts_with('#') {
                continue;
            }
            break;
        };
        let cut = cut(rest).map_err(|problem| (line, problem))?;
        words.extend(cut.into_iter().map(|text| Word { text, line }));
    }
    Ok(words)
}

/// Lines that look as if they were read, and are not: the first of each kind, and why.
pub(super) fn unread(script: &str) -> Vec<(u64, &'static str)> {
    let mut found: Vec<(u64, &str)> = Vec::new();
    let mut is_over = false;
    for (line, text) in (1..).zip(script.lines()) {
        let begin = text.trim_start();
        let word = begin.strip_prefix('#').map(str::trim_start).unwrap_or_default();
        let word = word.split_whitespace().next().unwrap_or_default();
        // A comment such as `# sbatch job.sh` shows how to submit the script.
        let is_usage = word == "sbatch" && !begin.starts_with("#sbatch");
        let why = if text.starts_with("#SBATCH") && is_over {
            "ignored because it follows a command; move it above the first command"
        } else if !text.starts_with("#SBATCH") && word.eq_ignore_ascii_case("SBATCH") && !is_usage {
            "ignored as a comment; to apply it, start the line with #SBATCH"
        } else if begin.starts_with("#PBS") || begin.starts_with("#BSUB") {
            "ignored because it is for another scheduler; use #SBATCH lines"
        } else {
            is_over |= !begin.is_empty() && !begin.starts_with('#');
            continue;
        };
        if !found.iter().any(|(_, other)| *other == why) {
            found.push((line, why));
        }
    }
    found
}

/// Cuts a line at blanks that are not in quotes or behind a backslash; `#` begins a comment.
fn cut(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', _) => word.get_or_insert_default().extend(chars.next()),
            (_, Some(open)) if c == open => quote = None,
            (_, Some(_)) => word.get_or_insert_default().push(c),
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ('#', None) => break,
            _ if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    if let Some(open) = quote {
        return Err(format!("unterminated quote; add the closing {open}"));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_cut_as_sbatch_cuts_them() {
        let check = |line: &str, expect: &[&str]| assert_eq!(cut(line).unwrap(), expect, "{line}");
        check(" --time=1:00 -N 2", &["--time=1:00", "-N", "2"]);
        check(" -N 2 # nodes", &["-N", "2"]);
        check(" --comment=a#b --mem=1G", &["--comment=a"]);
        check(" --job-name=\"my job\"", &["--job-name=my job"]);
        check(" --job-name='it\\'s' -J my\\ job", &["--job-name=it's", "-J", "my job"]);
        check("", &[]);
        assert!(cut(" --job-name=\"my job").unwrap_err().contains("unterminated quote"));
    }

    #[test]
    fn lines_that_only_look_right_are_found() {
        let script = "#!/bin/bash\n##SBATCH -N 2\n# SBATCH -N 3\n #SBATCH -N 3\n#PBS -q a\nset -e\n#SBATCH -N 5\n";
        let lines: Vec<_> = unread(script).into_iter().map(|(line, _)| line).collect();
        assert_eq!(lines, [3, 5, 7]);
    }

    #[test]
    fn a_comment_that_shows_the_sbatch_command_is_no_directive() {
        let script = "#!/bin/bash\n#   sbatch my.sub\n# sbatch -N 2 my.sub\n#sbatch -N 2\n";
        assert_eq!(Vec::from_iter(unread(script).into_iter().map(|(line, _)| line)), [4]);
    }

    #[test]
    fn they_end_at_the_first_command() {
        let script = "#!/bin/bash\n#SBATCH -N 2\n##SBATCH -N 3\n # note\n\n#SBATCH -n 4\nset -e\n#SBATCH -N 5\n";
        let found: Vec<_> = words(script).unwrap().into_iter().map(|w| (w.line, w.text)).collect();
        let expect = [(2, "-N"), (2, "2"), (6, "-n"), (6, "4")];
        assert_eq!(found, expect.map(|(line, text)| (line, text.to_owned())));
    }
}
