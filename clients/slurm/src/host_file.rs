//! Reads host lists that refer to a file. This module does not expand ranges.

use std::fs;

use anyhow::Context as _;

/// Returns `list` with commas as separators. A list that is a path, or that has the form `FIRST_HOST,PATH` of a variable
/// in a large job, is replaced with the contents of the file. As in Slurm's host files, `#` starts a comment.
pub(crate) fn resolve(list: &str) -> anyhow::Result<String> {
    let after_first = list.split_once(',').map(|(_, rest)| rest);
    let text = match [Some(list), after_first].into_iter().flatten().find(|it| it.starts_with('/'))
    {
        Some(path) => fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?,
        None => list.to_owned(),
    };
    let lines = text.lines().map(|line| line.split_once('#').map_or(line, |(hosts, _)| hosts));
    Ok(lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_replaces_the_whole_list() {
        let file = std::env::temp_dir().join(format!("rowen-hosts,{}", std::process::id()));
        fs::write(&file, "# rack 1\na\r\nb[1-2] # spare\n").unwrap();
        let path = file.display().to_string();
        let found = [&path, &format!("a,{path}"), "a b[1-2]"].map(|list| resolve(list).unwrap());
        fs::remove_file(&file).unwrap();
        assert_eq!(found, ["a,b[1-2]"; 3]);
        assert_eq!(resolve(&path).unwrap_err().to_string(), format!("cannot read {path}"));
    }
}
