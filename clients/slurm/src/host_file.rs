//! Reads host lists as Slurm's commands do, including those that refer to a file.

use std::fs;

use anyhow::Context as _;
use rowen_spec::sbatch::values::host_list;
use rowen_topology::hostlist;

use crate::variable;

/// The names in a list.
pub(crate) fn expand(list: &str) -> anyhow::Result<Vec<String>> {
    let (list, mut in_brackets) = (resolve(list)?, false);
    let mut names = hostlist::expand(&list)?;
    let mut rest = &mut names[..];
    for item in list.split(|c| {
        in_brackets = c == '[' || (in_brackets && c != ']');
        !in_brackets && c == ','
    }) {
        // In Slurm, the last bracket of a name varies fastest, and then the others from the first one on.
        let sizes = item.split_inclusive(']').filter(|part| part.contains('['));
        let sizes: Vec<usize> = sizes.flat_map(hostlist::expand).map(|all| all.len()).collect();
        let (last, others) = sizes.split_last().unwrap_or((&1, &[]));
        let own;
        (own, rest) = rest.split_at_mut(sizes.iter().product());
        let usual = own.to_vec();
        for (at, name) in own.iter_mut().enumerate() {
            let (row, _) = others
                .iter()
                .fold((0, at / last), |(row, left), size| (row * size + left % size, left / size));
            name.clone_from(&usual[row * last + at % last]);
        }
    }
    Ok(names)
}

/// The hosts of the caller's job by rank, as its variables spell them.
pub(crate) fn of_own_job() -> Vec<String> {
    let mut lists = Vec::from_iter(
        (0..).map_while(|group| variable(&format!("SLURM_JOB_NODELIST_HET_GROUP_{group}"))),
    );
    lists.extend(variable("SLURM_JOB_NODELIST").filter(|_| lists.is_empty()));
    lists.iter().flat_map(|list| expand(list)).flatten().collect()
}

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
    Ok(host_list(&lines.collect::<Vec<_>>().join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_in_the_order_of_slurm() {
        let names = expand(",a b[1-2][3-4][5,6],").unwrap().join(" ");
        assert_eq!(names, "a b135 b136 b235 b236 b145 b146 b245 b246");
    }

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
