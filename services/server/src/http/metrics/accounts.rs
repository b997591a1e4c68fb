//! Exports the budgets of queues and teams, and the usage of teams.

use rowen_state::{
    Cluster,
    scheduler::{
        limits::{Allowance, BudgetUse},
        queues::Queue,
        teams::Teams,
    },
};

use super::Metrics;

impl Metrics {
    /// `label` names each holder, and `prefix` begins each metric's name. A budget for all users together has an empty
    /// `user`.
    pub(super) fn budgets<'v>(
        &mut self,
        view: &Cluster,
        (label, prefix): (&'static str, &str),
        holders: impl Iterator<Item = &'v Queue>,
    ) {
        let mut all = Vec::new();
        for holder in holders.filter(|holder| !holder.spec.limits.is_empty()) {
            for user in Allowance::users_of(view, holder.id).into_iter().map(Some).chain([None]) {
                let labels = vec![
                    (label, holder.spec.name.clone()),
                    ("user", user.unwrap_or_default().to_owned()),
                ];
                all.extend(Allowance::of(view, holder, user).budget.map(|budget| (labels, budget)));
            }
        }
        let mut gauge = |name, help, gpu_us: fn(&BudgetUse) -> u128| {
            let rows =
                all.iter().map(|(labels, budget)| (labels.clone(), gpu_us(budget) as f64 / 1e6));
            self.gauge(&format!("{prefix}{name}"), help, rows);
        };
        gauge("budget_gpu_seconds", "GPU time of a budget for one period", |one| one.most_us);
        gauge(
            "budget_left_gpu_seconds",
            "GPU time of a budget that is neither used nor reserved",
            BudgetUse::left_us,
        );
        gauge("budget_used_gpu_seconds", "GPU time used in a budget's current period", |one| {
            one.used_us
        });
        gauge(
            "budget_wasted_gpu_seconds",
            "Used GPU time that was lost to preemptions and faults",
            |one| one.wasted_us,
        );
        gauge("budget_borrowed_gpu_seconds", "GPU time of jobs that ran over budget", |one| {
            one.borrowed_us
        });
    }

    pub(super) fn teams(&mut self, view: &Cluster) {
        let (teams, team) = (Teams::of(view), |name: &String| vec![("team", name.clone())]);
        let used = teams.accounts().map(|one| (team(&one.spec.name), one.used_of("") as f64));
        self.gauge(
            "team_gpus",
            "Number of GPUs allocated to jobs of the team and of the teams below it",
            used,
        );
        let waiting = view
            .queue()
            .chain(view.cpu_queue())
            .filter_map(|job| Some((team(job.spec.team.as_ref()?), 1.0)));
        let none = teams.accounts().map(|one| (team(&one.spec.name), 0.0));
        self.gauge(
            "team_pending_jobs",
            "Number of the team's jobs that wait for resources",
            none.chain(waiting),
        );
        self.budgets(view, ("team", "team_"), teams.accounts());
    }
}
