//! Generates inference load for the demo, the benchmarks and the tests, and verifies each answer against the text that
//! the [simulated engine](crate::sim::engine) must produce.

mod client;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub use self::client::{Answer, Chat, Client, Failure, Usage};
use crate::sim::engine::expected_answer;

/// The longest wait before a retry, whatever `Retry-After` asks for.
const LONGEST_RETRY: Duration = Duration::from_secs(1);
/// The wait after a failure, so that an unreachable server does not cause a busy loop.
const PAUSE: Duration = Duration::from_millis(50);
/// An answer that takes longer has failed.
const ANSWER_LIMIT: Duration = Duration::from_secs(120);

/// Clients that each send one request after another. Dropping the load disconnects them.
#[derive(Debug)]
pub struct Load {
    clients: JoinSet<()>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    is_stopped: AtomicBool,
    /// The number of requests that have been started, without retries.
    started: AtomicU64,
    tally: Mutex<Tally>,
}

/// The results of a load.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The number of complete answers.
    pub served: u64,
    /// The number of rejections that had a `Retry-After` header.
    pub retried: u64,
    /// The number of other rejections and of interrupted answers.
    pub failed: u64,
    /// The number of answers with missing, repeated or wrong text.
    pub wrong_text: u64,
    /// The sum of the token counts that the complete answers reported.
    pub usage: Usage,
    /// The number of output tokens that were received, including those of interrupted answers.
    pub received_tokens: u64,
    /// The latency of each complete answer.
    pub latencies_ms: Vec<f64>,
    /// A description of the first failure or wrong answer.
    pub first_failure: Option<String>,
}

impl Load {
    /// Starts `clients` clients, which are spread evenly over the URLs. Each request is `chat` with one more word, its
    /// number, so that no two answers are the same.
    pub fn start(base_urls: &[String], key: &str, chat: &Chat, clients: usize) -> Load {
        Load::of(base_urls, key, chat, clients, u64::MAX)
    }

    /// Sends `requests` requests as [`Load::start`] does, and waits for their answers.
    pub async fn run(
        base_urls: &[String],
        key: &str,
        chat: &Chat,
        clients: usize,
        requests: u64,
    ) -> Tally {
        Load::of(base_urls, key, chat, clients, requests).finish().await
    }

    fn of(base_urls: &[String], key: &str, chat: &Chat, clients: usize, requests: u64) -> Load {
        let mut load = Load { clients: JoinSet::new(), shared: Arc::default() };
        for url in base_urls.iter().cycle().take(clients) {
            load.clients.spawn(load.shared.clone().send(
                Client::new(url, key),
                chat.clone(),
                requests,
            ));
        }
        load
    }

    /// Returns the results so far.
    pub fn tally(&self) -> Tally {
        self.shared.tally().clone()
    }

    /// Starts no more requests, and waits for the answers in progress.
    pub async fn stop(self) -> Tally {
        self.shared.is_stopped.store(true, Relaxed);
        self.finish().await
    }

    async fn finish(mut self) -> Tally {
        while self.clients.join_next().await.is_some() {}
        self.tally()
    }
}

impl Shared {
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send(self: Arc<Shared>, mut client: Client, mut chat: Chat, requests: u64) {
        let (prompt, mut is_retry) = (chat.prompt.clone(), false);
        while !self.is_stopped.load(Relaxed) {
            if !is_retry {
                let number = self.started.fetch_add(1, Relaxed);
                if number >= requests {
                    return;
                }
                chat.prompt = format!("{prompt} {number}");
            }
            let outcome = timeout(ANSWER_LIMIT, client.chat(&chat)).await.unwrap_or_else(|_| {
                let cause = format!("it took more than {} s", ANSWER_LIMIT.as_secs());
                Err(Failure::Interrupted { text: String::new(), cause })
            });
            let expected = expected_answer(&chat.prompt, chat.max_tokens as usize);
            let retry_after = self.tally().count(&outcome, &expected);
            is_retry = retry_after.is_some();
            if outcome.is_err() {
                sleep(retry_after.unwrap_or(PAUSE).clamp(PAUSE, LONGEST_RETRY)).await;
            }
        }
    }
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Tally) {
        self.served += other.served;
        self.retried += other.retried;
        self.failed += other.failed;
        self.wrong_text += other.wrong_text;
        self.usage += other.usage;
        self.received_tokens += other.received_tokens;
        self.latencies_ms.extend(other.latencies_ms);
        self.first_failure = self.first_failure.take().or(other.first_failure);
    }
}

impl Tally {
    /// Counts one outcome. If the request should be retried, returns the time to wait.
    pub(crate) fn count(
        &mut self,
        outcome: &Result<Answer, Failure>,
        expected: &str,
    ) -> Option<Duration> {
        let (text, is_right) = match outcome {
            Err(Failure::Rejected { status: 429 | 503 | 529, retry_after: Some(wait), .. }) => {
                self.retried += 1;
                return Some(*wait);
            }
            Err(Failure::Rejected { .. }) => ("", true),
            Err(Failure::Interrupted { text, .. }) => (text.as_str(), expected.starts_with(text)),
            Ok(answer) => (answer.text.as_str(), answer.text == expected),
        };
        self.received_tokens += text.split_whitespace().count() as u64;
        if !is_right {
            self.wrong_text += 1;
            self.first_failure
                .get_or_insert_with(|| format!("received {text:?} instead of {expected:?}"));
        }
        match outcome {
            Ok(answer) => {
                self.served += 1;
                self.usage += answer.usage;
                self.latencies_ms.push(answer.latency.as_secs_f64() * 1e3);
            }
            Err(failure) => {
                self.failed += 1;
                self.first_failure.get_or_insert_with(|| failure.to_string());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_repeated_text_is_counted() {
        let check = |outcome: Result<Answer, Failure>, expected| {
            let mut tally = Tally::default();
            tally.count(&outcome, " a b c");
            assert_eq!(
                (tally.served, tally.failed, tally.wrong_text, tally.received_tokens),
                expected
            );
        };
        let whole = |text: &str| Ok(Answer { text: text.into(), ..Answer::default() });
        let cut =
            |text: &str| Err(Failure::Interrupted { text: text.into(), cause: String::new() });
        check(whole(" a b c"), (1, 0, 0, 3));
        check(whole(" a b"), (1, 0, 1, 2));
        check(whole(" a b b c"), (1, 0, 1, 4));
        check(cut(" a b"), (0, 1, 0, 2));
        check(cut(" a c"), (0, 1, 1, 2));
    }
}
