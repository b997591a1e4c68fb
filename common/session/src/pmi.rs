//! One node's server for the Process Management Interface (PMI-1 and PMI-2), through which MPI processes exchange
//! their addresses. It never performs I/O or reads a clock.
//!
//! Give each local process a socket, and set `PMI_FD`, `PMI_RANK`, `PMI_SIZE` and `PMI_JOBID`. Pass the bytes from each
//! socket to [`Server::receive`]. When every node has returned an [`Action::Fence`], call [`Server::merge`] on every
//! node with all of the pairs, and then call [`Server::release`].

mod error;
mod layout;
mod store;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::mem;

use error::Error;
pub use layout::Layout;
use store::{MAX_KEY_BYTES, MAX_VALUE_BYTES, Store};
use wire::{Decoder, Request, Responder, Version};

/// The PMI state of the processes on one node.
#[derive(Debug)]
pub struct Server {
    layout: Layout,
    clients: Vec<Client>,
    pairs: Store,
    /// The pairs that local processes have put since the last fence.
    unsent: Store,
    node_attributes: Store,
    /// An error from `merge`, which `release` reports.
    merge_error: Option<Error>,
    aborted: bool,
}

/// An effect that the caller must perform, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write to the socket of a process.
    Reply {
        /// The index of the process on this node.
        local: usize,
        /// One complete message.
        bytes: Vec<u8>,
    },
    /// Send these pairs (at most 1 MiB) to every node, because all local processes have entered the barrier.
    Fence(BTreeMap<String, String>),
    /// Stop the processes on every node. The server returns no further actions.
    Abort {
        /// The exit code that the process requested, which can be zero. The default is 1.
        code: i32,
        /// The cause, as one line without control characters.
        message: String,
    },
}

#[derive(Debug, Default)]
struct Client {
    decoder: Decoder,
    initialized: bool,
    /// The number of programs that have finalized. A script can run several MPI programs on one inherited socket.
    generation: u64,
    fence: Option<Responder>,
    /// The node attributes that the threads of the process are waiting for.
    waits: Vec<(String, Responder)>,
    exit_code: Option<i32>,
}

/// The reason for aborting a step in which MPI processes would wait forever for `rank`.
pub fn describe_missing(rank: impl Display) -> String {
    format!("rank {rank}: exited, but other ranks are waiting for it, for example in MPI_Init")
}

const MAX_WAITS: usize = 64;
const MAX_ABORT_CHARS: usize = 1024;

impl Server {
    /// Creates the server for `layout.node`. A node without tasks never returns a fence.
    pub fn new(layout: Layout) -> Server {
        Server {
            clients: (0..layout.local_size()).map(|_| Client::default()).collect(),
            layout,
            pairs: Store::new("the pairs of all nodes", 256),
            unsent: Store::new("the pairs that one node puts between fences", 1),
            node_attributes: Store::new("the node attributes", 16),
            merge_error: None,
            aborted: false,
        }
    }

    /// Handles bytes from the process with index `local` on this node. Messages can be split at any position.
    pub fn receive(&mut self, local: usize, bytes: &[u8]) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.aborted
            && let Err(error) = self.consume(local, bytes, &mut actions)
        {
            let code = if let Error::Aborted { code, .. } = error { code } else { 1 };
            actions.push(self.abort(code, &format!("rank {}: {error}", self.layout.rank(local))));
        }
        actions.extend(self.abort_if_stuck());
        actions
    }

    /// Handles the exit of a process. Returns an abort if it has succeeded without finalizing, or if others wait for it.
    pub fn exited(&mut self, local: usize, code: i32) -> Option<Action> {
        let client = self.clients.get_mut(local).filter(|_| !self.aborted)?;
        client.exit_code = Some(code);
        if code != 0 || !client.initialized {
            return self.abort_if_stuck();
        }
        let rank = self.layout.rank(local);
        Some(self.abort(1, &format!("rank {rank}: exited without calling MPI_Finalize")))
    }

    /// Stores pairs from the fences of any nodes. If the pairs exceed a limit, the next `release` aborts.
    pub fn merge(&mut self, pairs: BTreeMap<String, String>) {
        if let Err(error) =
            pairs.into_iter().try_for_each(|(key, value)| self.pairs.put(key, value))
        {
            self.merge_error = Some(error);
        }
    }

    /// Releases the local processes from the barrier. Does nothing unless this node has a fence in progress.
    pub fn release(&mut self) -> Vec<Action> {
        if self.aborted || !self.all_in_fence() {
            return Vec::new();
        }
        if let Some(error) = self.merge_error.take() {
            return vec![self.abort(1, &error.to_string())];
        }
        let fences = self.clients.iter_mut().filter_map(|client| client.fence.take());
        fences
            .enumerate()
            .map(|(local, to)| Action::Reply { local, bytes: to.success(&[]) })
            .collect()
    }

    fn consume(
        &mut self,
        local: usize,
        bytes: &[u8],
        actions: &mut Vec<Action>,
    ) -> Result<(), Error> {
        for &byte in bytes {
            let client = self
                .clients
                .get_mut(local)
                .ok_or(Error::Protocol("the rank is not on this node"))?;
            if let Some(request) = client.decoder.push(byte)?
                && let Some(bytes) = self.handle(local, &request, actions)?
            {
                actions.push(Action::Reply { local, bytes });
            }
        }
        Ok(())
    }

    /// Returns the reply to a request, or `None` if the process must wait.
    fn handle(
        &mut self,
        local: usize,
        request: &Request,
        actions: &mut Vec<Action>,
    ) -> Result<Option<Vec<u8>>, Error> {
        use Version::{V1, V2};
        let to = request.responder()?;
        let client = &mut self.clients[local];
        Ok(Some(match (request.version, request.require("cmd")?) {
            (_, "abort") => return Err(requested_abort(request)),
            (V1, "init") => {
                client.initialized = true;
                // Offering 1.1 stops MPICH from using the group barriers of 1.2.
                match request.require("pmi_version")? {
                    "1" => to.success(&[("pmi_version", &1), ("pmi_subversion", &1)]),
                    "2" => to.success(&[("pmi_version", &2), ("pmi_subversion", &0)]),
                    _ => return Err(Error::Protocol("pmi_version must be 1 or 2")),
                }
            }
            _ if !client.initialized => {
                return Err(Error::Protocol("the first command must be init"));
            }
            (V2, "fullinit") => to.success(&[
                ("pmi-version", &2),
                ("pmi-subversion", &0),
                ("rank", &self.layout.rank(local)),
                ("size", &self.layout.size()),
                ("appnum", &0),
                ("debugged", &"FALSE"),
                ("pmiverbose", &"FALSE"),
            ]),
            (V1, "get_maxes") => to.success(&[
                ("kvsname_max", &256),
                ("keylen_max", &64),
                ("vallen_max", &MAX_VALUE_BYTES),
            ]),
            (V1, "get_appnum") => to.success(&[("appnum", &0)]),
            (V1, "get_universe_size") => to.success(&[("size", &self.layout.size())]),
            (V1, "get_my_kvsname") => to.success(&[("kvsname", &self.layout.wire_name())]),
            (V2, "job-getid") => to.success(&[("jobid", &self.layout.wire_name())]),
            (V1, "put") | (V2, "kvs-put") => {
                let (key, value) = (request.require("key")?, request.require("value")?);
                self.unsent.put(key.into(), value.into())?;
                self.pairs.put(key.into(), value.into())?;
                to.success(&[])
            }
            (V1, "get") | (V2, "kvs-get" | "info-getjobattr") => {
                let key = request.require("key")?;
                to.lookup(self.layout.attribute(key).as_deref().or(self.pairs.get(key)))
            }
            (V1, "barrier_in") | (V2, "kvs-fence") => {
                actions.extend(self.enter_fence(local, to)?);
                return Ok(None);
            }
            (V2, "info-putnodeattr") => {
                actions.extend(self.put_node_attribute(local, request)?);
                to.success(&[])
            }
            (V2, "info-getnodeattr") => return self.get_node_attribute(local, request, to),
            (_, "finalize") => {
                client.initialized = false;
                client.generation += 1;
                to.success(&[])
            }
            (_, "spawn")
            | (V1, "publish_name" | "unpublish_name" | "lookup_name")
            | (V2, "name-publish" | "name-unpublish" | "name-lookup")
            | (V2, "ring" | "job-connect" | "job-disconnect") => {
                to.failure("not_supported_by_rowen")
            }
            (_, command) => return Err(Error::UnknownCommand(command.into())),
        }))
    }

    fn enter_fence(&mut self, local: usize, to: Responder) -> Result<Option<Action>, Error> {
        if self.clients[local].fence.replace(to).is_some() {
            return Err(Error::Protocol("the process entered the same barrier twice"));
        }
        Ok(self.all_in_fence().then(|| Action::Fence(self.unsent.take())))
    }

    fn all_in_fence(&self) -> bool {
        self.clients.iter().all(|client| client.fence.is_some())
    }

    /// Stores a node attribute, and returns the replies to the processes that were waiting for it.
    fn put_node_attribute(
        &mut self,
        local: usize,
        request: &Request,
    ) -> Result<Vec<Action>, Error> {
        let (key, value) =
            (self.clients[local].scoped(request.require("key")?), request.require("value")?);
        self.node_attributes.put(key.clone(), value.into())?;
        let mut replies = Vec::new();
        for (local, client) in self.clients.iter_mut().enumerate() {
            for (wanted, to) in mem::take(&mut client.waits) {
                if wanted == key {
                    replies.push(Action::Reply { local, bytes: to.lookup(Some(value)) });
                } else {
                    client.waits.push((wanted, to));
                }
            }
        }
        Ok(replies)
    }

    fn get_node_attribute(
        &mut self,
        local: usize,
        request: &Request,
        to: Responder,
    ) -> Result<Option<Vec<u8>>, Error> {
        let client = &mut self.clients[local];
        let key = client.scoped(request.require("key")?);
        let value = self.node_attributes.get(&key);
        if value.is_some()
            || !request.get("wait").is_some_and(|wait| wait.eq_ignore_ascii_case("true"))
        {
            return Ok(Some(to.lookup(value)));
        }
        error::limit("bytes in a key", key.len(), MAX_KEY_BYTES)?;
        error::limit("waits for node attributes", client.waits.len() + 1, MAX_WAITS)?;
        client.waits.push((key, to));
        Ok(None)
    }

    /// Aborts if a process waits for a local process that has exited. The step's client detects a missing node.
    fn abort_if_stuck(&mut self) -> Option<Action> {
        let waits = |client: &Client| client.fence.is_some() || !client.waits.is_empty();
        let mut absent = self.clients.iter().enumerate().filter(|(_, client)| !waits(client));
        let (local, code) = absent.find_map(|(local, client)| Some((local, client.exit_code?)))?;
        let is_stuck = !self.aborted && self.clients.iter().any(waits);
        is_stuck.then(|| self.abort(code.max(1), &describe_missing(self.layout.rank(local))))
    }

    fn abort(&mut self, code: i32, message: &str) -> Action {
        self.aborted = true;
        let printable = message.chars().map(|c| if c.is_control() { ' ' } else { c });
        Action::Abort { code, message: printable.take(MAX_ABORT_CHARS).collect() }
    }
}

impl Client {
    /// Scopes a node attribute to the current program, so that a wait never returns an earlier program's value.
    fn scoped(&self, key: &str) -> String {
        format!("{}:{key}", self.generation)
    }
}

fn requested_abort(request: &Request) -> Error {
    let reason = ["message", "msg", "error_msg"].into_iter().find_map(|key| request.get(key));
    Error::Aborted {
        code: request.get("exitcode").and_then(|code| code.parse().ok()).unwrap_or(1),
        reason: reason.unwrap_or("no reason given").into(),
    }
}
