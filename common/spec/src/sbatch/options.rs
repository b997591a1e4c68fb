//! Parses the options of `sbatch`, `srun` and `salloc` as getopt does, from `#SBATCH` lines, command lines and
//! environment variables. If an option is repeated, the last value wins.

use std::{collections::BTreeMap, iter::Peekable};

use rowen_text::lookalike;

use super::table::{ALIASES, Known, Program, Takes, Use};
use super::words::Word;
use crate::explain::nearest;
use crate::{MAX_PROBLEMS, Problem};

/// The most components of a heterogeneous job, as in Slurm.
const MAX_COMPONENTS: usize = 128;
pub(super) const NOT_SHARED: &str = "must be the same in all components of a heterogeneous job";

/// Within each group, an option replaces the others that a source with lower precedence has set.
const ALTERNATIVES: [&[&str]; 8] = [
    &["mem", "mem-per-cpu", "mem-per-gpu"],
    &["cpus-per-task", "cpus-per-gpu"],
    &["requeue", "no-requeue"],
    &["nodelist", "nodefile"],
    &["container-writable", "container-readonly"],
    &["container-remap-root", "no-container-remap-root"],
    &["container-mount-home", "no-container-mount-home"],
    &["container-entrypoint", "no-container-entrypoint"],
];

/// The options with an optional value that a variable turns on and off like a flag.
const FLAGS_WITH_MODES: [&str; 5] =
    ["exclusive", "external-launcher", "no-kill", "overlap", "requeue"];

/// Whether an option has no effect without `--container-image` or `--container-name`.
fn needs_container(name: &str) -> bool {
    let has_effect = ["container-workdir", "no-container-entrypoint", "container-entrypoint-log"];
    name.contains("container-") && !has_effect.contains(&name)
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Given {
    known: &'static Known,
    /// Empty if the option has no value.
    value: String,
    /// 0 if the option is not from a script.
    line: u64,
    /// The input variable that has set the option.
    variable: Option<String>,
}

/// The options of a job or step, or of one component of a heterogeneous job or step.
#[derive(Clone, Debug, Default)]
pub struct Options(BTreeMap<&'static str, Given>);

/// One component of a command line.
#[derive(Clone, Debug, Default)]
pub struct Component {
    /// The options.
    pub options: Options,
    /// The words after the options.
    pub command: Vec<String>,
}

fn problem(option: &str, line: u64, text: impl Into<String>) -> Problem {
    let field = if option.is_empty() { String::new() } else { format!("--{option}") };
    Problem { line: Some(line).filter(|line| *line > 0), ..Problem::new(field, text) }
}

/// Parses a command line, in which `:` separates the components.
pub fn command_line(program: Program, arguments: Vec<String>) -> Result<Vec<Component>, Problem> {
    let mut words = arguments.into_iter().map(|text| Word { text, line: 0 }).peekable();
    let mut components = Vec::new();
    loop {
        let mut options = Options::default();
        while let Some(word) = words.next_if(|word| word.text.starts_with('-') && word.text != "-")
        {
            if word.text == "--" {
                break;
            }
            options.take(program, &word, &mut words)?;
        }
        // Only `srun` has a command in each component.
        let divides = program == Program::Srun || words.peek().is_some_and(|word| word.text == ":");
        let command = std::iter::from_fn(|| words.next_if(|word| !divides || word.text != ":"));
        components.push(Component { options, command: command.map(|word| word.text).collect() });
        if words.next().is_none() {
            return Ok(components);
        }
    }
}

/// Parses the words of a script's directives, in which `hetjob` separates the components.
pub(super) fn directives(words: Vec<Word>) -> Result<Vec<Options>, Vec<Problem>> {
    let (mut components, mut options, mut problems) = (Vec::new(), Options::default(), Vec::new());
    let mut words = words.into_iter().peekable();
    while problems.len() <= MAX_PROBLEMS
        && let Some(word) = words.next()
    {
        if !["hetjob", "packjob"].contains(&word.text.to_ascii_lowercase().as_str()) {
            problems.extend(options.take(Program::Sbatch, &word, &mut words).err());
        } else if components.len() + 1 < MAX_COMPONENTS {
            components.push(std::mem::take(&mut options));
        } else {
            let text = format!("a job can have at most {MAX_COMPONENTS} components");
            problems.push(problem("", word.line, text));
        }
    }
    components.push(options);
    if problems.is_empty() { Ok(components) } else { Err(problems) }
}

impl Options {
    /// The options that a program's input variables set, such as `SBATCH_PARTITION`. `lookup` returns a variable's value.
    pub fn from_variables(program: Program, lookup: impl Fn(&str) -> Option<String>) -> Options {
        let mut options = Options::default();
        for (name, option) in program.variables() {
            let Some(value) = lookup(&name) else { continue };
            let Some(known) = program.options().find(|known| known.name == option) else {
                continue;
            };
            let is_on = ["", "yes"].contains(&value.to_ascii_lowercase().as_str())
                || value.parse().is_ok_and(|number: i64| number != 0);
            let is_flag = known.takes == Takes::Nothing || FLAGS_WITH_MODES.contains(&option);
            let value = match value.as_str() {
                "" if option == super::table::OWN_OPTION => continue,
                _ if is_flag && is_on => String::new(),
                "exclusive" if option == "exclusive" => String::new(),
                "0" | "no" | "off" | "false" if is_flag => continue,
                _ if known.takes == Takes::Nothing => continue,
                // Only `sbatch` has a weaker source, which an empty value overrides.
                "" if known.takes == Takes::Value && program != Program::Sbatch => continue,
                _ => value,
            };
            options.0.insert(known.name, Given { known, value, line: 0, variable: Some(name) });
        }
        options
    }

    /// Sets an option, if the program has it.
    pub fn set(&mut self, program: Program, option: &str, value: &str) {
        if let Some(known) = program.options().find(|known| known.name == option) {
            let given = Given { known, value: value.to_owned(), line: 0, variable: None };
            self.0.insert(known.name, given);
        }
    }

    /// Adds options that take precedence.
    pub fn overlay(mut self, stronger: Options) -> Options {
        for group in ALTERNATIVES.iter().filter(|group| group.iter().any(|one| stronger.has(one))) {
            self.0.retain(|name, _| !group.contains(name));
        }
        stronger.0.into_values().for_each(|given| self.insert(given));
        self
    }

    /// Replaces an option's earlier value, except that the values of `--mail-type` add up, as in Slurm.
    fn insert(&mut self, mut given: Given) {
        let name = given.known.name;
        let of_pyxis = ALTERNATIVES.iter().filter(|group| group[0].starts_with("container-"));
        let opposites =
            of_pyxis.filter(|group| group.contains(&name)).flat_map(|group| group.iter());
        opposites.for_each(|other| drop(self.0.remove(other)));
        let adds = ["mail-type", "container-mounts", "container-env"].contains(&name);
        if let Some(earlier) = self.0.remove(name).filter(|_| adds) {
            given.value = earlier.value + "," + &given.value;
        }
        if ["exclude", "nodelist"].contains(&name) && !given.value.contains('/') {
            given.value = super::values::host_list(&given.value);
        }
        self.0.insert(name, given);
    }

    /// The options that have one value in all components. Spaces separate their `names`.
    pub fn shared<'o>(
        components: impl Iterator<Item = &'o Options>,
        names: &str,
    ) -> Result<Options, Problem> {
        let (mut all, names) = (Options::default(), Vec::from_iter(names.split(' ')));
        for own in components {
            for (name, given) in own.only(&names).0 {
                if all.0.entry(name).or_insert_with(|| given.clone()).value != given.value {
                    return Err(own.problem(name, NOT_SHARED));
                }
            }
        }
        Ok(all)
    }

    /// A copy that has only the named options.
    pub fn only(&self, names: &[&str]) -> Options {
        Options(self.0.clone().into_iter().filter(|(name, _)| names.contains(name)).collect())
    }

    /// Whether an option was given.
    pub fn has(&self, option: &str) -> bool {
        self.0.contains_key(option)
    }

    /// The value of an option. An empty value counts as none.
    pub fn text(&self, option: &str) -> Option<&str> {
        self.0.get(option).map(|given| given.value.as_str()).filter(|value| !value.is_empty())
    }

    /// Parses the value of an option, if the option was given.
    pub fn read<T>(
        &self,
        option: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Problem> {
        let parsed = self.0.get(option).map(|given| parse(&given.value));
        parsed.transpose().map_err(|text| self.problem(option, text))
    }

    /// A problem that names an option and its line or variable.
    pub fn problem(&self, option: &str, text: impl Into<String>) -> Problem {
        let mut text: String = text.into();
        if let Some(name) = self.0.get(option).and_then(|given| given.variable.as_ref()) {
            text += &format!(" (set by {name})");
        }
        problem(option, self.line(option), text)
    }

    pub(super) fn is_from_variable(&self, option: &str) -> bool {
        self.0.get(option).is_some_and(|given| given.variable.is_some())
    }

    pub(super) fn line(&self, option: &str) -> u64 {
        self.0.get(option).map_or(0, |given| given.line)
    }

    /// The errors for the options that are not supported.
    pub fn refusals(&self) -> impl Iterator<Item = Problem> {
        self.0.iter().filter_map(|(name, given)| match given.known.then {
            Use::Refused(text) => Some(self.problem(name, text)),
            _ => None,
        })
    }

    /// The warnings for the options whose absence a job might notice.
    pub fn warnings(&self) -> impl Iterator<Item = Problem> {
        self.0.iter().filter_map(|(name, given)| match given.known.then {
            Use::Warned(text) if !given.value.eq_ignore_ascii_case("none") => {
                Some(self.problem(name, format!("ignored: {text}")))
            }
            _ if needs_container(name)
                && !self.has("container-image")
                && !self.has("container-name") =>
            {
                Some(self.problem(name, "ignored: requires --container-image"))
            }
            _ => None,
        })
    }

    /// One warning that lists the options without an effect, including the given ones among `others`.
    pub fn ignored(&self, others: &[&str]) -> Option<Problem> {
        let is_ignored = |given: &&Given| match given.known.then {
            Use::Ignored => !given.value.eq_ignore_ascii_case("none"),
            _ => others.contains(&given.known.name),
        };
        let spelling = |given: &Given| {
            given.variable.clone().unwrap_or_else(|| format!("--{}", given.known.name))
        };
        let names: Vec<String> = self.0.values().filter(is_ignored).map(spelling).collect();
        (!names.is_empty())
            .then(|| Problem::new("", format!("these options are ignored: {}", names.join(", "))))
    }

    /// Parses one option, whose value can be the next word.
    fn take(
        &mut self,
        program: Program,
        Word { text, line }: &Word,
        rest: &mut Peekable<impl Iterator<Item = Word>>,
    ) -> Result<(), Problem> {
        let mut next = |known: &Known| {
            let value = rest.next_if(|word| !word.text.starts_with("--")).map(|word| word.text);
            let name = known.name;
            match value.as_deref() {
                None => Err(problem(name, *line, format!("requires a value; use --{name}=VALUE"))),
                Some("=") => {
                    let value = rest.next().map(|word| word.text).unwrap_or_default();
                    Err(problem(name, *line, format!("has spaces around =; use --{name}={value}")))
                }
                Some(value) => Ok(value.to_owned()),
            }
        };
        let mut insert = |known: &'static Known, value: String| {
            self.insert(Given { known, value, line: *line, variable: None });
        };
        if let Some(long) = text.strip_prefix("--") {
            let (name, value) = long.split_once('=').map_or((long, None), |(a, b)| (a, Some(b)));
            let known = find(program, name).ok_or_else(|| unknown(program, name, *line))?;
            let value = match (known.takes, value) {
                (Takes::Nothing, Some(_)) => {
                    return Err(problem(known.name, *line, "takes no value; remove the value"));
                }
                (Takes::Value, None) => next(known)?,
                (_, value) => value.unwrap_or_default().to_owned(),
            };
            insert(known, value);
            return Ok(());
        }
        let letters = text.strip_prefix('-').filter(|letters| !letters.is_empty());
        let mut letters = letters.ok_or_else(|| no_option(program, text, *line))?.chars();
        while let Some(letter) = letters.next() {
            let known = program.options().find(|known| known.short == Some(letter));
            let known = known.ok_or_else(|| no_option(program, text, *line))?;
            let value = match known.takes {
                Takes::Nothing => String::new(),
                Takes::Value if letters.as_str().is_empty() => next(known)?,
                _ => letters.by_ref().collect(),
            };
            insert(known, value);
        }
        Ok(())
    }
}

/// A name can be abbreviated if no other option starts with it.
fn find(program: Program, name: &str) -> Option<&'static Known> {
    let named = |name: &str| program.options().find(|known| known.name == name);
    let spellings = || {
        let aliases = ALIASES.iter().filter_map(|(alias, name)| Some((*alias, named(name)?)));
        program.options().map(|known| (known.name, known)).chain(aliases)
    };
    if let Some((_, known)) = spellings().find(|(spelling, _)| *spelling == name) {
        return Some(known);
    }
    // Rowen's own option must not make one of Slurm's abbreviations ambiguous.
    let mut alike = spellings().filter(|(spelling, _)| {
        spelling.starts_with(name) && *spelling != super::table::OWN_OPTION
    });
    let (_, first) = alike.next()?;
    alike.all(|(_, known)| known == first).then_some(first)
}

fn unknown(program: Program, name: &str, line: u64) -> Problem {
    let fix = nearest(name, program.options().map(|known| known.name))
        .map_or_else(|| "remove it".to_owned(), |nearest| format!("did you mean --{nearest}?"));
    problem(name, line, format!("unknown {} option; {fix}", program.name()))
}

fn no_option(program: Program, word: &str, line: u64) -> Problem {
    let fix = lookalike(word).unwrap_or_else(|| "use --name=value".to_owned());
    problem("", line, format!("{word:?} is not an {} option; {fix}", program.name()))
}

#[cfg(test)]
mod tests {
    use super::super::words::words;
    use super::*;

    fn read(lines: &str) -> Result<Vec<Options>, Vec<Problem>> {
        let script: String = lines.split(';').map(|line| format!("#SBATCH {line}\n")).collect();
        directives(words(&script).unwrap())
    }

    #[test]
    fn options_are_read_as_getopt_reads_them() {
        let check = |lines: &str, name: &str, value: &str| {
            assert_eq!(read(lines).unwrap()[0].0[name].value, value, "{lines}");
        };
        check("--nodes=2", "nodes", "2");
        check("--nodes 2", "nodes", "2");
        check("-N2", "nodes", "2");
        check("-N 2;--nodes=3", "nodes", "3");
        check("--exclusive", "exclusive", "");
        check("--exclusive=user", "exclusive", "user");
        check("-sOp gpu", "partition", "gpu");
        check("--part=gpu", "partition", "gpu");
        check("--tasks=8", "ntasks-per-node", "8");
        check("--job-name=\"a b\" --mail-type=ALL", "job-name", "a b");
        check("-N 2;hetjob;-N 3", "nodes", "2");
    }

    #[test]
    fn an_error_names_its_line() {
        let check = |lines: &str, expect: &str| {
            let said: Vec<_> = read(lines).unwrap_err().iter().map(ToString::to_string).collect();
            assert!(said.len() == 1 && said[0].contains(expect), "{lines}: {said:?}");
        };
        check("--nodse=2", "did you mean --nodes?");
        check("--time", "line 1: --time: requires a value");
        check("--time;--mem=1G", "line 1: --time: requires a value");
        check("--time = 10", "line 1: --time: has spaces around =; use --time=10");
        check("--contiguous=yes", "takes no value");
        check("\u{2013}-nodes=2", "is not an sbatch option; it has a long dash; type -");
        check("--n=2", "--n: unknown sbatch option");
    }

    #[test]
    fn only_srun_has_a_command_in_each_component() {
        let commands = |program, line: &str| {
            let components = command_line(program, line.split(' ').map(str::to_owned).collect());
            components.unwrap().into_iter().map(|one| one.command.join(" ")).collect::<Vec<_>>()
        };
        assert_eq!(commands(Program::Srun, "-K1 -n 2 a -x : -lN1 b"), ["a -x", "b"]);
        assert_eq!(commands(Program::Sbatch, "-n 2 : -N1 job.sh a : b"), ["", "job.sh a : b"]);
    }

    fn from_variables(program: Program, text: &str) -> Options {
        let pairs = || text.split(' ').filter_map(|pair| pair.split_once('='));
        Options::from_variables(program, |name| Some(pairs().find(|pair| pair.0 == name)?.1.into()))
    }

    #[test]
    fn variables_set_options_as_in_slurm() {
        let check = |variables: &str, expect: &str| {
            let options = from_variables(Program::Srun, variables).0;
            let found: Vec<_> =
                options.iter().map(|(name, one)| format!("{name}={}", one.value)).collect();
            assert_eq!(found.join(" "), expect, "{variables}");
        };
        check("SLURM_LABELIO= SLURM_UNBUFFEREDIO=2 SLURM_EXACT=off", "label= unbuffered=");
        check("SLURM_OVERLAP=0 SLURM_EXCLUSIVE=1 SLURM_GRES=", "exclusive=");
        check("SLURM_NTASKS=2 SLURM_NPROCS=3 SLURM_KILL_BAD_EXIT=0", "kill-on-bad-exit=0 ntasks=2");
        check("SRUN_EXPORT_ENV=ALL SLURM_EXPORT_ENV=NONE", "export=ALL");
        let ignored =
            from_variables(Program::Salloc, "SLURM_HINT=a SALLOC_PROFILE=none").ignored(&[]);
        assert_eq!(ignored.unwrap().text, "these options are ignored: SLURM_HINT");
    }

    #[test]
    fn a_stronger_source_replaces_the_alternatives_of_an_option() {
        let variables = "SBATCH_MEM_PER_NODE=1G SBATCH_REQUEUE= SBATCH_WAIT=0";
        let script = read("--mem-per-cpu=2G --no-requeue -p a").unwrap().remove(0);
        let both = script.overlay(from_variables(Program::Sbatch, variables));
        assert_eq!(both.0.into_keys().collect::<Vec<_>>(), ["mem", "partition", "requeue"]);
    }
}
