//! Derives the processes of a session from the specification of its task. This module performs no I/O.

use std::{collections::BTreeMap, path::Path};

use rowen_api::v1::{Launch, session_spec::Kind};

use crate::{
    binding::Bound,
    env::{self, HostLists},
    spec::{NOTICE_FILE, Spec},
};

/// A copy of `task` that runs the session's program, and the host lists whose files the program needs. For a step,
/// `bound` has the CPUs and GPUs of each task.
pub(crate) fn spec_for(
    task: &Spec,
    kind: &Kind,
    launch: &Launch,
    bound: Vec<Bound>,
) -> Result<(Spec, HostLists), String> {
    let (mut spec, mut lists) = (task.clone(), HostLists::default());
    if matches!(kind, Kind::Main(_)) {
        return Ok((spec, lists));
    }
    spec.active_environment = None;
    let own = &task.processes[0];
    // Paths in the caller's task directory, such as that of the batch script, have a counterpart on every worker.
    let dirs = task_dir(&launch.inherited).zip(task_dir(own));
    let localize = |text: &String| {
        dirs.map_or_else(|| text.clone(), |(theirs, ours)| text.replace(theirs, ours))
    };
    let inherited = launch.inherited.iter().map(|(name, value)| (name.clone(), localize(value)));
    let base = env::inherit(own, inherited.collect());
    spec.binding.step = bound;
    spec.processes = match kind {
        Kind::Step(step) => {
            if let Some((dir, layout)) = task_dir(own).zip(launch.layout.as_ref()) {
                lists = env::step_lists(task, Path::new(dir), step.number, layout);
            }
            env::of_step(&base, (&spec, &lists), step, launch)
                .ok_or("the step's layout is not valid")?
        }
        _ => vec![if launch.inherited.is_empty() { own.clone() } else { base }],
    };
    let mut outer = own.clone();
    if !launch.container.is_empty() {
        let mut template = task.container_template.clone().unwrap_or_default();
        template.options = launch.container_options.iter().cloned().collect();
        outer.clone_from(&template.outer);
        spec.container = Some(template.with_image(&launch.container, &mut spec.processes));
    }
    if let Some(container) = &mut spec.container {
        container.mount(&launch.mounts);
        if !launch.container_dir.is_empty() {
            container.dir.clone_from(&launch.container_dir);
        } else if !launch.slurm && !launch.working_dir.is_empty() && container.has("pyxis") {
            ".".clone_into(&mut container.dir);
        }
        if let (Kind::Step(step), 2..) = (kind, spec.processes.len()) {
            container.share_within_step(step.number);
        }
        // Only the step that has asked for a new container objects to an existing one.
        if launch.container.is_empty() {
            container.options.remove("name-create");
        }
    }
    for env in &mut spec.processes {
        env.extend(
            launch
                .env
                .clone()
                .into_iter()
                .filter(|(name, _)| !env::FENCING.contains(&name.as_str())),
        );
        spec.container.iter_mut().for_each(|container| container.separate(env, &outer));
    }
    spec.command = launch.command.iter().map(localize).collect();
    spec.outputs.clear();
    match localize(&launch.working_dir) {
        dir if dir.is_empty() => {}
        dir if dir.starts_with(['/', '~']) => spec.working_dir = dir,
        dir if task.working_dir.is_empty() => {
            spec.working_dir = format!("{}/{dir}", own["ROWEN_TASK_DIR"])
        }
        dir => spec.working_dir = format!("{}/{dir}", task.working_dir),
    }
    Ok((spec, lists))
}

fn task_dir(env: &BTreeMap<String, String>) -> Option<&str> {
    env.get("ROWEN_NOTICE_FILE")?
        .strip_suffix(NOTICE_FILE)?
        .strip_suffix('/')
        .filter(|dir| !dir.is_empty())
}
