//! Draws changes to jobs, and the commands that make jobs request mail.

use std::sync::Arc;

use rowen_state::{
    model::{Condition, Dependency, JobChange, JobId, NewDependencies, NewLimit, Settings},
    scheduler::{jobs::Job, nodes::StopReason},
};

use super::*;

impl Generator {
    pub(super) fn draw_change(&mut self, cluster: &Cluster) -> Option<Drawn> {
        let jobs: Vec<&Job> = cluster.jobs().values().collect();
        let live: Vec<&Job> = jobs.iter().copied().filter(|job| !job.state.ended()).collect();
        if let Some(job) = live.iter().find(|job| job.stopping == Some(StopReason::TimeLimit)) {
            return Some(("requeue at the time limit", Command::RequeueJob(job.id), Expect::Any));
        }
        if !cluster.sends_mail() {
            let id = cluster.replicas().values().next()?.id;
            let settings = [(Cluster::MAIL_SETTING.to_owned(), 1)].into();
            return Some((
                "enable mail",
                Command::SetReplicaSettings { id, settings },
                Expect::Any,
            ));
        }
        let (job, mut new, mut expect) = (self.rng.pick(&live)?, Settings::default(), Expect::Any);
        let kind = match self.rng.below(14) {
            0..=2 => return Some(self.draw_slurm_job()),
            3 => return Some(("mail sent", Command::MailSent(self.rng.below(8)), Expect::Any)),
            4..=8 => {
                let mut parents = Vec::new();
                for _ in 0..self.rng.below(3) {
                    let (condition, ..) = self.rng.pick(&Condition::WORDS)?;
                    parents.push(Dependency::on(
                        condition,
                        self.rng.pick(&jobs)?,
                        &job.spec.tenant,
                    ));
                }
                let is_cycle = job.attempt == 0 && reaches(cluster, &parents, job.turn());
                let singleton = self.rng.chance(10);
                *new.after = Some(Arc::new(NewDependencies { parents, any: false, singleton }));
                if is_cycle {
                    expect = Expect::Refused(Code::Invalid);
                }
                if is_cycle { "a dependency cycle" } else { "change dependencies" }
            }
            9..=10 => {
                *new.begin_ms = self.rng.pick(&[0, self.now_ms + 2_000, self.now_ms + 60_000]);
                "change the start time"
            }
            11 => {
                let names = cluster.nodes().values().map(|node| node.name.clone());
                *new.exclude = Some(Arc::new(names.filter(|_| self.rng.chance(30)).collect()));
                "exclude nodes"
            }
            12 => {
                *new.nice = self.rng.pick(&[0, 150, u32::MAX]);
                *new.comment = self.rng.pick(&[None, Some(String::new()), Some("x".into())])?;
                "change attributes"
            }
            _ => {
                new.time_limit = Some(NewLimit::Less(self.rng.below(30_000)));
                "reduce the time limit"
            }
        };
        let (index, change) = (job.task_of.map(|task| task.index), JobChange::Set(new));
        Some((kind, Command::ChangeJob { job: job.turn(), index, change }, expect))
    }

    fn draw_slurm_job(&mut self) -> Drawn {
        let mut spec = specs::job(&mut self.rng, self.host_claims);
        let tasks = if self.rng.chance(50) { ",ARRAY_TASKS" } else { "" };
        spec.run.slurm.insert("mail-type".into(), format!("ALL,TIME_LIMIT,TIME_LIMIT_50{tasks}"));
        spec.control.array = "1-3".parse().ok().filter(|_| self.rng.chance(30));
        ("submit with mail", Command::SubmitJob(spec), Expect::Any)
    }
}

/// Whether one of `parents` is `target`, or waits for it. An accepted cycle would overflow the stack.
fn reaches(cluster: &Cluster, parents: &[Dependency], target: JobId) -> bool {
    parents.iter().filter(|one| one.ended.is_none()).any(|one| {
        let waiting = cluster.jobs().get(one.parent.job);
        let waiting = waiting.filter(|job| job.attempt == 0 && !job.state.ended());
        one.parent.job == target
            || waiting.is_some_and(|job| reaches(cluster, &job.spec.control.after, target))
    })
}
