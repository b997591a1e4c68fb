//! Handles the commands of the witness protocol. It never stops or releases a task.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{Answer, NodeId, Outcome, Reply},
    scheduler::{
        fillers::MoveCause,
        nodes::{Liveness, Vouching, WitnessChange, WitnessSet, Witnessing},
        sites::SiteRules,
    },
};

impl Cluster {
    pub(crate) fn vouching(&mut self, command: &Vouching, outcome: &mut Outcome) -> Answer {
        match command {
            Vouching::SetEnabled(is_on) => *self.meta.witnesses_are_off = !is_on,
            Vouching::Update(changes) => {
                for (id, change) in changes {
                    if let Some(changed) = self.with_change(*id, change) {
                        *self.witnessing_mut(*id) = changed;
                    }
                }
            }
            Vouching::Unreachable { node, came } => {
                self.not_come_again(*node, *came)?;
                if self.nodes.get(*node).is_some_and(|node| node.liveness == Liveness::Up) {
                    self.mark_silent(*node, outcome);
                    self.witnessing_mut(*node).is_awaited = true;
                    if SiteRules::survive_cuts(self) {
                        // They may still serve their own site, but the other sites need successors.
                        let mut owners = self.nodes.get(*node).expect("looked up above").owners();
                        owners.retain(|id| self.instance_with_filler(*id).is_some());
                        owners
                            .into_iter()
                            .for_each(|id| self.drain_instance(id, MoveCause::CutOff, outcome));
                    }
                }
            }
        }
        Ok(Reply::Done)
    }

    /// `None` if the change no longer applies.
    fn with_change(&self, id: NodeId, change: &WitnessChange) -> Option<Witnessing> {
        let node = self.nodes.get(id)?;
        let mut new = Witnessing::clone(&node.witnessing);
        match change {
            WitnessChange::Assign(nodes) => {
                // An unconfirmed set is never replaced, because the agent may already be using it.
                new.own.as_ref().filter(|_| new.next.is_none())?;
                let timeout_ms = self.meta.timing?.timing.node_lease_ms;
                let witness = |other: &NodeId| self.nodes.get(*other)?.witnessing.own.clone();
                new.next = Some(WitnessSet {
                    index: self.meta.applied,
                    timeout_ms: nodes.is_some().then_some(timeout_ms),
                    witnesses: nodes.iter().flatten().map(witness).collect::<Option<_>>()?,
                });
            }
            WitnessChange::Confirm(index) => {
                new.saved = new.next.take().filter(|next| next.index == *index)?;
                new.set_reported();
            }
            WitnessChange::Clear { came } => {
                (node.came == *came && new.own.is_none()).then_some(())?;
                let Witnessing { is_awaited, is_unreported, .. } = new;
                new = Witnessing { is_awaited, is_unreported, ..Witnessing::default() };
            }
        }
        Some(new)
    }

    pub(crate) fn witnessing_mut(&mut self, id: NodeId) -> &mut Witnessing {
        Arc::make_mut(&mut self.nodes.get_mut(id).expect("the caller looked it up").witnessing)
    }
}
