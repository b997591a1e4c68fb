//! Converts teams.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    scheduler::{
        queues::Queue,
        teams::{Member, Teams},
    },
};

use super::{limits, on_wire, queue};

/// The teams that a request selects. `own` is the caller as a member.
pub(crate) fn teams_to_proto(
    view: &Cluster,
    request: &v1::ListTeamsRequest,
    own: &str,
    is_operator: bool,
) -> Vec<v1::Team> {
    let teams = Teams::of(view);
    let of_user = teams.of_user(if request.user.is_empty() { own } else { &request.user });
    let mut selected = match request.mine || !request.user.is_empty() {
        true => of_user.clone(),
        false => {
            let mut all = Vec::from_iter(teams.accounts());
            all.sort_by_key(|team| &team.spec.name);
            all
        }
    };
    selected.retain(|team| request.name.is_empty() || team.spec.name == request.name);
    let counts = queue::count_jobs(view, |spec| spec.team.as_deref());
    let convert = |team: &Queue| {
        let (name, roster) = (&team.spec.name, teams.roster(team));
        let position = of_user.iter().position(|one| one.id == team.id);
        let own_queue = view
            .queue_named(name)
            .filter(|queue| queue.spec.members.contains(&Member::Team(name).text()));
        v1::Team {
            account: Some(queue::queue_to_proto(view, team, &counts)),
            members: roster.members.keys().cloned().collect(),
            leads: roster.leads.iter().cloned().collect(),
            queue: on_wire(roster.queue.clone()),
            guarantee_gpus: own_queue.map_or(0, |queue| queue.spec.quota.guarantee_gpus),
            usage: limits::usage(view, team, None),
            token_limits: Some(super::limits_to_proto(roster.token_limits)),
            is_member: position.is_some(),
            is_default: position == Some(0),
            may_change_members: is_operator || teams.is_lead(own, name),
        }
    };
    selected.into_iter().map(convert).collect()
}
