//! The models that are open to teams instead of being sold. A model is one or the other, so that it has one price.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{
        FieldError,
        reasons::{Problem, TeamProblem},
    },
    scheduler::{
        fillers::{Filler, Serve},
        jobs::FillerSpec,
        teams::DEFAULT_TEAM,
    },
};

/// Questions about the models of teams.
pub struct TeamModels;

impl TeamModels {
    /// The teams that any filler of a model lists. Empty unless the model is open to teams.
    pub fn teams<'c>(view: &'c Cluster, model: &str) -> BTreeSet<&'c str> {
        let own = served(view).filter(|serve| serve.model == model);
        own.flat_map(|serve| serve.teams.iter().map(String::as_str)).collect()
    }

    /// Whether any model is open to teams.
    pub fn exist(view: &Cluster) -> bool {
        served(view).any(|serve| !serve.teams.is_empty())
    }

    /// Whether the keys of a team can call this model, or any model if it is `None`.
    pub fn serve(view: &Cluster, team: &str, model: Option<&str>) -> bool {
        let line = view.teams.names_above(Some(team));
        let own = served(view).filter(|serve| model.is_none_or(|model| serve.model == model));
        own.flat_map(|serve| serve.teams.iter())
            .any(|name| name == Serve::ALL_TEAMS || name == team || line.contains(&&**name))
    }

    /// Whether gateways serve a model to anybody.
    pub fn is_offered(view: &Cluster, model: &str) -> bool {
        view.commerce.market.token_price(model, view.meta.now_ms).is_some()
            || !TeamModels::teams(view, model).is_empty()
    }

    /// The model that answers to a name. An alias applies only while its model is offered.
    pub fn resolve<'a>(view: &'a Cluster, name: &'a str) -> &'a str {
        let model = view.commerce.market.aliases.get(name);
        model.filter(|model| TeamModels::is_offered(view, model)).map_or(name, String::as_str)
    }

    pub(crate) fn check(view: &Cluster, spec: &FillerSpec) -> Result<(), FieldError> {
        let Some(Serve { model, teams, .. }) = &*spec.serving.serve else { return Ok(()) };
        let others = view.fillers.values().filter(|other| other.spec.name != spec.name);
        let mut others = others.filter_map(Filler::serve).filter(|other| other.model == *model);
        let differs = others.any(|other| other.teams.is_empty() != teams.is_empty());
        let has_price = || {
            let mut prices = view.commerce.market.token_price_list(view.meta.now_ms);
            prices.any(|(price, state)| {
                price.model == *model && state != "past" && !price.is_withdrawn
            })
        };
        let is_known = |team: &&String| {
            [Serve::ALL_TEAMS, DEFAULT_TEAM].contains(&team.as_str())
                || view.teams.named(team).is_some()
        };
        let problem = match teams.iter().find(|team| !is_known(team)) {
            Some(team) => TeamProblem::Unknown { team: team.clone() },
            None if teams.is_empty() && differs => {
                TeamProblem::ModelOfTeams { model: model.clone() }
            }
            None if !teams.is_empty() && (differs || has_price()) => {
                TeamProblem::ModelForSale { model: model.clone() }
            }
            None => return Ok(()),
        };
        Err(FieldError::invalid("serve.teams", Problem::Team(problem)))
    }
}

fn served(view: &Cluster) -> impl Iterator<Item = &Serve> {
    view.fillers.values().filter_map(Filler::serve)
}
