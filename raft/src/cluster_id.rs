//! The ID of the cluster that a replica belongs to. A replica sends the ID with every request and rejects requests with
//! a different ID. If a replica's disk is replaced and a new cluster is bootstrapped at the same address, that cluster
//! has a new ID. The new replica therefore cannot vote or acknowledge entries on behalf of the old one, and it can
//! detect that an older cluster exists.

use std::{
    fmt, io,
    str::FromStr,
    sync::{Arc, OnceLock},
    time::{SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use tonic::{
    Request, Status,
    metadata::{MetadataMap, MetadataValue},
    service::Interceptor,
};

const KEY: &str = "rowen-cluster";
/// The bits of a time in ms. They last for 8,900 years, and 128 random bits look like a time once
/// in 65,536 times.
const TIME_MASK: u128 = (1 << 48) - 1;

/// It is drawn when a cluster is founded or restored: the time in ms and a random number, 64 bits
/// each. Earlier builds draw 128 random bits. 0 stands for a cluster that the first release
/// founded: that release draws no id and sends none. 0 is compared like any other id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ClusterId(u128);

impl ClusterId {
    /// Draws the id of a new cluster.
    pub fn random() -> io::Result<ClusterId> {
        let founded = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
        let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        Ok(ClusterId((founded.as_millis() & TIME_MASK) << 64 | u128::from(random)))
    }

    /// When the cluster was founded, in ms of Unix time. 0: the id does not say it, so the cluster
    /// is older than all whose ids do.
    fn founded_ms(self) -> u128 {
        let time = self.0 >> 64;
        if time <= TIME_MASK { time } else { 0 }
    }

    /// Whether the first release founded the cluster, which then has no id of its own.
    pub fn is_unnamed(&self) -> bool {
        self.0 == 0
    }

    fn of(metadata: &MetadataMap) -> Result<ClusterId, Status> {
        let Some(value) = metadata.get(KEY) else { return Ok(ClusterId::default()) };
        let id = value.to_str().ok().and_then(|text| text.parse().ok());
        id.ok_or_else(|| Status::invalid_argument(format!("{KEY}: invalid cluster ID")))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<ClusterId, Self::Err> {
        u128::from_str_radix(text, 16).map(ClusterId)
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for ClusterId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<ClusterId, Self::Error> {
        text.parse()
    }
}

/// Adds the id of the client's cluster to each of its requests.
#[derive(Clone, Copy, Debug)]
pub struct FromCluster(pub ClusterId);

impl Interceptor for FromCluster {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let value = MetadataValue::try_from(self.0.to_string()).expect("hex is ASCII");
        request.metadata_mut().insert(KEY, value);
        Ok(request)
    }
}

/// Refuses requests to a service that come from another cluster, and remembers that cluster. All
/// clones share their memory.
#[derive(Clone, Debug)]
pub struct WithinCluster {
    own: ClusterId,
    other: Arc<OnceLock<ClusterId>>,
}

impl WithinCluster {
    pub(crate) fn new(own: ClusterId) -> WithinCluster {
        WithinCluster { own, other: Arc::default() }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.own
    }

    /// The first other cluster whose replica called here, if that cluster is older.
    pub(crate) fn older(&self) -> Option<ClusterId> {
        let other = self.other.get().copied();
        other.filter(|other| other.founded_ms() < self.own.founded_ms())
    }

    /// Refuses a request from a replica of the cluster `other`, unless that is this cluster.
    pub(crate) fn check(&self, other: ClusterId) -> Result<(), Status> {
        let own = self.own;
        if own == other {
            return Ok(());
        }
        let why = format!(
            "this replica belongs to cluster {own}, but the connecting replica belongs to {other}"
        );
        if self.other.set(other).is_ok() {
            tracing::error!(
                "{why}, which still lists this address; if this machine's disk was replaced, run \
                 `rowen cluster remove` on that cluster, then `rowen cluster join` here"
            );
        }
        Err(Status::failed_precondition(why))
    }
}

impl Interceptor for WithinCluster {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.check(ClusterId::of(request.metadata())?)?;
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_pass_within_a_cluster_only() {
        let (one, other) = (ClusterId::random().unwrap(), ClusterId::random().unwrap());
        let within = WithinCluster::new;
        let asks = |from, at| within(at).call(FromCluster(from).call(Request::new(()))?);
        assert!(asks(one, one).is_ok());
        assert!(asks(one, other).is_err());
        assert!(asks(one, ClusterId::default()).is_err());
        // A peer of the first release sends no cluster id.
        assert!(within(ClusterId::default()).call(Request::new(())).is_ok());
        assert!(within(one).call(Request::new(())).is_err());
        let mut damaged = Request::new(());
        damaged.metadata_mut().insert(KEY, "x".parse().unwrap());
        assert!(within(one).call(damaged).is_err());
    }

    #[test]
    fn a_new_cluster_learns_of_an_older_one_and_not_the_other_way_round() {
        let long_ago = ClusterId(1 << 100 | 1 << 127); // by an earlier build
        let new = ClusterId::random().unwrap();
        let newer = ClusterId(new.0 + (1 << 64));
        for (own, other, expect) in [
            (newer, new, Some(new)),
            (new, newer, None),
            (new, long_ago, Some(long_ago)),
            (long_ago, new, None),
            (new, ClusterId::default(), Some(ClusterId::default())),
        ] {
            let mut within = WithinCluster::new(own);
            assert_eq!(within.older(), None);
            let request = FromCluster(other).call(Request::new(())).unwrap();
            assert!(within.clone().call(request).is_err() && within.older() == expect);
            let request = FromCluster(own).call(Request::new(())).unwrap();
            assert!(within.call(request).is_ok());
        }
    }
}
