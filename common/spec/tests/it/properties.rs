//! Seeded property tests: no input makes a parser panic, and formatted values parse back unchanged.

use std::{fs, path::Path};

use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use rowen_spec::{Moment, duration, duration_text, fuzz, size_bytes};

/// Fragments of values and file syntax. Their combinations reach deeper into the parsers than random bytes.
const FRAGMENTS: &str = "0 1 9 22 2027-01-05 4294967295 18446744073709551615 . : - + , % @ _[ [ ] { } \" ' # = x h ms \
    min T GiB now tomorrow UTC Z none ok: $A ~/ *a &a ``` é \u{a0} \\0 \\ \n \t -- env command:";

fn fragments() -> impl Strategy<Value = String> {
    let all: Vec<&str> = FRAGMENTS.split(' ').chain([" "]).collect();
    prop::collection::vec(prop::sample::select(all), 0..6).prop_map(|parts| parts.concat())
}

/// Files of a fuzz corpus in which up to three short spans are replaced.
fn mutated(target: &str) -> impl Strategy<Value = Vec<u8>> + use<> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target);
    let files = fs::read_dir(corpus).expect("the corpus exists");
    let read = files.flatten().map(|file| fs::read(file.path()).expect("the corpus is readable"));
    let mut files: Vec<Vec<u8>> = read.collect();
    files.sort();
    let edits = prop::collection::vec((any::<Index>(), 0..8usize, fragments()), 1..4);
    (prop::sample::select(files), edits).prop_map(|(mut bytes, edits)| {
        for (at, length, text) in edits {
            let start = at.index(bytes.len());
            let end = bytes.len().min(start + length);
            bytes = [&bytes[..start], text.as_bytes(), &bytes[end..]].concat();
        }
        bytes
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 512,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn durations_round_trip(ms in prop_oneof![0..200_000_000u64, any::<u64>()]) {
        prop_assert_eq!(duration(&duration_text(ms)).map(|time| time.as_millis()), Ok(u128::from(ms)));
    }

    #[test]
    fn decimal_durations_are_exact(hours in 0..10_000u64, hundredths in 0..100u64) {
        let text = format!("{hours}.{hundredths:02}h");
        prop_assert_eq!(duration(&text).map(|time| time.as_secs()), Ok(hours * 3_600 + hundredths * 36));
    }

    #[test]
    fn sizes_round_trip(mib in 0..1u64 << 40) {
        let in_gib = format!("{}.{:010}GiB", mib / 1_024, mib % 1_024 * 9_765_625);
        for text in [mib.to_string(), format!("{mib}MiB"), in_gib] {
            prop_assert_eq!(size_bytes(&text), Ok(mib << 20));
        }
    }

    #[test]
    fn values_never_panic(text in prop_oneof![fragments(), ".{0,20}"], now_ms in 0..1u64 << 49) {
        let _ = (duration(&text), size_bytes(&text), Moment::parse(&text, now_ms));
        let _ = (rowen_spec::price(&text), rowen_spec::time_limit(&text), rowen_spec::shape(&text));
        let _ = (rowen_spec::job_state(&text), rowen_spec::signal_number(&text));
        let _ = rowen_spec::TaskRange::parse(&text).map(|range| range.tasks(&text));
        let _ = (rowen_spec::slurm_dependency(&text), rowen_spec::expand_tasks(text));
    }

    #[test]
    fn job_files_never_panic(bytes in mutated("job")) {
        fuzz::job(&bytes);
    }

    #[test]
    fn filler_files_never_panic(bytes in mutated("filler")) {
        fuzz::filler(&bytes);
    }

    #[test]
    fn health_policies_round_trip(bytes in mutated("health")) {
        fuzz::health(&bytes);
    }

    #[test]
    fn scripts_never_panic(bytes in mutated("script")) {
        fuzz::script(&bytes);
    }

    #[test]
    fn power_limits_never_panic(bytes in mutated("power_limit")) {
        fuzz::power_limit(&bytes);
    }

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        fuzz::job(&bytes);
        fuzz::script(&bytes);
    }
}
