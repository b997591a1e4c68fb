//! Caches the responses to each client's recent requests, so that a retried request is not executed twice.

use std::{collections::VecDeque, sync::Arc};

use imbl::{OrdMap, OrdSet};
use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use crate::model::{Reply, codec, reasons::Refusal};

/// A client sends a request again for at most this long, so its answers are kept until then.
const RETRY_MS: u64 = 120_000;
/// How many clients are remembered. If there are more, those are forgotten that may not retry any more, beginning with
/// the one that has been silent for longest.
const CLIENTS: usize = 65_536;
/// How many clients that may still retry are remembered. If there are more, new ones are refused. This allows 2,184 new
/// clients a second.
const RETRYING_CLIENTS: usize = 262_144;
/// How many of them may belong to one tenant.
const OF_TENANT: usize = 32_768;
/// The additional clients that are remembered for operators and the cluster itself, so that other clients cannot lock
/// them out.
const RESERVE: usize = 16_384;
/// The number of responses that are remembered for each client, which limits its concurrent requests.
const ANSWERS: usize = 64;

/// Answers are kept in blocks of this size. When one is added, only the last block is copied, and the others are
/// shared.
const BLOCK: usize = 8;

/// A client in a snapshot: see [`Client`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientRow {
    pub(crate) last_index: u64,
    pub(crate) last_ms: u64,
    pub(crate) floor: u64,
    pub(crate) answers: Vec<Kept>,
}

/// A client's remembered responses.
#[derive(Clone, Debug, Default)]
struct Client {
    /// The log index of its newest request.
    last_index: u64,
    /// When it sent that request.
    last_ms: u64,
    /// The highest number of a request whose answer was forgotten.
    floor: u64,
    answers: Answers,
    /// The highest number of its requests so far. Most requests have a higher one, so they are known to be new without
    /// a search.
    highest: u64, // derived
}

/// The number of a request, and the answer to it.
type Kept = (u64, Result<Reply, Refusal>);

/// The newest answers of one client, oldest first. Every view of the state shares them, so an
/// addition must not copy them all.
#[derive(Clone, Debug, Default)]
struct Answers {
    blocks: VecDeque<Arc<Vec<Kept>>>,
    /// How many answers of the first block are forgotten.
    forgotten: usize,
    len: usize,
}

impl Client {
    fn remember(&mut self, index: u64, now_ms: u64, seq: u64, answer: &Result<Reply, Refusal>) {
        (self.last_index, self.last_ms) = (index, now_ms);
        self.highest = self.highest.max(seq);
        self.answers.push((seq, answer.clone()));
        if self.answers.len > ANSWERS
            && let Some(forgotten) = self.answers.forget()
        {
            self.floor = self.floor.max(forgotten);
        }
    }
}

impl Answers {
    fn iter(&self) -> impl Iterator<Item = &Kept> {
        self.blocks.iter().flat_map(|block| block.iter()).skip(self.forgotten)
    }

    fn push(&mut self, kept: Kept) {
        self.len += 1;
        match self.blocks.back_mut().filter(|block| block.len() < BLOCK) {
            Some(block) => match Arc::get_mut(block) {
                Some(own) => own.push(kept),
                // `Arc::make_mut` would clone the block without room for the new answer, and the push would copy it
                // again.
                None => *block = Arc::new(block.iter().cloned().chain([kept]).collect()),
            },
            None => self.blocks.push_back(Arc::new(vec![kept])),
        }
    }

    /// Forgets the oldest answer, and returns the number of its request.
    fn forget(&mut self) -> Option<u64> {
        let block = self.blocks.front()?;
        let seq = block.get(self.forgotten)?.0;
        self.forgotten += 1;
        self.len -= 1;
        if self.forgotten == block.len() {
            self.blocks.pop_front();
            self.forgotten = 0;
        }
        Some(seq)
    }
}

impl ClientRow {
    fn of(client: &Client) -> ClientRow {
        let Client { last_index, last_ms, floor, ref answers, .. } = *client;
        ClientRow { last_index, last_ms, floor, answers: answers.iter().cloned().collect() }
    }
}

impl From<ClientRow> for Client {
    fn from(row: ClientRow) -> Client {
        let ClientRow { last_index, last_ms, floor, answers: kept } = row;
        let highest = kept.iter().map(|(seq, _)| *seq).fold(floor, u64::max);
        let mut answers = Answers::default();
        kept.into_iter().for_each(|kept| answers.push(kept));
        Client { last_index, last_ms, floor, answers, highest }
    }
}

/// The answers to recent requests of all clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    clients: OrdMap<Arc<str>, Arc<Client>>,
    /// Clients by the log index of their newest request. One entry can contain requests of several clients.
    by_age: OrdSet<(u64, Arc<str>)>, // derived
    /// How many clients each tenant has.
    of_tenants: OrdMap<String, usize>, // derived
    digest: u128, // a chain over every answer; it is part of the state
}

/// The status of a request before it is applied.
pub(crate) enum Seen {
    /// It is new, and has to be carried out.
    New,
    /// It was carried out, with this answer.
    Answered(Result<Reply, Refusal>),
    /// It may have been carried out, but its answer is forgotten.
    Expired,
    /// It is new, but its answer could not be kept. So it must not be carried out.
    Full,
}

impl Requests {
    /// The first client whose ID starts with `prefix`.
    pub(crate) fn client(&self, prefix: &str) -> Option<&str> {
        let (name, _) = self.clients.range(Arc::<str>::from(prefix)..).next()?;
        Some(&**name).filter(|name| name.starts_with(prefix))
    }

    /// Looks up a request before it is applied. `is_first` means that it comes from an operator or the cluster itself,
    /// for which room is reserved.
    pub(crate) fn look_up(&self, request: &RequestId, now_ms: u64, is_first: bool) -> Seen {
        if planted(Bug::DedupForgets) {
            return Seen::New;
        }
        let Some(client) = self.clients.get(request.client.as_str()) else {
            return match request.seq {
                // Clients number their requests from 1. So a client that is not known, but has a higher number, was
                // forgotten.
                2.. => Seen::Expired,
                _ if self.has_no_room(&request.client, is_first)
                    && !self.oldest_is_over(now_ms) =>
                {
                    Seen::Full
                }
                _ => Seen::New,
            };
        };
        if request.seq > client.highest {
            return Seen::New;
        }
        if let Some((_, answer)) = client.answers.iter().find(|(seq, _)| *seq == request.seq) {
            return Seen::Answered(answer.clone());
        }
        if request.seq > client.floor { Seen::New } else { Seen::Expired }
    }

    /// Whether there is no room for another client.
    fn has_no_room(&self, client: &str, is_first: bool) -> bool {
        let of_tenant = tenant_of(client).and_then(|tenant| self.of_tenants.get(tenant));
        of_tenant.is_some_and(|count| *count >= OF_TENANT)
            || self.clients.len() >= RETRYING_CLIENTS + usize::from(is_first) * RESERVE
    }

    /// Whether the client that has been silent for longest may not retry any more, and can be forgotten.
    fn oldest_is_over(&self, now_ms: u64) -> bool {
        let oldest = self.by_age.get_min().and_then(|(_, name)| self.clients.get(name));
        oldest.is_some_and(|client| now_ms >= client.last_ms + RETRY_MS)
    }

    /// Keeps the answer to a request. `version` is that of the cluster.
    pub(crate) fn remember(
        &mut self,
        version: u32,
        index: u64,
        now_ms: u64,
        request: &RequestId,
        answer: &Result<Reply, Refusal>,
    ) {
        match self.clients.get_key_value_mut(request.client.as_str()) {
            Some((name, known)) => {
                if known.last_index != index {
                    self.by_age.remove(&(known.last_index, Arc::clone(name)));
                    self.by_age.insert((index, Arc::clone(name)));
                }
                Arc::make_mut(known).remember(index, now_ms, request.seq, answer);
            }
            None => {
                let mut client = Client::default();
                client.remember(index, now_ms, request.seq, answer);
                self.insert(request.client.as_str().into(), client);
            }
        }
        self.digest = codec::hash(version, &self.digest.to_le_bytes(), &[&index, request, answer]);
        if self.clients.len() > CLIENTS
            && self.oldest_is_over(now_ms)
            && let Some((_, oldest)) = self.by_age.remove_min()
        {
            self.clients.remove(&*oldest);
            if let Some(tenant) = tenant_of(&oldest) {
                let left =
                    |count: Option<usize>| count.filter(|count| *count > 1).map(|count| count - 1);
                self.of_tenants = self.of_tenants.alter(left, tenant.to_owned());
            }
        }
    }

    fn insert(&mut self, name: Arc<str>, client: Client) {
        if let Some(tenant) = tenant_of(&name) {
            *self.of_tenants.entry(tenant.to_owned()).or_default() += 1;
        }
        self.by_age.insert((client.last_index, Arc::clone(&name)));
        self.clients.insert(name, Arc::new(client));
    }

    /// The digest for the state hash.
    pub(crate) fn digest(&self) -> u128 {
        self.digest
    }

    /// The responses in the form that a snapshot stores.
    pub(crate) fn to_parts(&self) -> (u128, Vec<(String, ClientRow)>) {
        if planted(Bug::SnapshotMissesRequests) {
            return (self.digest, Vec::new());
        }
        let clients = self.clients.iter();
        let clients = clients.map(|(name, client)| (name.to_string(), ClientRow::of(client)));
        (self.digest, clients.collect())
    }

    /// Restores the answers from a snapshot.
    pub(crate) fn from_parts(digest: u128, clients: Vec<(String, ClientRow)>) -> Self {
        let mut requests = Requests { digest, ..Requests::default() };
        for (name, client) in clients {
            requests.insert(name.into(), client.into());
        }
        requests
    }
}

/// The tenant that a client belongs to. Such a client is called `TENANT\nCLIENT`, so that two tenants may choose equal
/// ids.
fn tenant_of(client: &str) -> Option<&str> {
    client.split_once('\n').map(|(tenant, _)| tenant)
}

/// A client's own number for a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// Chosen by the client, unique to it.
    pub client: String,
    /// The client numbers its requests 1, 2, 3 and so on.
    pub seq: u64,
}
