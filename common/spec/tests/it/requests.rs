//! A form, whose fields are flags, and a JSON body describe the same request.

use proptest::{prelude::*, test_runner::RngSeed};
use rowen_api::v1;
use rowen_spec::{Problem, requests::*};
use serde_json::{from_value, json};

fn form<T: clap::Args>(fields: &[(&str, &str)]) -> Result<T, Problem> {
    from_form(&|name| fields.iter().filter(|field| field.0 == name).map(|field| field.1).collect())
}

#[test]
fn none_and_null_remove_a_setting_and_omitted_settings_stay() {
    let full: QueueRequest =
        form(&[("limit", "8"), ("idle-stop", "2h"), ("parent", "all"), ("nodes", "ssd, site=fra")])
            .unwrap();
    let old = full.apply("lab", v1::QueueSpec::default());
    assert_eq!((&*old.parent, &*old.labels[1].key), ("all", "site"));
    let typed: QueueRequest = form(&[("limit", "none"), ("nodes", "none")]).unwrap();
    let sent: QueueRequest = from_value(json!({"limit_gpus": null, "nodes": null})).unwrap();
    let new = typed.apply("lab", old.clone());
    assert_eq!(new, sent.apply("lab", old));
    assert_eq!(
        (new.quota.unwrap().limit_gpus, new.labels.len(), new.policy.unwrap().idle_stop_ms),
        (None, 0, 7_200_000)
    );
}

#[test]
fn a_form_has_dollars_and_json_has_millionths() {
    let typed: PriceRequest = form(&[
        ("gpu_model", "--help"),
        ("kind", "spot"),
        ("per-gpu-hour", "$1.40"),
        ("discount", "30d=5%\n1y=9%"),
    ])
    .unwrap();
    let sent = json!({"gpu_model": "--help", "kind": "spot", "gpu_hour_micros": 1_400_000, "discounts": ["30d=5%", "1y=9%"]});
    assert_eq!(typed.message(None), from_value::<PriceRequest>(sent).unwrap().message(None));
}

#[test]
fn an_error_names_its_field() {
    let error = |fields: &[_]| form::<QuoteRequest>(fields).unwrap_err().to_string();
    assert_eq!(error(&[("gpus", "8")]), "for: is required");
    assert_eq!(error(&[("for", "1h")]), "shape: is required");
    assert_eq!(error(&[("for", "1h"), ("gpus", "many")]), "gpus: must be a whole number");
    assert_eq!(
        error(&[("for", "1h"), ("gpus", "8"), ("shape", "1xnode")]),
        "shape: cannot be combined with gpus"
    );
    assert_eq!(form::<NewKeyRequest>(&[("name", "12")]).unwrap_err().field, "name");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn text_never_becomes_a_flag(text in "(--|-|=| |,|role|operator|\\PC){1,6}") {
        let token: TokenRequest = form(&[("name", &text), ("role", "viewer"), ("user", &text)]).unwrap();
        let message = token.message("", None);
        prop_assert_eq!((&message.name, &*message.role, &message.user), (&text, "viewer", &text));
    }
}
