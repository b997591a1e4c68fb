//! Opens the files that `srun --output` and `--error` name, on the machine where `srun` runs.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use rowen_api::v1::SessionOpened;
use rowen_attach::Files;
use rowen_spec::{Problem, sbatch::values};
use rowen_text::pattern::{Value, expand};

use super::layout::Group;
use crate::{unix_user, variable};

/// The value of `%a` in a job that is not part of an array.
const NO_ARRAY: u64 = 0xffff_fffe;

/// The file name patterns of a step.
pub(super) struct Patterns {
    job: String,
    /// The patterns for standard output and standard error, after the lowest rank that they apply to.
    groups: Vec<(u32, [Option<String>; 2])>,
    dir: PathBuf,
    appends: bool,
}

impl Patterns {
    pub(super) fn new(job: &str, groups: &[Group]) -> Result<Patterns, Problem> {
        let patterns = |Group { options, ranks, .. }: &Group| {
            let output = options.text("output");
            let pattern = |text: Option<&str>| match text? {
                "all" => None,
                "none" => Some("/dev/null".to_owned()),
                pattern => Some(pattern.to_owned()),
            };
            (ranks.start, [output, options.text("error").or(output)].map(pattern))
        };
        let options = &groups[0].options;
        Ok(Patterns {
            job: job.to_owned(),
            groups: groups.iter().map(patterns).collect(),
            dir: options.text("chdir").unwrap_or_default().into(),
            appends: options.read("open-mode", values::appends)? == Some(true),
        })
    }

    pub(super) fn open(&self, opened: &SessionOpened) -> io::Result<Files> {
        let (mut files, mut by_path) = (Files::new(), BTreeMap::new());
        let number = |name| variable(name).and_then(|value| value.parse().ok());
        let (job, step) =
            (self.job.parse().unwrap_or(0), opened.step.as_ref().map_or(0, |step| step.number));
        let (index, step_id) =
            (number("SLURM_ARRAY_TASK_ID").unwrap_or(NO_ARRAY), format!("{job}.{step}"));
        let (name, user) = (variable("SLURM_JOB_NAME").unwrap_or_default(), unix_user());
        let tasks = (0..)
            .zip(&opened.workers)
            .flat_map(|worker| std::iter::repeat_n(worker, worker.1.tasks as usize));
        for (task, (node, worker)) in (0_u32..).zip(tasks) {
            let Some((_, patterns)) = self.groups.iter().rfind(|(first, _)| *first <= worker.rank)
            else {
                continue;
            };
            let value = |letter| {
                Some(match letter {
                    'j' => Value::Number(job),
                    'J' | 'S' => Value::Text(&step_id),
                    's' => Value::Number(step.into()),
                    'A' => Value::Number(number("SLURM_ARRAY_JOB_ID").unwrap_or(job)),
                    'a' => Value::Number(index),
                    'b' => Value::Number(index % 10),
                    'n' => Value::Number(node),
                    'N' => Value::Text(worker.node.split('.').next()?),
                    'r' => Value::Number(opened.attempt.saturating_sub(1).into()),
                    't' => Value::Number(task.into()),
                    'u' => Value::Text(&user),
                    'x' => Value::Text(&name),
                    _ => return None,
                })
            };
            for (is_error, pattern) in [false, true].into_iter().zip(patterns) {
                let Some(pattern) = pattern else { continue };
                let file = match by_path.entry(self.dir.join(expand(pattern, value))) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        let file = self.create(entry.key())?;
                        entry.insert(Arc::new(file))
                    }
                };
                files.insert((task, is_error), file.clone());
            }
        }
        Ok(files)
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        let create = || {
            let file = File::options().append(true).create(true).open(path)?;
            if !self.appends && file.metadata()?.is_file() {
                file.set_len(0)?;
            }
            Ok(file)
        };
        create()
            .map_err(|error: io::Error| io::Error::other(format!("{}: {error}", path.display())))
    }
}
