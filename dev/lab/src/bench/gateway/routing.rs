//! Replays a trace through the gateway, smg and vllm-router, and preempts a quarter of their engines.
//!
//! Each router has its own cluster with the same filler. All replay the same requests at the same time, so that the
//! machine's load affects them alike. Each round has new clusters and the next part of the trace.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use rowen_api::v1;
use rowen_experiment::{Figure, percentile};
use rowen_local::Gateway;
use tokio::time::{Instant, sleep_until, timeout};

use super::peers::{Kind, Peer};
use super::stage::{FILLER, Stage, until};
use super::trace::{self, INPUT_SCALE, OUTPUT_SCALE, Request};
use crate::load::{Answer, Chat, Client, Failure, Tally};
use crate::sim::engine::{Cache, expected_answer, prompt_ids};

/// The trace, the engines and the preemption run this many times faster than real ones.
const SPEED: u32 = 5;
const ENGINES: u16 = 8;
const PREEMPTED: u16 = ENGINES / 4;
/// The properties of an engine, in the trace's tokens and time.
const PREFILL_US: u32 = 100;
const TOKEN_INTERVAL_MS: u32 = 30;
const CACHE_TOKENS: u32 = 1 << 20;
/// The default grace period and drain delay of a filler.
const NOTICE_MS: u32 = 30_000;
const WITHDRAW_MS: u32 = NOTICE_MS / 6;
/// The gateway's time to the first token may be this many times that of the better router.
const FIRST_TOKEN_BAR: f64 = 1.1;
/// A client sends a failed request again at once, up to this many times in all.
const ATTEMPTS: usize = 3;
const ANSWER_LIMIT: Duration = Duration::from_secs(60);
/// The routers receive a request this long after each other, so that they do not compete for the cores.
const STAGGER: Duration = Duration::from_millis(20);
/// Both routers retry at once, and notice a stopped engine within a second.
const RECOVERY_FLAGS: &str =
    "--retry-initial-backoff-ms 1 --health-check-interval-secs 1 --health-failure-threshold 1";
/// The routers, with the flags of their cache-aware policies.
const ROUTERS: [(Kind, &str); 2] = [
    (Kind::Smg, "--cache-threshold 0.3 --load-monitor-interval 1"),
    (Kind::VllmRouter, "--cache-threshold 0.3"),
];

/// The part of a trace to replay.
#[derive(Debug, clap::Args)]
pub(super) struct Replay {
    /// Request trace that the part `routing` replays, in Mooncake's JSON Lines format [default: a synthetic trace]
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Minutes to skip at the start of the trace.
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip_minutes: u32,
    /// Minutes of the trace that each round replays, at five times their speed.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..=60))]
    trace_minutes: u32,
}

/// The requests of one round. The first quarter fills the caches, and the last quarter starts with the preemption.
struct Round<'a> {
    requests: &'a [Request],
    start_ms: u64,
    length_ms: u64,
}

/// A router in front of its engines. It is dropped before its cluster.
struct Site {
    name: &'static str,
    url: String,
    key: String,
    peer: Option<Peer>,
    _gateway: Option<Gateway>,
    stage: Stage,
}

/// What a client observed of one request.
struct Outcome {
    /// When the request was sent, and then each time that its answer grew beyond that of all earlier attempts.
    times: Vec<Instant>,
    attempts: Vec<Result<Answer, Failure>>,
}

/// The results of one router in all rounds.
#[derive(Default)]
struct Results {
    name: &'static str,
    /// The same figures for each round.
    rounds: Vec<Vec<Figure>>,
    /// The requests that failed at least once.
    failed: u32,
    /// The last attempt of each request.
    tally: Tally,
}

pub(super) async fn measure(
    stage: &mut Stage,
    (args, rounds): (&Replay, u32),
    (gateway, peers): (Option<&Path>, Option<&Path>),
    folder: &Path,
) -> Result<()> {
    let length_ms = u64::from(args.trace_minutes) * 60_000;
    let skip_ms = u64::from(args.skip_minutes) * 60_000;
    let end_ms = skip_ms + length_ms * u64::from(rounds);
    let requests =
        args.trace.as_deref().map_or_else(|| Ok(trace::synthetic(end_ms)), trace::read)?;
    ensure!(
        requests.last().is_some_and(|last| last.at_ms >= end_ms),
        "the trace is shorter than {} minutes; lower --rounds, --trace-minutes or --skip-minutes",
        end_ms / 60_000
    );
    let found = |(kind, flags): (Kind, _)| Some((kind, kind.find(peers)?, flags));
    let routers: Vec<_> = ROUTERS.into_iter().filter_map(found).collect();
    stage.figures.push(
        Figure::new("routers", "", routers.len() as f64, "programs").at_least(ROUTERS.len() as f64),
    );
    let mut results: Vec<_> = (0..=routers.len()).map(|_| Results::default()).collect();
    let mut shared = Vec::new();
    for start_ms in (skip_ms..end_ms).step_by(length_ms as usize) {
        let [from, to] =
            [start_ms, start_ms + length_ms].map(|ms| requests.partition_point(|it| it.at_ms < ms));
        let round = Round { requests: &requests[from..to], start_ms, length_ms };
        let mut sites = Vec::new();
        for router in [None].into_iter().chain(routers.iter().map(Some)) {
            let folder = folder.join(format!("routing-{start_ms}-{}", sites.len()));
            sites.push(Box::pin(Site::start(&folder, gateway, router)).await?);
        }
        let start = Instant::now();
        let replays = (0..).zip(&sites).map(|(at, site)| site.replay(&round, start + STAGGER * at));
        let outcomes = try_join_all(replays).await?;
        let (expected, hit_rate) = round.expected();
        shared.push(hit_rate);
        for ((results, site), outcomes) in results.iter_mut().zip(&sites).zip(&outcomes) {
            results.name = site.name;
            results.add(&round, start, outcomes, &expected);
        }
    }
    report(stage, &results, percentile(&shared, 50));
    Ok(())
}

impl Round<'_> {
    /// The time from the start of the replay until a time of the trace.
    fn offset(&self, at_ms: u64) -> Duration {
        Duration::from_millis(at_ms - self.start_ms) / SPEED
    }

    fn preemption(&self) -> Duration {
        self.offset(self.start_ms + self.length_ms * 3 / 4)
    }

    /// The name of the phase in which a request is sent, unless it only fills the caches.
    fn phase(&self, request: &Request) -> Option<&'static str> {
        match (request.at_ms - self.start_ms) * 4 / self.length_ms {
            0 => None,
            1 | 2 => Some("steady"),
            _ => Some("preempted"),
        }
    }

    /// Returns the right answers, and the hit rate of one cache with the size of all engines' caches in the steady phase.
    fn expected(&self) -> (Vec<String>, f64) {
        let mut cache = Cache::of_tokens(CACHE_TOKENS / INPUT_SCALE * u32::from(ENGINES));
        let mut answers = Vec::new();
        let (mut cached, mut all) = (0, 0);
        for request in self.requests {
            let chat = request.chat();
            let ids = prompt_ids(&chat.prompt);
            let hits = cache.add("", &ids);
            if self.phase(request) == Some("steady") {
                cached += hits;
                all += ids.len();
            }
            answers.push(expected_answer(&chat.prompt, chat.max_tokens as usize));
        }
        (answers, 100.0 * cached as f64 / all as f64)
    }
}

impl Site {
    /// Starts the engines, and `router` or else the gateway.
    async fn start(
        folder: &Path,
        program: Option<&Path>,
        router: Option<&(Kind, PathBuf, &str)>,
    ) -> Result<Site> {
        let flags = format!(
            "--prefill-us {} --token-interval-ms {} --cache-tokens {}",
            PREFILL_US * INPUT_SCALE / SPEED,
            TOKEN_INTERVAL_MS * OUTPUT_SCALE / SPEED,
            CACHE_TOKENS / INPUT_SCALE
        );
        let configure = |filler: &mut v1::FillerSpec| {
            filler.max_instances = ENGINES.into();
            filler.notice_ms = (NOTICE_MS / SPEED).into();
            filler.withdraw_ms = (WITHDRAW_MS / SPEED).into();
            // The gateway uses the default concurrency. The other routers need one key for all engines.
            filler.serve.iter_mut().for_each(|serve| serve.concurrency = 0);
            if router.is_some() {
                filler.serve = None;
                filler.env.insert("ROWEN_API_KEY".into(), "engine".into());
            }
        };
        let stage = Stage::start_with(folder, program, ENGINES, &flags, configure).await?;
        let urls = until("the engines are not ready", async || {
            let urls = ready_urls(&stage.rpc.endpoints(FILLER, "").await?);
            ensure!(urls.len() == usize::from(ENGINES), "only {} are", urls.len());
            Ok(urls)
        })
        .await?;
        let Some((kind, program, flags)) = router else {
            let key = stage.key("routing", None).await?.secret;
            let gateway = stage.gateway("routing").await?;
            let url = gateway.url().to_owned();
            return Ok(Site {
                name: "rowen",
                url,
                key,
                peer: None,
                _gateway: Some(gateway),
                stage,
            });
        };
        let peer = Peer::start(*kind, program, &stage, &urls, &format!("{RECOVERY_FLAGS} {flags}"))
            .await?;
        let key = stage.engine_key.clone();
        until(&format!("{} does not use all engines", kind.name()), async || {
            let healthy =
                peer.workers(&key).await?.iter().filter(|it| it["is_healthy"] == true).count();
            ensure!(healthy == urls.len(), "only {healthy} are healthy");
            Ok(())
        })
        .await?;
        Ok(Site {
            name: kind.name(),
            url: peer.url.clone(),
            key,
            peer: Some(peer),
            _gateway: None,
            stage,
        })
    }

    async fn replay(&self, round: &Round<'_>, start: Instant) -> Result<Vec<Outcome>> {
        let send = async {
            let mut clients = Vec::new();
            for request in round.requests {
                let chat = request.chat();
                sleep_until(start + round.offset(request.at_ms)).await;
                clients.push(tokio::spawn(Outcome::of(Client::new(&self.url, &self.key), chat)));
            }
            anyhow::Ok(try_join_all(clients).await?)
        };
        let preempt = async {
            sleep_until(start + round.preemption()).await;
            let preempted = timeout(Duration::from_millis(NOTICE_MS.into()), self.preempt()).await;
            preempted.with_context(|| {
                format!("a job has not preempted {PREEMPTED} engines of {}", self.name)
            })?
        };
        Ok(tokio::try_join!(send, preempt)?.0)
    }

    /// Submits a job, and removes its victims from the router as soon as they leave the filler's endpoints.
    async fn preempt(&self) -> Result<()> {
        let job = v1::JobSpec {
            name: "training".into(),
            workers: 1,
            resources: Some(v1::Resources { gpus: PREEMPTED.into(), ..Default::default() }),
            command: vec!["sleep".into(), "3600".into()],
            ..Default::default()
        };
        self.stage.rpc.submit(job).await?;
        let mut version = String::new();
        loop {
            let endpoints = self.stage.rpc.endpoints(FILLER, &version).await?;
            if let Some(peer) = &self.peer {
                peer.keep_workers(&self.key, &ready_urls(&endpoints)).await?;
            }
            if endpoints.ready.len() == usize::from(ENGINES - PREEMPTED) {
                return Ok(());
            }
            version = endpoints.version;
        }
    }
}

fn ready_urls(endpoints: &v1::Endpoints) -> Vec<String> {
    endpoints.ready.iter().map(|endpoint| format!("http://127.0.0.1:{}", endpoint.port)).collect()
}

impl Outcome {
    async fn of(mut client: Client, chat: Chat) -> Outcome {
        let mut times = vec![Instant::now()];
        let mut longest = 0;
        let mut on_text = |text: &str| {
            if text.len() > longest {
                longest = text.len();
                times.push(Instant::now());
            }
        };
        let mut attempts = Vec::new();
        while attempts.len() < ATTEMPTS && attempts.last().is_none_or(Result::is_err) {
            let late =
                |_| Err(Failure::Interrupted { text: String::new(), cause: "it timed out".into() });
            attempts.push(
                timeout(ANSWER_LIMIT, client.watch(&chat, &mut on_text)).await.unwrap_or_else(late),
            );
        }
        Outcome { times, attempts }
    }

    /// The time to the first token, and then the times between tokens, each with its end.
    fn waits_ms(&self) -> impl Iterator<Item = (f64, Instant)> {
        self.times.windows(2).map(|pair| ((pair[1] - pair[0]).as_secs_f64() * 1e3, pair[1]))
    }
}

impl Results {
    fn add(
        &mut self,
        round: &Round<'_>,
        start: Instant,
        outcomes: &[Outcome],
        expected: &[String],
    ) {
        let mut figures = Vec::new();
        for phase in ["steady", "preempted"] {
            let mut tally = Tally::default();
            let mut first_ms = Vec::new();
            for ((request, outcome), expected) in round.requests.iter().zip(outcomes).zip(expected)
            {
                if round.phase(request) == Some(phase) {
                    tally.count(&outcome.attempts[outcome.attempts.len() - 1], expected);
                    first_ms.extend(outcome.waits_ms().next().map(|(ms, _)| ms));
                }
            }
            let hit_rate =
                100.0 * tally.usage.cached_tokens as f64 / tally.usage.prompt_tokens as f64;
            figures.push(Figure::new("hit_rate", phase, hit_rate, "%"));
            let mean_ms = first_ms.iter().sum::<f64>() / first_ms.len() as f64;
            figures.push(Figure::new("first_token_mean", phase, mean_ms, "ms"));
            for (name, percent) in [("first_token_p50", 50), ("first_token_p99", 99)] {
                figures.push(Figure::new(name, phase, percentile(&first_ms, percent), "ms"));
            }
            self.tally += tally;
        }
        let pauses = outcomes.iter().flat_map(|outcome| outcome.waits_ms().skip(1));
        let pauses = pauses.filter(|(_, end)| *end > start + round.preemption());
        let longest_ms = pauses.map(|(ms, _)| ms).fold(0.0, f64::max);
        figures.push(Figure::new("longest_pause", "preempted", longest_ms, "ms"));
        self.failed += outcomes.iter().filter(|it| it.attempts[0].is_err()).count() as u32;
        self.rounds.push(figures);
    }

    fn median(&self, figure: usize) -> f64 {
        percentile(&self.rounds.iter().map(|round| round[figure].value).collect::<Vec<_>>(), 50)
    }
}

/// The first results are the gateway's. Its times are reported beside those of the router that is better in each.
fn report(stage: &mut Stage, results: &[Results], shared_hit_rate: f64) {
    for (at, Figure { name, case: phase, unit, .. }) in results[0].rounds[0].iter().enumerate() {
        let better = results[1..].iter().map(|router| router.median(at)).reduce(f64::min);
        for (index, router) in results.iter().enumerate() {
            let figure =
                Figure::new(name, format!("{} {phase}", router.name), router.median(at), unit);
            stage.figures.push(match (*name, better.filter(|_| index == 0)) {
                ("hit_rate", _) if phase == "steady" => {
                    figure.beside("one shared cache", shared_hit_rate)
                }
                ("hit_rate", _) | (_, None) => figure,
                ("longest_pause", Some(better)) => figure.beside("better router", better),
                (_, Some(better)) => figure
                    .beside("better router", better)
                    .at_most((better * FIRST_TOKEN_BAR).floor()),
            });
        }
    }
    for router in results {
        stage.figures.push(Figure::new("failed", router.name, router.failed.into(), "requests"));
        stage.check_answers(&format!("routing with {}", router.name), &router.tally);
    }
}
