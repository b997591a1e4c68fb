//! Fuzzes the PMI server, and checks that fragmentation never changes its actions.

#![no_main]

use rowen_session::pmi::{Layout, Server};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let layout = Layout { name: "job".into(), tasks_per_node: vec![3, 2], node: 1 };
    let (mut whole, mut split) = (Server::new(layout.clone()), Server::new(layout));
    // A vertical bar switches to the other process.
    for (turn, input) in bytes.split(|&byte| byte == b'|').enumerate() {
        let actions: Vec<_> =
            input.chunks(1).flat_map(|byte| split.receive(turn % 2, byte)).collect();
        assert_eq!(whole.receive(turn % 2, input), actions);
        assert_eq!(whole.release(), split.release());
    }
});
