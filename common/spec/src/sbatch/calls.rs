//! Detects calls in a script to Slurm programs that are not available on Rowen's nodes.

/// Words before a command that are not the command.
const BEFORE: [&str; 16] = [
    "if", "then", "else", "elif", "do", "while", "until", "!", "{", "time", "exec", "eval", "env",
    "nohup", "sudo", "command",
];

/// What each program is for, and what to write in its place.
const PROGRAMS: [(&str, &str); 5] = [
    (
        "srun",
        "not available on Rowen's nodes, where the script already runs on each worker; run the command without srun",
    ),
    (
        "scontrol",
        "not available on Rowen's nodes; MASTER_ADDR, MASTER_PORT and SLURM_JOB_NODELIST are set for each worker",
    ),
    ("sbatch", "not available on Rowen's nodes; use `rowen submit`"),
    ("scancel", "not available on Rowen's nodes; use `rowen cancel`"),
    ("squeue", "not available on Rowen's nodes; use `rowen queue`"),
];

/// The first call of each such program: its line, its name, and what to do.
pub(super) fn calls(script: &str) -> Vec<(u64, &'static str, &'static str)> {
    let mut found: Vec<(u64, &str, &str)> = Vec::new();
    for (line, text) in (1..).zip(script.lines()) {
        if text.trim_start().starts_with('#') {
            continue;
        }
        // Each piece begins a command, also inside `$(…)` and behind `&&`.
        for piece in text.split([';', '|', '&', '(', '`']) {
            let is_before = |word: &&str| BEFORE.contains(word) || is_assignment(word);
            let name = piece.split_whitespace().find(|word| !is_before(word)).unwrap_or_default();
            let program = PROGRAMS.iter().find(|(program, _)| *program == name);
            if let Some((program, fix)) = program
                && !found.iter().any(|(_, name, _)| name == program)
            {
                found.push((line, program, fix));
            }
        }
    }
    found
}

/// `A=b` before a command.
fn is_assignment(word: &str) -> bool {
    let name = word.split_once('=').map(|(name, _)| name).unwrap_or_default();
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_call_of_each_is_found() {
        let script = "#!/bin/bash\n# srun\necho srun\nHEAD=$(scontrol show hostnames | head -1)\nif A=1 srun true; then\nsrun false\n";
        let found: Vec<_> = calls(script).into_iter().map(|(line, name, _)| (line, name)).collect();
        assert_eq!(found, [(4, "scontrol"), (5, "srun")]);
        assert_eq!(calls("my_srun x\ncd srun\n"), []);
    }
}
