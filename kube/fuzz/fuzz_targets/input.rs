//! Fuzzes the parsing of resource quantities and of the configuration file.

#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = rowen_kube::quantity::milli(text);
    let _ = rowen_kube::Config::parse(text).map(|config| config.check_reachable());
});
