//! Tests how the console builds and reads its URLs.

use rowen_console::internals::{own_target, segments, url};

#[test]
fn an_empty_id_stays_in_the_path() {
    assert_eq!(segments("/console/nodes//drain"), ["nodes", "", "drain"]);
    assert_eq!(segments("/console/jobs/?q=a/b"), ["jobs"]);
    assert!(segments("/console/").is_empty());
}

#[test]
fn a_redirect_stays_in_the_console() {
    assert_eq!(own_target("/console/jobs?q=a"), "/console/jobs?q=a");
    for other in
        ["//example.com/console/", "https://example.com", "/console/\r\nA: b", "/console/é", ""]
    {
        assert_eq!(own_target(other), "/console/");
    }
}

#[test]
fn urls_encode_their_parts() {
    assert_eq!(
        url(&["jobs", "a/b"], &[("q", "x&y=<z>"), ("user", "")]),
        "/console/jobs/a%2Fb?q=x%26y%3D%3Cz%3E"
    );
}
