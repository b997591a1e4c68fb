//! The form that sets or removes another name of a hosted model.

use rowen_api::v1::{self, guarded_request::Kind};

use crate::{
    form::{Field, Form, review},
    visit::{Reply, Result, Visit},
};

pub(super) async fn set(visit: &Visit) -> Result<Reply> {
    let fields = vec![
        Field::line("Alias", "alias", "The name that clients send"),
        Field::line("Model", "model", "None removes the alias"),
    ];
    let form = Form::new("Alias of a model", &["models"], fields);
    let apply = async {
        let (alias, model) =
            (visit.field("alias").to_owned(), rowen_views::some_text(visit.field("model")));
        let effect = match &model {
            Some(model) => {
                format!("send the requests for {alias} to {model}, at that model's price")
            }
            None => format!("remove the alias {alias}"),
        };
        let request = v1::SetAliasRequest { request: visit.call.request.clone(), alias, model };
        review(visit, Kind::SetAlias(request.clone()), vec![effect]).await?;
        visit.call.models().set_alias(request).await?;
        form.done(&[])
    };
    form.run(visit, Box::pin(apply)).await
}
