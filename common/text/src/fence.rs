//! Detects Markdown code fences, which are often copied along with a file from a web page or a chat.

/// Whether a line is a code fence: three or more backticks, optionally followed by the name of a language.
pub fn is_fence(line: &str) -> bool {
    line.trim().strip_prefix("```").is_some_and(|rest| !rest.trim_start_matches('`').contains('`'))
}

/// Empties every line that is a code fence, so that the other lines keep their numbers.
pub fn without_fences(text: String) -> String {
    if !text.contains("```") {
        return text;
    }
    text.split_inclusive('\n').map(|line| if is_fence(line) { "\n" } else { line }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_become_empty_lines() {
        let text = "```yaml\na: ```b```\n```c```\n```".to_owned();
        assert_eq!(without_fences(text), "\na: ```b```\n```c```\n\n");
    }
}
