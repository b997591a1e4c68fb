//! Tests that `rowen dev` ignores the credentials that a shell has exported for another cluster.

use crate::rig::{Dev, shared};

#[test]
fn dev_starts_with_rowen_tls_exported() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let tls = folder.path().join("tls");
    rowen_tls::Authority::create(&tls).unwrap();
    let env = [("ROWEN_TLS", tls.to_str().unwrap())];
    let dev = Dev::start_with_env(&folder.path().join("data"), 1, &env);
    dev.submit(0, &["--wait", "-g", "1", "--", "true"]);
    let greeting = std::fs::read_to_string(dev.data.with_extension("log")).unwrap();
    assert!(greeting.contains("unset ROWEN_TLS"), "{greeting}");
    dev.stop();
}
