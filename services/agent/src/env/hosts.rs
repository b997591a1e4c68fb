//! Fits host lists into environment variables, whatever the host names and the size of the gang.
//!
//! A list keeps its usual form if that fits, because more programs can parse it. Otherwise the numbers inside its names
//! are compressed too. A list that is still too long goes into a file. This module does not choose the hosts.

use std::{
    fs::{self, Permissions},
    io,
    ops::Range,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
};

use rowen_topology::hostlist;

use super::values::{Env, set};

/// Linux allows 128 KiB for a variable, including its name and any prefix that a container runtime adds.
pub(super) const MAX_VALUE_BYTES: usize = (128 << 10) - 64;
/// The variables that list the hosts of a job.
pub(crate) const JOB_LISTS: [&str; 2] = ["SLURM_JOB_NODELIST", "SLURM_NODELIST"];
/// The variable that lists the hosts of a step.
pub(super) const STEP_LIST: &str = "SLURM_STEP_NODELIST";
/// The most digits that every parser can read as a number.
const MAX_DIGITS: usize = 9;

/// The host list variables that all processes of a task share, and the files that these variables name.
#[derive(Debug, Default)]
pub struct HostLists {
    variables: Env,
    files: Vec<(PathBuf, String)>,
}

/// One list of hosts.
pub(crate) struct List<'a> {
    /// The hosts in rank order.
    pub(crate) hosts: &'a [String],
    /// The value to use if it fits.
    pub(crate) usual: String,
    /// The file to use if no value fits.
    pub(crate) file: PathBuf,
}

impl HostLists {
    /// Sets the variables in `names` to a list.
    pub(crate) fn add(&mut self, names: &[impl AsRef<str>], list: List<'_>) {
        self.add_within(MAX_VALUE_BYTES, names, list);
    }

    /// Like [`HostLists::add`], with another limit. Returns the size of the value.
    pub(super) fn add_within(
        &mut self,
        max_bytes: usize,
        names: &[impl AsRef<str>],
        List { hosts, usual, file }: List<'_>,
    ) -> usize {
        let mut value = if usual.len() <= max_bytes { usual } else { compress_inside(hosts) };
        let needs_file = value.len() > max_bytes;
        if needs_file {
            // JAX, Lightning and many scripts read only the first host. JAX also requires that the variable is set.
            value = format!("{},{}", hosts[0], file.display());
        }
        for name in names.iter().map(AsRef::as_ref) {
            set(&mut self.variables, name, &value);
            if needs_file {
                set(&mut self.variables, &format!("{name}_FILE"), file.display());
            }
        }
        if needs_file {
            self.files.push((file, hosts.join("\n") + "\n"));
        }
        value.len()
    }

    /// Adds the variables to an environment.
    pub(crate) fn export(&self, env: &mut Env) {
        for (name, value) in &self.variables {
            env.remove(&format!("{name}_FILE"));
            set(env, name, value);
        }
    }

    /// Writes the files. Their directory determines who can read them.
    pub(crate) fn write(&self) -> io::Result<()> {
        for (path, text) in &self.files {
            fs::write(path, text)?;
            fs::set_permissions(path, Permissions::from_mode(0o644))?;
        }
        Ok(())
    }

    /// Deletes the files.
    pub(crate) fn delete(&self) {
        self.files.iter().for_each(|(path, _)| drop(fs::remove_file(path)));
    }
}

/// Replaces the lists that a caller on another worker has in files, because this worker may not have those files.
pub(super) fn use_own_files(env: &mut Env, own: &Env) {
    let lists = env.keys().filter_map(|name| name.strip_suffix("_FILE"));
    let lists = lists.filter(|name| name.starts_with("SLURM_") && name.contains("NODELIST"));
    let names: Vec<_> = lists.flat_map(|name| [name.to_owned(), format!("{name}_FILE")]).collect();
    for name in names {
        env.remove(&name);
        env.extend(own.get(&name).map(|value| (name, value.clone())));
    }
}

/// A host list with brackets around whichever number varies, such as `n1.dc7,n[2-4].dc7`.
///
/// The first host is written in full, because some parsers ignore the text after a bracket when they look for rank 0.
/// A name has at most one bracket, and all numbers in a bracket have the same length.
fn compress_inside(hosts: &[String]) -> String {
    let Some((first, mut rest)) = hosts.split_first() else { return String::new() };
    let mut list = first.clone();
    while let Some(head) = rest.first() {
        let number = varying_number(rest).unwrap_or(0..0);
        let (prefix, suffix) = (&head[..number.start], &head[number.end..]);
        let digits = |host: &String| {
            let digits = host.strip_prefix(prefix)?.strip_suffix(suffix)?;
            let fits = digits.len() == number.len() && digits.bytes().all(|b| b.is_ascii_digit());
            (fits && !digits.is_empty()).then(|| digits.to_owned())
        };
        let numbers: Vec<String> = rest.iter().map_while(digits).collect();
        list.extend([",", prefix, &hostlist::compress(&numbers), suffix]);
        rest = &rest[numbers.len().max(1)..];
    }
    list
}

/// The position of the number in which the first host differs from the next other host, or else of its last number.
fn varying_number(hosts: &[String]) -> Option<Range<usize>> {
    let head = hosts[0].as_bytes();
    let mut end = 0;
    let runs = head.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).map(|run| {
        end += run.len();
        end - run.len()..end
    });
    let numbers: Vec<Range<usize>> =
        runs.filter(|run| head[run.start].is_ascii_digit() && run.len() <= MAX_DIGITS).collect();
    let last = numbers.last()?;
    let other = hosts.iter().map(String::as_bytes).find(|host| *host != head).unwrap_or(head);
    let differs = |run: &&Range<usize>| other.get(..run.end) != Some(&head[..run.end]);
    Some(numbers.iter().find(differs).unwrap_or(last).clone())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_number_that_varies_is_compressed() {
        let check = |hosts: &str, expect: &str| {
            let hosts: Vec<String> = hosts.split(' ').map(str::to_owned).collect();
            assert_eq!(compress_inside(&hosts), expect);
        };
        check("a", "a");
        check("n1.x n2.x n3.x n4.x", "n1.x,n[2-4].x");
        check("n01.dc7 n02.dc7 n02.dc7 n04.dc7", "n01.dc7,n[02,02,04].dc7");
        check("r1n1-ib r1n2-ib r1n3-ib r2n1-ib r2n2-ib", "r1n1-ib,r1n[2-3]-ib,r2n[1-2]-ib");
        check("x n9.x n10.x n11.x", "x,n9.x,n[10-11].x");
        check("x a a n3.x n1.x", "x,a,a,n[3,1].x");
    }

    proptest! {
        #[test]
        fn a_compressed_list_expands_to_the_same_hosts(
            hosts in prop::collection::vec("[aé]{0,1}[019]{0,2}[-.][019]{0,2}(x|1234567890)?", 1..40),
        ) {
            prop_assert_eq!(hostlist::expand(&compress_inside(&hosts)).unwrap(), hosts);
        }
    }
}
