//! Tests host lists in Slurm's syntax.

use proptest::prelude::*;
use rowen_topology::hostlist::{MAX_NAMES, bare_ranges, compress, expand};

fn check(list: &str, names: &str) {
    let expanded = expand(list).unwrap();
    assert_eq!(expanded.join(" "), names);
    assert_eq!(expand(&compress(&expanded)).unwrap(), expanded);
}

#[test]
fn slurm_syntax() {
    check("node1", "node1");
    check("node[1-3,7]", "node1 node2 node3 node7");
    check("node[008-011]", "node008 node009 node010 node011");
    check("node[8-11]", "node8 node9 node10 node11");
    check("a, b[1-2]", "a b1 b2");
    check("r[1-2]n[1-2]", "r1n1 r1n2 r2n1 r2n2");
    check("gpu[1-2]-ib", "gpu1-ib gpu2-ib");
    check("[1-2]", "1 2");
}

#[test]
fn short_forms() {
    let short = |list: &str| compress(&expand(list).unwrap());
    assert_eq!(short("node1101,node1102,node1103,node1200"), "node[1101-1103,1200]");
    assert_eq!(short("n099,n100,n101"), "n[099-101]");
    assert_eq!(short("n99,n100,n0101"), "n[99-100,0101]");
    assert_eq!(short("a,b,a"), "a,b,a");
    assert_eq!(short("n2,n1,n1"), "n[2,1,1]");
    assert_eq!(compress(&[]), "");
}

#[test]
fn invalid_lists_are_rejected() {
    let problem = |list: &str| expand(list).unwrap_err().to_string();
    assert_eq!(problem(""), "empty name in \"\"");
    assert_eq!(problem("a,,b"), "empty name in \"a,,b\"");
    assert_eq!(problem("n[1-2"), "unmatched bracket in \"n[1-2\"");
    assert_eq!(problem("n1-2]"), "unmatched bracket in \"n1-2]\"");
    assert_eq!(problem("n[[1]]"), "unmatched bracket in \"n[[1]]\"");
    assert_eq!(problem("n[]"), "\"\" is not a number or a range");
    assert_eq!(problem("n[a-b]"), "\"a-b\" is not a number or a range");
    assert_eq!(problem("n[1-]"), "\"1-\" is not a number or a range");
    assert_eq!(problem("n[1-010]"), "\"1-010\" is not a number or a range");
    assert_eq!(problem("n[8-1]"), "the range \"8-1\" is descending");
    let many = "the list expands to more than 65536 names";
    assert_eq!(problem("n[1-65537]"), many);
    assert_eq!(problem("n[1-999999999999999999]"), many);
    assert_eq!(problem("n[1-300][1-300]"), many);
    assert_eq!(problem("n[1-65536],m"), many);
    assert_eq!(expand("n[1-65536]").unwrap().len(), MAX_NAMES);
}

#[test]
fn ranges_without_brackets() {
    let meant = |list: &str| {
        let names = expand(list).unwrap();
        let found = bare_ranges(names.iter());
        found.into_iter().map(|(_, meant)| meant).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(meant("node101-104"), "node[101-104]");
    assert_eq!(meant("n01-04,n05-08,n9"), "n[01-04] n[05-08]");
    assert_eq!(meant("gpu-1-gpu-8,a1-4-ib"), "a[1-4]-ib gpu-[1-8]");
    for fine in ["node[1-4]", "r01-[01-18]", "r[1-2]-10", "ip-10-0-1-23", "n8-1", "h100-01"] {
        assert_eq!(meant(fine), "", "{fine}");
    }
}

proptest! {
    #[test]
    fn compress_then_expand(names in prop::collection::vec("[a-c]{0,2}[0-9]{0,3}[-.x]?[0-9é]{1,3}", 1..40)) {
        prop_assert_eq!(expand(&compress(&names)).unwrap(), names);
    }

    #[test]
    fn arbitrary_text_never_panics(list in "[a0-9,\\[\\] é-]{0,24}") {
        if let Ok(names) = expand(&list) {
            prop_assert!(!names.is_empty() && names.len() <= MAX_NAMES);
        }
    }
}
