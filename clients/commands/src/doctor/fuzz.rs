//! The invariants of the parsers in `rowen doctor`, for the fuzz target and the property test.

use super::{
    finding::passed,
    isolation::{self, Neighbors, Reach},
    node::assigned,
};

/// Parses `text` as the output of an isolation job and as an environment file.
#[doc(hidden)]
pub fn fuzz_doctor(text: &str) {
    if let (Some(first), Some(second)) = (Reach::parse(text), Reach::parse(text)) {
        let node = Neighbors { node: "n1".into(), is_simulated: false, jobs: [first, second] };
        assert!(!passed(&isolation::findings(&[node])), "jobs with the same GPUs must not pass");
    }
    let file = format!("{text}\n\nKEY=last");
    assert_eq!(assigned(&file, "KEY").as_deref(), Some("last"), "the last assignment must win");
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn damaged_input_keeps_the_invariants(at in 0..90_usize, cut in 0..9_usize, noise in "[ ,=#\n\\\\é0-9-]{0,6}") {
            let mut text = "reach gpus=nvidia0, channels=channel1, cpus=0-3,8 shm=30:1\nKEY=\"a \\\n b\"".to_owned();
            text.replace_range(at.min(text.len())..(at + cut).min(text.len()), &noise);
            super::fuzz_doctor(&text);
        }
    }
}
