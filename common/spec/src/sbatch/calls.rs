//! Detects whether a script starts its tasks with `srun`.

/// Whether `srun` appears as a word outside comments and messages. It may be stored in a variable, as in `CMD="srun -l"`.
pub(super) fn calls_srun(script: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || "_-.$".contains(c);
    script.lines().map(str::trim_start).filter(|line| !line.starts_with('#')).any(|line| {
        let code = line.split(" #").next().unwrap_or_default();
        code.split([';', '|', '&', '(', '`']).any(|command| {
            let mut words =
                command.split(|c| !is_word(c)).filter(|word| !word.is_empty()).peekable();
            let is_message = words.peek().is_some_and(|first| ["echo", "printf"].contains(first));
            !is_message && words.any(|word| word == "srun")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_counts() {
        let calls =
            ["if A=1 srun true; then", "IP=$(srun hostname)", "RUN=\"srun -l\"", "/usr/bin/srun a"];
        for line in calls.into_iter().chain(["echo $(srun a)", "time srun\\"]) {
            assert!(calls_srun(line), "{line}");
        }
        for line in ["# srun a", "a # srun", "echo \"no srun here\"", "my_srun x", "sh srun.sh"] {
            assert!(!calls_srun(line), "{line}");
        }
    }
}
