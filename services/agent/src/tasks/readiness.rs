//! Runs an instance's readiness probe repeatedly for as long as the instance runs.
//!
//! This module reports the results but does not act on them.

use std::{
    collections::BTreeMap, io, net::Ipv6Addr, path::PathBuf, process::Stdio, sync::LazyLock,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::{Client, header, redirect::Policy};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::{launch::cache::cause, shim, signals, spec::ProbeSpec, user::TaskUser};

/// The default timeout of a probe.
const TRY: Duration = Duration::from_secs(5);
/// With the default settings, the time limit of the probes that follow a timeout of a ready instance. One slow response
/// then does not remove an instance from the endpoints, but a hang does so within ten seconds.
const RETRY: Duration = Duration::from_secs(1);
/// The default number of consecutive failures after which the probe is reported as failing.
const FAILURES: u32 = 3;
/// The minimum interval between reports of a changed probe error, because each report becomes a log entry.
const RETELL: Duration = Duration::from_secs(5);
/// The minimum interval between probes while they pass. A short period is meant to detect the end of the warm-up
/// quickly, and would otherwise keep a node with many instances busy.
const WHILE_PASSING: Duration = Duration::from_secs(1);

/// The client for all HTTP probes. It uses no proxy, loads no CA certificates and keeps no connections open.
static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .redirect(Policy::none())
        .pool_max_idle_per_host(0)
        .user_agent("rowen")
        // Small servers may require `Host` rather than `host`, and may send malformed headers.
        .http1_title_case_headers()
        .http1_ignore_invalid_headers_in_responses(true)
        .build()
        .expect("the client's configuration is constant and valid")
});

/// An instance and its probe.
pub(crate) struct Target {
    pub(crate) probe: ProbeSpec,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) env: BTreeMap<String, String>,
    /// The user that the instance and its probe command run as.
    pub(crate) user: Option<TaskUser>,
    /// The instance's `working_dir`, in which a probe command runs. Empty if it has none.
    pub(crate) working_dir: PathBuf,
    /// The task's own directory. A probe command runs there if `working_dir` is empty or exists only in an image.
    pub(crate) dir: PathBuf,
    /// The mounts that isolate a probe command, which runs outside the instance's cgroups.
    pub(crate) mounts: shim::Mounts,
}

/// Probes an instance forever. Calls `tell` when the probe starts to pass, and with the error when it has failed often
/// enough.
pub(crate) async fn watch<F: Future<Output = ()>>(
    mut target: Target,
    tell: impl Fn(Result<(), String>) -> F,
) {
    let period = Duration::from_millis(target.probe.period_ms.max(10));
    let most = if target.probe.failures == 0 { FAILURES } else { target.probe.failures };
    let (mut failures, mut told, mut told_at) = (0_u32, None, Instant::now());
    let has_defaults = target.probe.failures == 0 && target.probe.timeout_ms == 0;
    loop {
        let begun = Instant::now();
        let got = ask(&target).await;
        // A timeout is one failure, because a busy engine can be slow to answer once.
        failures = if got.is_ok() { 0 } else { failures.saturating_add(1) };
        let has_hung = got.is_err() && begun.elapsed() >= RETRY;
        let is_news = match (&told, &got) {
            (Some(Err(before)), Err(now)) => before != now && told_at.elapsed() >= RETELL,
            (_, Err(_)) => failures >= most,
            (told, Ok(())) => *told != Some(Ok(())),
        };
        let pause = if got.is_ok() { period.max(WHILE_PASSING) } else { period };
        if is_news {
            tell(got.clone()).await;
            (told, told_at) = (Some(got), Instant::now());
        }
        if has_defaults {
            let is_suspect = has_hung && told == Some(Ok(()));
            target.probe.timeout_ms = if is_suspect { RETRY.as_millis() as u64 } else { 0 };
        }
        sleep(pause).await;
    }
}

/// Runs the probe once. The error describes the request and its result.
async fn ask(target: &Target) -> Result<(), String> {
    let probe = &target.probe;
    let limit = if probe.timeout_ms == 0 { TRY } else { Duration::from_millis(probe.timeout_ms) };
    if !probe.exec.is_empty() {
        return runs(target, limit).await.map_err(|got| format!("the probe command {got}"));
    }
    let (host, port) =
        (target.host.as_str(), if probe.port == 0 { target.port } else { probe.port });
    let tried = async {
        match probe.path.is_empty() {
            true => Ok(TcpStream::connect((host, port)).await.map(drop)?),
            false => answers(target, port).await,
        }
    };
    let got = match timeout(limit, tried).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => match is_refused(&error) {
            true if probe.port == 0 => {
                "connection refused (the instance should listen on $ROWEN_PORT)".to_owned()
            }
            true => "connection refused".to_owned(),
            false => cause(&*error).to_string(),
        },
        Err(_) => format!("no response within {limit:?}"),
    };
    let verb = if probe.path.is_empty() { "connect to" } else { "GET" };
    Err(format!("{verb} {host}:{port}{}: {got}", probe.path))
}

fn is_refused(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// Sends a GET request, which passes if the status is 2xx. Redirects are not followed.
async fn answers(target: &Target, port: u16) -> anyhow::Result<()> {
    let host = match target.host.parse::<Ipv6Addr>() {
        Ok(addr) => format!("[{addr}]"),
        Err(_) => target.host.clone(),
    };
    let path = escaped(&target.probe.path);
    let slash = if path.starts_with('/') { "" } else { "/" };
    let request = CLIENT.get(format!("http://{host}:{port}{slash}{path}"));
    let status = request.header(header::CONNECTION, "close").send().await?.status();
    anyhow::ensure!(status.is_success(), "{status}");
    Ok(())
}

/// Percent-encodes the characters that users write in a path but that a URL must escape, such as `"` and spaces.
fn escaped(path: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'\\')
        .add(b'<')
        .add(b'>')
        .add(b'`')
        .add(b'{')
        .add(b'}');
    utf8_percent_encode(path, ESCAPED).to_string()
}

async fn runs(target: &Target, limit: Duration) -> Result<(), String> {
    let cannot_start = |error| format!("cannot be started: {error}");
    let exec = &target.probe.exec;
    let mut command = tokio::process::Command::new(&exec[0]);
    command.args(&exec[1..]).env_clear().envs(&target.env);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    signals::reset_for(command.as_std_mut());
    let mounts = target.mounts.clone();
    #[expect(unsafe_code, reason = "system calls, between fork and exec")]
    unsafe {
        command.pre_exec(move || mounts.enter()); // before the user is changed, who may not mount
    }
    // Any error other than a missing directory may not apply to the task's user, for example on NFS.
    let is_missing = tokio::fs::try_exists(&target.working_dir).await.is_ok_and(|exists| !exists);
    let dir = if is_missing { &target.dir } else { &target.working_dir };
    match &target.user {
        Some(user) => user.runs(command.as_std_mut(), dir).map_err(cannot_start)?,
        None => drop(command.current_dir(dir)),
    }
    let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(cannot_start)?;
    let group = child.id().map(Group);
    if let Ok(ended) = timeout(limit, child.wait()).await {
        let status = ended.map_err(cannot_start)?;
        return if status.success() { Ok(()) } else { Err(format!("failed with {status}")) };
    }
    drop(group);
    // A process that hangs in the driver survives SIGKILL. The wait is limited, because the instance must be removed
    // from the endpoints.
    let _ = timeout(limit, child.wait()).await;
    Err(format!("did not finish within {limit:?}"))
}

/// The process group of a probe command. The command can use the instance's GPUs and has no shim, so the whole group is
/// killed when the probe ends.
struct Group(u32);

impl Drop for Group {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0 as i32), Signal::SIGKILL);
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::process;

    fn http(listener: &TcpListener, path: &str) -> Target {
        let addr = listener.local_addr().unwrap();
        let probe = ProbeSpec { path: path.into(), port: 0, ..ProbeSpec::default() };
        let (env, dir, mounts) = (BTreeMap::new(), PathBuf::new(), shim::Mounts::default());
        let host = addr.ip().to_string();
        Target {
            probe,
            host,
            port: addr.port(),
            env,
            user: None,
            working_dir: PathBuf::new(),
            dir,
            mounts,
        }
    }

    /// Reads the head of an HTTP request.
    async fn request(stream: &mut TcpStream) -> String {
        let mut text = Vec::new();
        while !text.ends_with(b"\r\n\r\n") {
            text.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(text).unwrap()
    }

    #[tokio::test]
    async fn an_instance_is_ready_when_it_answers_with_2xx() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let check = async |answer: &str, expect: bool| {
            let target = http(&listener, "health?deep=1");
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let request = request(&mut stream).await;
                assert!(request.starts_with("GET /health?deep=1 HTTP/1.1\r\n"), "{request}");
                assert!(request.contains(&format!("\r\nHost: 127.0.0.1:{}\r\n", target.port)));
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            let (passed, ()) = tokio::join!(ask(&target), serve);
            assert_eq!(passed.is_ok(), expect, "{answer}");
        };
        check("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n", true).await;
        check("HTTP/1.0 204 No Content\r\nno header\r\n\r\n", true).await;
        check("HTTP/1.1 302 Found\r\nlocation: /\r\n\r\n", false).await;
        check("HTTP/1.1 503 Service Unavailable\r\n\r\n", false).await;
        check("SSH-2.0-OpenSSH_9.6\r\n\r\n", false).await;
        check("", false).await;
    }

    /// Reruns itself in a child process that has a failing proxy and no CA certificates.
    #[tokio::test]
    async fn a_probe_needs_no_certificates_and_ignores_the_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = http(&listener, "/");
        let is_child = std::env::var_os("TEST_CHILD").is_some();
        let status = if is_child { "200 OK" } else { "502 Bad Gateway" };
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            request(&mut stream).await;
            stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
        });
        if is_child {
            assert_eq!(ask(&target).await, Ok(()));
            return;
        }
        let name = "tasks::readiness::tests::a_probe_needs_no_certificates_and_ignores_the_proxy";
        let mut child = tokio::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", name]).env_clear().env("TEST_CHILD", "1");
        child.env("HTTP_PROXY", format!("http://127.0.0.1:{}", target.port));
        child.env("SSL_CERT_FILE", "/dev/null");
        let output = String::from_utf8(child.output().await.unwrap().stdout).unwrap();
        assert!(output.contains("ok. 1 passed"), "{output}");
    }

    /// The server fails once, which is tolerated, then fails three times, and then recovers.
    #[tokio::test]
    async fn an_instance_is_probed_for_as_long_as_it_runs() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut target = http(&listener, "/health");
        target.probe.period_ms = 200;
        let (port, (sender, mut told)) = (target.port, tokio::sync::mpsc::unbounded_channel());
        tokio::spawn(watch(target, move |got| {
            sender.send(got).unwrap();
            std::future::ready(())
        }));
        for status in [200, 503, 200, 503, 503, 503, 200] {
            let (mut stream, _) = listener.accept().await.unwrap();
            request(&mut stream).await;
            stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await.unwrap();
        }
        let failed = Err(format!("GET 127.0.0.1:{port}/health: 503 Service Unavailable"));
        for expect in [Ok(()), failed, Ok(())] {
            assert_eq!(told.recv().await, Some(expect));
        }
        drop(listener);
        assert!(told.recv().await.unwrap().unwrap_err().ends_with("should listen on $ROWEN_PORT)"));
    }

    /// The second request times out after 20 periods. The first change after that is the third 503.
    #[tokio::test]
    async fn a_timeout_counts_as_one_failure() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut target = http(&listener, "/health");
        (target.probe.period_ms, target.probe.timeout_ms) = (50, 1_000);
        let (sender, mut told) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(watch(target, move |got| {
            sender.send(got).unwrap();
            std::future::ready(())
        }));
        for status in [Some(200), None, Some(200), Some(503), Some(503), Some(503)] {
            let (mut stream, _) = listener.accept().await.unwrap();
            request(&mut stream).await;
            match status {
                Some(status) => {
                    let response = format!("HTTP/1.1 {status} X\r\n\r\n");
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
                None => assert_eq!(stream.read(&mut [0]).await.unwrap(), 0),
            }
        }
        assert_eq!(told.recv().await, Some(Ok(())));
        let failure = told.recv().await.unwrap().unwrap_err();
        assert!(failure.ends_with("503 Service Unavailable"), "{failure}");
    }

    #[tokio::test]
    async fn a_hang_is_confirmed_with_short_probes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (sender, mut told) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(watch(http(&listener, "/health"), move |got| {
            sender.send(got).unwrap();
            std::future::ready(())
        }));
        let (mut stream, _) = listener.accept().await.unwrap();
        request(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        assert_eq!(told.recv().await, Some(Ok(())));
        let failure = told.recv().await.unwrap().unwrap_err();
        assert!(failure.ends_with("no response within 1s"), "{failure}");
    }

    #[test]
    fn every_probe_path_is_escaped_to_a_valid_url() {
        assert_eq!(escaped("/health?deep=1&of=%20a"), "/health?deep=1&of=%20a");
        assert_eq!(escaped("/is it?q={\"deep\":1}"), "/is%20it?q=%7B%22deep%22:1%7D");
        for character in ('\u{0}'..='\u{2ff}').chain(['中']) {
            let path = escaped(&format!("/{character}?{character}"));
            let url = reqwest::Url::parse(&format!("http://a:1{path}")).unwrap();
            assert!(url.as_str().parse::<axum::http::Uri>().is_ok(), "{character:?}");
            assert_eq!(url.fragment(), None, "{character:?}");
        }
    }

    #[tokio::test]
    async fn a_canceled_probe_closes_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = http(&listener, "/");
        let mut stream = tokio::select! {
            _ = ask(&target) => panic!("there was no answer"),
            stream = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                request(&mut stream).await;
                stream
            } => stream,
        };
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_canceled_probe_command_leaves_no_processes() {
        let dir = tempfile::tempdir().unwrap();
        let mark = dir.path().to_string_lossy().into_owned();
        let script = "sleep 300 & sleep 300 | cat";
        let target = Target {
            probe: ProbeSpec {
                path: String::new(),
                port: 0,
                exec: ["sh", "-c", script].map(str::to_owned).into(),
                ..ProbeSpec::default()
            },
            host: String::new(),
            port: 0,
            user: None,
            env: [("ROWEN_TASK_DIR".into(), mark), ("PATH".into(), "/usr/bin:/bin".into())].into(),
            working_dir: PathBuf::new(),
            dir: dir.path().to_owned(),
            mounts: shim::Mounts::default(),
        };
        let hangs = timeout(Duration::from_millis(500), ask(&target)).await;
        assert!(hangs.is_err());
        while !process::strays(dir.path(), &[]).is_empty() {
            sleep(Duration::from_millis(5)).await; // This never ends if a process has survived.
        }
    }

    #[tokio::test]
    async fn a_refused_http_connection_is_recognized_by_its_kind() {
        let mut target = http(&TcpListener::bind("127.0.0.1:0").await.unwrap(), "/");
        // A socket that is bound but does not listen keeps other tests off its port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        target.port = socket.local_addr().unwrap().port();
        assert!(is_refused(&answers(&target, target.port).await.unwrap_err()));
        assert!(!is_refused(&anyhow::anyhow!("Connection refused")));
    }
}
