//! Makes new TLS handshakes wait for the work of established connections.
//!
//! After a leader change, thousands of handshakes need many seconds of CPU time. If they all ran at once, each would
//! finish after its client had given up, and the heartbeats of connected agents would wait behind them.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::{
    io::Interest,
    net::TcpStream,
    runtime::Handle,
    sync::Semaphore,
    time::{sleep, timeout},
};

/// A handshake that starts later than this may not finish within an agent's timeout of two seconds.
const MAX_WAIT: Duration = Duration::from_millis(1_200);

/// One turn for each thread of a runtime.
pub(super) struct Turns(Semaphore);

impl Turns {
    pub(super) fn new(runtime: &Handle) -> Turns {
        Turns(Semaphore::new(runtime.metrics().num_workers()))
    }

    /// Waits until a handshake may start. Returns false if its client has left. No turn is held while waiting for a
    /// client, so slow clients delay nobody.
    pub(super) async fn wait(&self, stream: &TcpStream) -> bool {
        let has_left = || {
            let ready = stream.ready(Interest::READABLE).now_or_never();
            matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
        };
        let _turn = match timeout(MAX_WAIT, self.0.acquire()).await {
            Ok(turn) => turn,
            Err(_) => {
                // An agent leaves during this pause. Other clients then wait for as long as it takes.
                sleep(MAX_WAIT).await;
                if has_left() {
                    return false;
                }
                self.0.acquire().await
            }
        };
        tokio::task::yield_now().await;
        !has_left()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_is_still_there_gets_a_late_turn() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = async || {
            let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (client, listener.accept().await.unwrap().0)
        };
        let ((agent, of_agent), (_browser, of_browser)) = (connect().await, connect().await);
        let turns = Turns(Semaphore::new(0));
        let overload = async {
            sleep(Duration::from_millis(1_900)).await;
            turns.0.add_permits(1);
            sleep(Duration::from_millis(100)).await;
            drop(agent);
            of_agent.readable().await.unwrap();
        };
        assert_eq!(
            tokio::join!(turns.wait(&of_agent), turns.wait(&of_browser), overload),
            (false, true, ())
        );
    }
}
