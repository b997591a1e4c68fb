//! Converts the options of the Pyxis plugin to the words that a node's container runtime file refers to.

use super::options::Options;
use crate::Problem;

/// The options without a value. A word is the option's name without `container-`.
const FLAGS: [&str; 8] = [
    "container-entrypoint",
    "container-entrypoint-log",
    "container-mount-home",
    "container-readonly",
    "container-remap-root",
    "container-writable",
    "no-container-mount-home",
    "no-container-remap-root",
];

impl Options {
    /// The value of `Launch.container_options`. No word contains a space.
    pub fn container_options(&self) -> Result<Vec<String>, Problem> {
        let flags = FLAGS.iter().filter(|flag| self.has(flag));
        let mut words = vec!["pyxis".to_owned()];
        words.extend(flags.map(|flag| flag.replace("container-", "")));
        words.extend(self.read("container-name", name)?.into_iter().flatten());
        words.extend(self.read("container-unshare", namespaces)?.into_iter().flatten());
        let variables = self.text("container-env").unwrap_or_default().split([',', ' ']);
        words.extend(variables.filter(|name| !name.is_empty()).map(|name| format!("env={name}")));
        let image =
            self.text("container-image").unwrap_or_default().trim_start_matches("docker://");
        let user = image.split_once('#').and_then(|(registry, _)| registry.rsplit_once('@'));
        words.extend(
            user.filter(|(user, _)| !user.contains(['/', ' ']))
                .map(|(user, _)| format!("user={user}")),
        );
        Ok(words)
    }
}

/// Parses `NAME[:FLAG]`.
fn name(text: &str) -> Result<Vec<String>, String> {
    let (name, flag) = text.split_once(':').unwrap_or((text, ""));
    if name.is_empty()
        || name.len() > 200
        || name.contains(|one: char| one == '/' || one.is_whitespace())
    {
        return Err("must have 1 to 200 characters, without spaces or slashes".to_owned());
    }
    let mode = match flag {
        "" | "auto" | "no_exec" => None,
        "create" | "exec" => Some(format!("name-{flag}")),
        _ => return Err(format!("unknown flag {flag}; use auto, create, exec or no_exec")),
    };
    Ok([format!("name={name}")].into_iter().chain(mode).collect())
}

fn namespaces(text: &str) -> Result<Vec<String>, String> {
    let word = |name: &str| match name {
        "net" | "ipc" | "uts" => Ok(format!("unshare-{name}")),
        _ => Err(format!("unknown namespace {name}; use net, ipc or uts")),
    };
    text.split(',').filter(|name| !["", "none"].contains(name)).map(word).collect()
}

#[cfg(test)]
mod tests {
    use crate::sbatch::{Program, command_line};

    #[test]
    fn options_become_words() {
        let words = |line: &str| {
            let arguments = line.split(' ').map(str::to_owned).collect();
            let options = command_line(Program::Srun, arguments).unwrap().remove(0).options;
            options.container_options().map(|words| words.join(" ")).ok()
        };
        let cases = [
            ("--container-image=ann@r.example#a/b:1", Some("pyxis user=ann")),
            ("--container-writable --container-readonly", Some("pyxis readonly")),
            ("--no-container-entrypoint --container-entrypoint", Some("pyxis entrypoint")),
            ("--container-env=A,B --container-env=C", Some("pyxis env=A env=B env=C")),
            (
                "--container-name=a:exec --container-unshare=ipc",
                Some("pyxis name=a name-exec unshare-ipc"),
            ),
            ("--container-name=../a", None),
            ("--container-name=a:reuse", None),
            ("--container-unshare=pid", None),
        ];
        for (line, expect) in cases {
            assert_eq!(words(line).as_deref(), expect, "{line}");
        }
    }
}
