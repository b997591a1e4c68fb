//! Tests the OpenAPI description.

use expect_test::expect_file;
use rowen_rest::description;

#[test]
fn the_checked_in_description_is_current() {
    let description = description();
    expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../../api/openapi.json")]
        .assert_eq(&format!("{description:#}\n"));
}

#[test]
fn no_parameter_has_an_empty_default_which_the_server_would_reject() {
    let description = description();
    let paths = description["paths"].as_object().unwrap().values();
    let operations = paths.flat_map(|path| path.as_object().unwrap().values());
    let parameters = operations.filter_map(|one| one["parameters"].as_array()).flatten();
    let defaults: Vec<_> = parameters.filter_map(|one| one["schema"].get("default")).collect();
    assert!(!defaults.is_empty() && defaults.iter().all(|value| *value != ""), "{defaults:?}");
}
