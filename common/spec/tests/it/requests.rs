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

#[test]
fn a_value_that_cannot_have_its_intended_effect_is_rejected() {
    for (flag, value, fix) in [
        ("deny-accounts", "a,ALL", "allowed accounts"),
        ("lend", "none", "use 0"),
        ("user-max-running", "1,000", "separator"),
        ("user-max-running", "-1", "negative"),
        ("guarantee", "+4", "sign"),
        ("default-mem-per-gpu", "64", "write 64GiB"),
        ("default-mem-per-cpu", "4", "write 4GiB"),
        ("default-mem-per-node", "8589934592", "write 8192MiB"),
    ] {
        let error = form::<QueueRequest>(&[(flag, value)]).unwrap_err();
        assert!(error.field == flag && error.text.contains(fix), "{error}");
    }
    assert!(from_value::<QueueRequest>(json!({"deny_accounts": ["all"]})).is_err());
    assert!(form::<KeySettingsRequest>(&[("model", "all")]).unwrap().settings().is_err());
}

#[test]
fn other_values_keep_their_meaning_and_misleading_ones_cause_a_warning() {
    let request = |flag, value| form::<QueueRequest>(&[(flag, value)]).unwrap();
    let old = request("max-time", "1h").apply("lab", v1::QueueSpec::default());
    let spec = |flag, value| request(flag, value).apply("lab", old.clone());
    for (flag, value, same, warnings) in [
        ("max-time", "UNLIMITED", "none", 0),
        ("limit", "infinite", "none", 0),
        ("default-mem-per-gpu", "65536", "64GiB", 0),
        ("default-mem-per-gpu", "0", "none", 0),
        ("default-mem-per-cpu", "100", "100MiB", 0),
        ("max-time", "0s", "none", 1),
        ("idle-stop", "0s", "none", 1),
        ("allow-accounts", "NONE", "none", 1),
    ] {
        assert_eq!(spec(flag, value), spec(flag, same));
        assert_eq!(request(flag, value).warnings().len(), warnings, "{flag} {value}");
    }
    for (flag, value) in
        [("nodes", "all"), ("nodes", "NONE"), ("tenant", "all"), ("allow-accounts", "a,all")]
    {
        assert_eq!(request(flag, value).warnings().len(), 1, "{flag} {value}");
    }
    assert_eq!(spec("parent", "unlimited").parent, "unlimited");
}

#[test]
fn the_unit_of_a_percentage_or_of_seconds_is_optional() {
    let percents = ["20", "20%", "0.2", "100%"].map(rowen_spec::percent_in(1..=99));
    assert_eq!(percents.map(Result::ok), [Some(20), Some(20), None, None]);
    let seconds = ["300", "5m", "1500ms", "301"].map(rowen_spec::seconds_up_to(300));
    assert_eq!(seconds.map(Result::ok), [Some(300), Some(300), None, None]);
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
