//! Tests how importers sort and split names.

use rowen_topology::import::internals::{common_stem, ending, natural};

#[test]
fn names_are_sorted_in_natural_order() {
    let mut names = ["n10", "n2", "n02", "n", "a9", "n2-c10", "n2-c9", "é1", "n1é"];
    names.sort_by(|a, b| natural(a, b));
    assert_eq!(names, ["a9", "n", "n1é", "n02", "n2", "n2-c9", "n2-c10", "n10", "é1"]);
}

#[test]
fn common_prefixes() {
    let stem = |names: &[&'static str]| common_stem(names.iter().copied());
    assert_eq!(stem(&["a05-dgx-01-c01", "a05-dgx-01-c18"]), "a05-dgx-01");
    assert_eq!(stem(&["a05-dgx-01-c01"]), "a05-dgx-01");
    assert_eq!(stem(&["node1", "node2"]), "");
    assert_eq!(stem(&["é-1", "è-1"]), "");
    assert_eq!(stem(&[]), "");
}

#[test]
fn trailing_numbers() {
    assert_eq!(ending("mlx5_10"), Some(("mlx5_", 10)));
    assert_eq!(ending("HCA-1"), Some(("HCA-", 1)));
    assert_eq!(ending("7"), Some(("", 7)));
    assert_eq!(ending("é7"), Some(("é", 7)));
    assert_eq!(ending("eth"), None);
    assert_eq!(ending("x99999999999"), None);
}
