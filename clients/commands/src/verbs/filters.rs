//! Warns about a filter that has selected nothing because its name does not exist.
//!
//! This is not an error, because a queue or a team that was removed can still have jobs and usage.

use rowen_client::Client;
use rowen_terminal::note;

/// For an empty result. An empty name is no filter, and a list that the caller cannot read is skipped.
pub(super) async fn warn_of_unknown(client: &mut Client, queue: &str, team: &str) {
    // The default queue and the default team are not listed until another has been created.
    let is_named = |name| !["", "default"].contains(&name);
    if is_named(queue)
        && let Ok(listed) = client.list_queues(Default::default()).await
    {
        let known = listed.queues.into_iter().filter_map(|queue| Some(queue.spec?.name));
        unknown("queue", queue, &Vec::from_iter(known)).iter().for_each(note);
    }
    // The same filter selects tenants and accounting labels, which no list has, so a cluster without teams is skipped.
    if is_named(team)
        && let Ok(listed) = client.list_teams(Default::default()).await
        && !listed.teams.is_empty()
    {
        let known = listed.teams.into_iter().filter_map(|team| Some(team.account?.spec?.name));
        if let Some(warning) = unknown("team", team, &Vec::from_iter(known))
            && !buyers(client).await.is_some_and(|all| all.iter().any(|buyer| buyer == team))
        {
            note(&warning);
        }
    }
}

/// For a filter that takes only a buyer. No buyer is ever removed, so this can precede the list.
pub(super) async fn warn_of_unknown_buyer(client: &mut Client, name: &str) {
    if !name.is_empty()
        && let Some(known) = buyers(client).await
    {
        unknown("buyer", name, &known).iter().for_each(note);
    }
}

async fn buyers(client: &mut Client) -> Option<Vec<String>> {
    let listed = client.list_buyers(Default::default()).await.ok()?;
    Some(listed.buyers.into_iter().map(|buyer| buyer.tenant).collect())
}

fn unknown(kind: &str, name: &str, known: &[String]) -> Option<String> {
    let advice = match known.iter().find(|own| own.eq_ignore_ascii_case(name)) {
        Some(own) if own == name => return None,
        Some(own) => format!("did you mean {own}?"),
        None => format!("run `rowen {kind} list` to list {kind}s"),
    };
    Some(format!("warning: there is no {kind} {name}; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_name_causes_a_warning() {
        let check = |name| unknown("queue", name, &["lab".to_owned()]);
        assert_eq!(check("lab"), None);
        assert!(check("Lab").unwrap().ends_with("did you mean lab?"));
        assert!(check("labb").unwrap().contains("there is no queue labb"));
    }
}
