//! Stores the host lists that the leader sends once for each large gang, and adds them to the gang's tasks.

use std::collections::BTreeMap;

use anyhow::Context;
use rowen_api::{
    host_list,
    v1::{Desired, HostList, Rendezvous},
};

/// The compressed lists that the latest desired state refers to, by key.
#[derive(Debug, Default)]
pub(crate) struct HostLists(BTreeMap<Vec<u8>, Vec<u8>>);

impl HostLists {
    pub(crate) fn keep(&mut self, HostList { key, deflated }: HostList) {
        self.0.insert(key, deflated);
    }

    /// Replaces each key in `desired` with its lists, and discards the lists that no task refers to.
    pub(crate) fn expand(&mut self, desired: &mut Desired) -> anyhow::Result<()> {
        let mut known = std::mem::take(&mut self.0);
        let all = desired.tasks.iter_mut().filter_map(|task| task.rendezvous.as_mut());
        for rendezvous in all.filter(|one| !one.host_list.is_empty()) {
            let key = &rendezvous.host_list;
            self.0.extend(known.remove_entry(key));
            let deflated = self.0.get(key).context("the leader has not sent a gang's host list")?;
            let lists = host_list::decompress(deflated).context("a gang's host list is corrupt")?;
            *rendezvous = Rendezvous { port: rendezvous.port, ..lists };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use rowen_api::v1::DesiredTask;

    use super::*;

    fn lists(hosts: impl IntoIterator<Item = String>) -> Rendezvous {
        Rendezvous { hosts: hosts.into_iter().collect(), ..Rendezvous::default() }
    }

    #[test]
    fn a_list_is_kept_while_the_desired_state_refers_to_it() {
        let whole = Rendezvous { port: 7, ..lists(["a1".into(), "a2".into()]) };
        let named = Rendezvous { port: 7, host_list: vec![1], ..Rendezvous::default() };
        let expand = |store: &mut HostLists, rendezvous: &Rendezvous| {
            let task = DesiredTask { rendezvous: Some(rendezvous.clone()), ..Default::default() };
            let mut desired = Desired { tasks: vec![task; 2], ..Desired::default() };
            store.expand(&mut desired).ok()?;
            desired.tasks.pop()?.rendezvous
        };
        let mut store = HostLists::default();
        store.keep(HostList { key: vec![1], deflated: host_list::compress(&whole) });
        assert_eq!(expand(&mut store, &named), Some(whole.clone()));
        assert_eq!(expand(&mut store, &named), Some(whole.clone()));
        assert_eq!(expand(&mut store, &whole), Some(whole));
        assert_eq!(expand(&mut store, &named), None);
    }

    #[test]
    fn regular_names_take_almost_no_space() {
        let styles: [fn(u32) -> String; 4] = [
            |at| format!("gpu-{at:05}"),
            |at| format!("10.{}.{}.{}", at / 4_096, at / 64 % 64, 10 + at % 64),
            |at| format!("dgx-r{:03}-n{:02}.hall-{}.example.com", at / 18, 1 + at % 18, at / 8_192),
            |at| format!("node{}", at / 8),
        ];
        for style in styles {
            let whole = lists((0..16_384).map(style));
            let deflated = host_list::compress(&whole);
            assert!(deflated.len() < 250, "{}: {} bytes", style(0), deflated.len());
            assert_eq!(host_list::decompress(&deflated), Some(whole));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_names_are_restored_in_order(
            names in prop::collection::vec("n?[019]{0,3}-?[09]{0,2}|[0-9]{17,40}|.{0,6}", 0..40),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let whole = Rendezvous { nodes: names.clone(), ..lists(names.into_iter().rev()) };
            let mut deflated = host_list::compress(&whole);
            prop_assert_eq!(host_list::decompress(&deflated), Some(whole));
            *at.get_mut(&mut deflated) = byte;
            host_list::decompress(&deflated); // Corrupt data must not cause a panic.
        }
    }
}
