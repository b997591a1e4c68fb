//! Scans Slurm's filename patterns, such as `logs/%j.out`. The agent supplies the values of the letters.

/// The letters that the agent replaces.
const LETTERS: &str = "AJNabjnrstux";
/// The maximum width to which a number is padded.
const WIDTH_MAX: usize = 10;

/// The replacement for a letter.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A number, which a pattern such as `%5j` pads with zeros.
    Number(u64),
    /// A string, which is never padded.
    Text(&'a str),
}

/// Replaces each `%` and its letter with a value. As in Slurm, a backslash anywhere disables all replacements.
pub fn expand<'a>(pattern: &str, mut value: impl FnMut(char) -> Option<Value<'a>>) -> String {
    if pattern.contains('\\') {
        return pattern.replace('\\', "");
    }
    let mut file = String::new();
    let mut rest = pattern;
    while let Some((text, after)) = rest.split_once('%') {
        file.push_str(text);
        let from_letter = after.trim_start_matches(|c: char| c.is_ascii_digit());
        let width = &after[..after.len() - from_letter.len()];
        let width = width.parse::<usize>().map_or(0, |width| width.min(WIDTH_MAX));
        let mut letters = from_letter.chars();
        let value = match letters.next() {
            Some('%') if after.starts_with('%') => Some(Value::Text("%")),
            letter => letter.and_then(&mut value),
        };
        rest = if value.is_some() { letters.as_str() } else { after };
        match value {
            Some(Value::Number(number)) => file.push_str(&format!("{number:0width$}")),
            Some(Value::Text(text)) => file.push_str(text),
            None => file.push('%'),
        }
    }
    file + rest
}

/// Returns the letters after a `%` that have no value, and therefore remain in the file name.
pub fn unfilled_letters(pattern: &str) -> Vec<char> {
    let is_unfilled = |letter: &char| letter.is_ascii_alphabetic() && !LETTERS.contains(*letter);
    letters_of(pattern).into_iter().filter(is_unfilled).collect()
}

/// Whether the pattern gives each job, and each array task, its own file name.
pub fn is_of_one_job(pattern: &str, is_array: bool) -> bool {
    let letters = letters_of(pattern);
    let has = |letter: char| letters.contains(&letter);
    has('j') || has('J') || (has('A') && (has('a') || !is_array))
}

/// Whether the pattern gives each task of one array its own file name.
pub fn has_array_index(pattern: &str) -> bool {
    letters_of(pattern).contains(&'a')
}

fn letters_of(pattern: &str) -> Vec<char> {
    let mut letters = Vec::new();
    expand(pattern, |letter| {
        letters.push(letter);
        Some(Value::Text(""))
    });
    letters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_judged_before_a_job_is_submitted() {
        assert_eq!(unfilled_letters("%x-%S-%5q-%%z-100%.out"), ['S', 'q']);
        assert!(unfilled_letters(r"\%S").is_empty());
        assert!(is_of_one_job("%8j.out", true) && is_of_one_job("%A_%a", true));
        assert!(is_of_one_job("%A", false) && !is_of_one_job("%A", true));
        assert!(!is_of_one_job("%x-%%j.out", false));
        assert!(has_array_index("d/%3a/x") && !has_array_index("%%a-%A"));
    }
}
