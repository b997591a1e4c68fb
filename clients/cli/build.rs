//! Links the unoptimized binary at a fixed address. The optimized binary stays position-independent.
//!
//! The loader would otherwise apply over half a million relocations each time that a test or the demo starts a command,
//! an agent or a shim. `-C relocation-model` has the same effect, but Cargo cannot set it for one profile.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    let is_static =
        env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|all| all.contains("crt-static"));
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") && !is_static {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
