//! Chooses how the binaries are linked, and warns about a build that would start slowly.

use std::env;

const NO_JITTER: &str = "AWS_LC_SYS_NO_JITTER_ENTROPY";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    link_debug_at_fixed_address();
    warn_of_jitter();
}

/// The loader would otherwise apply over half a million relocations each time that a test or the demo starts a command,
/// an agent or a shim. `-C relocation-model` has the same effect, but Cargo cannot set it for one profile. The optimized
/// binary stays position-independent.
fn link_debug_at_fixed_address() {
    let is = |name, value| env::var(name).is_ok_and(|found| found == value);
    let is_static =
        env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|all| all.contains("crt-static"));
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") && !is_static {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

/// `cargo install --git` ignores `.cargo/config.toml`, which sets the variable, and AWS-LC has no feature for it.
fn warn_of_jitter() {
    println!("cargo::rerun-if-env-changed={NO_JITTER}");
    if env::var_os(NO_JITTER).is_none() {
        println!(
            "cargo::warning=every command that uses TLS will start slowly, because {NO_JITTER} is not set; install \
             again with `{NO_JITTER}=1 cargo install --locked --force --git URL rowen`"
        );
    }
}
