//! Opens connections to replicas, and spreads the attempts of many agents over time.

use std::{io::ErrorKind, time::Duration};

use anyhow::Context as _;
use futures::{StreamExt as _, stream::FuturesUnordered};
use rowen_tls::Connector;
use tokio::{
    net::TcpStream,
    time::{interval, timeout},
};
use tonic::transport::{Channel, Endpoint};

/// The timeout for connecting to a server, and again for its answer to the first message.
pub(crate) const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// The interval between pings on a connection, and the time for the response.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Heartbeats test the connection to the leader, so frequent pings would only load the followers.
const IDLE_KEEP_ALIVE: Duration = Duration::from_secs(20);
/// A firewall can drop an idle connection silently. The next message on it then fails after this time.
const ACK_LIMIT_MS: u32 = 2_000;
/// The interval between the attempts of [`await_route`]. The kernel repeats an attempt only after a second.
const ROUTE_PERIOD: Duration = Duration::from_millis(200);

/// Opens a connection for one log or session.
pub(crate) async fn connect(server: &str, connector: &Connector) -> anyhow::Result<Channel> {
    open(server, connector, KEEP_ALIVE).await
}

/// Opens a connection that the agent keeps.
pub(super) async fn connect_idle(server: &str, connector: &Connector) -> anyhow::Result<Channel> {
    open(server, &connector.clone().with_ack_limit(ACK_LIMIT_MS), IDLE_KEEP_ALIVE).await
}

async fn open(server: &str, connector: &Connector, ping: Duration) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{server}"))
        .with_context(|| format!("server: invalid address {server}; use HOST:PORT"))?
        .connect_timeout(CONNECT_LIMIT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(ping)
        .keep_alive_timeout(ping)
        .keep_alive_while_idle(true);
    connector.connect(&endpoint).await.with_context(|| format!("cannot connect to {server}"))
}

/// Returns true as soon as `server` accepts a TCP connection, and false if it refuses one or after `limit`. The
/// attempts overlap, but begin no TLS handshake, so they add little to the load of a server that is merely slow.
pub(super) async fn await_route(server: &str, limit: Duration) -> bool {
    let (mut attempts, mut period) = (FuturesUnordered::new(), interval(ROUTE_PERIOD));
    period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let connected = async {
        loop {
            tokio::select! {
                _ = period.tick() => attempts.push(timeout(CONNECT_LIMIT, TcpStream::connect(server))),
                Some(attempt) = attempts.next() => match attempt {
                    Ok(Ok(_)) => return true,
                    Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return false,
                    _ => {}
                },
            }
        }
    };
    timeout(limit, connected).await.unwrap_or(false)
}

/// A random pause between `ms / 2` and `ms`, so that thousands of agents that lose their leader do not reconnect at
/// once.
pub(super) fn half_to_all(ms: u64) -> Duration {
    Duration::from_millis(ms / 2 + random_below(ms / 2))
}

/// A random pause of at least `ms`, because the server has reserved that time slot for this agent.
pub(super) fn up_to_a_tenth_more(ms: u64) -> Duration {
    Duration::from_millis(ms + random_below(ms / 10))
}

fn random_below(bound: u64) -> u64 {
    getrandom::u64().expect("the kernel provides random bytes") % bound.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnection_delays_are_jittered() {
        let waits = |how: fn(u64) -> Duration| (0..1000).map(|_| how(1000)).collect::<Vec<_>>();
        let backoffs = waits(half_to_all);
        assert!(backoffs.iter().all(|wait| (500..1000).contains(&wait.as_millis())));
        let mut buckets = [0; 10];
        backoffs.iter().for_each(|wait| buckets[(wait.as_millis() as usize - 500) / 50] += 1);
        assert!(buckets.iter().all(|count| (50..200).contains(count)), "{buckets:?}");
        let later = waits(up_to_a_tenth_more);
        assert!(later.iter().all(|wait| (1000..1100).contains(&wait.as_millis())), "never early");
    }
}
