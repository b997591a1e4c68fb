//! Validates a container runtime file.
//!
//! The file resembles a shell command, but no shell interprets it. Shell syntax would reach the runtime as literal
//! arguments, so this module rejects it.

use anyhow::{Context, bail, ensure};

/// The placeholders that have one value.
const SINGLE: [&str; 7] = ["image", "command", "dir", "enter", "config", "gpus", "terminal"];
/// The placeholders that repeat their line, grouped by the list that they iterate over.
const REPEATING: [&[&str]; 7] = [
    &["variable", "name", "value"],
    &["folder"],
    &["gpu"],
    &["source", "target", "mode"],
    &["device"],
    &["home"],
    &["uid", "gid"],
];

/// Validates the text of the file `name`, and returns its lines without comments and blank lines.
pub(super) fn lines(name: &str, text: &str) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            check_line(line).with_context(|| format!("{name}:{number}"))?;
            lines.push(line.to_owned());
        }
    }
    for placeholder in ["{image}", "{command}"] {
        let template = lines.iter().filter(|line| !line.starts_with('!'));
        ensure!(
            template.flat_map(|line| line.split_whitespace()).any(|word| word == placeholder),
            "{name} must contain {placeholder} as a separate word; see docs/reference/nodes.md"
        );
    }
    Ok(lines)
}

/// Splits `?OPTION WORDS` or `?!OPTION WORDS` into the option, whether it must be given, and the words.
pub(super) fn condition(line: &str) -> (Option<(&str, bool)>, &str) {
    let Some(line) = line.strip_prefix('?') else { return (None, line) };
    let (option, words) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    (Some(option.strip_prefix('!').map_or((option, true), |option| (option, false))), words)
}

/// Whether a line can depend on this word. `rootfs` means that the image is an unpacked directory.
fn is_condition(word: &str) -> bool {
    let known = "pyxis writable readonly remap-root no-remap-root mount-home no-mount-home entrypoint entrypoint-log \
                 unshare-net unshare-ipc unshare-uts rootfs";
    known.split(' ').any(|one| one == word)
}

fn check_line(line: &str) -> anyhow::Result<()> {
    ensure!(
        !line.split_whitespace().any(|word| word.starts_with('#')),
        "trailing comments are not supported; move the comment to its own line"
    );
    if let Some(rule) = line.strip_prefix('!') {
        let codes = rule.trim().split_once(' ').map(|(codes, _)| codes);
        ensure!(
            codes.is_some_and(|codes| codes.split(',').all(|code| code.parse::<i32>().is_ok())),
            "invalid failure rule; use `! CODES TEXT`, for example `! 125,126 Error:`"
        );
        return Ok(());
    }
    let (condition, line) = condition(line);
    if let Some((option, _)) = condition {
        ensure!(is_condition(option), "unknown option {option}; see docs/reference/nodes.md");
    }
    for word in line.split_whitespace() {
        check_shell_syntax(word)
            .and_then(|()| check_placeholders(word))
            .context(word.to_owned())?;
    }
    let uses = |names: &[&str]| placeholders(line).any(|name| names.contains(&name));
    let lists = REPEATING.into_iter().filter(|names| uses(names)).count();
    ensure!(
        lists + usize::from(uses(&["command"])) <= 1,
        "this line is repeated for each variable, directory or GPU; put each kind of placeholder, \
         and {{command}}, on its own line"
    );
    Ok(())
}

fn check_shell_syntax(word: &str) -> anyhow::Result<()> {
    let value = word.split_once('=').map_or(word, |(_, value)| value);
    // The runtime itself parses the quotes in an option such as podman's `--entrypoint=["/init"]`.
    let is_json = value.starts_with('[') && value.ends_with(']');
    let operator = word.trim_start_matches(['1', '2']);
    if word.ends_with('\\') {
        bail!(
            "backslash escapes are not supported; remove the backslash (lines are joined without it)"
        );
    }
    if word.contains(['"', '\'']) && !is_json && !word.contains(":csv}") {
        bail!("quoting is not supported; remove the quotes (an argument cannot contain spaces)");
    }
    if word.contains(['$', '`']) || value == "~" || value.starts_with("~/") {
        bail!("shell expansion is not supported; use the literal value or a placeholder");
    }
    if operator.starts_with(['|', '&', '<', '>']) || word.ends_with(';') {
        bail!("shell operators are not supported; move them to a wrapper script");
    }
    Ok(())
}

fn check_placeholders(word: &str) -> anyhow::Result<()> {
    let known = [&SINGLE[..], &REPEATING.concat()].concat();
    for name in &known {
        let mut formats =
            word.split('{').skip(1).filter_map(|rest| rest.strip_prefix(name)?.strip_prefix(':'));
        ensure!(
            formats.all(|format| format.starts_with("csv}") || format.starts_with("fstab}")),
            "unknown format; use {{{name}}}, {{{name}:csv}} or {{{name}:fstab}}"
        );
    }
    for name in placeholders(word) {
        ensure!(
            known.contains(&name),
            "unknown placeholder {{{name}}}; use one of: {}",
            known.join(", ")
        );
        ensure!(name != "command" || word == "{command}", "{{command}} must be a separate word");
    }
    Ok(())
}

/// The names in braces, except in a runtime's own templates such as `{{.ID}}`.
pub(super) fn placeholders(text: &str) -> impl Iterator<Item = &str> {
    let names = text.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let names =
        names.map(|name| name.strip_suffix(":csv").or(name.strip_suffix(":fstab")).unwrap_or(name));
    names.filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic()))
}
