//! Runs the replica and the gateway of `rowen guest` as child processes, which never outlive it.

use std::{
    fs,
    net::TcpListener,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rowen_api::v1::{GetGuestsRequest, GetKeyRequest, KeySelector};
use rowen_client::{Client, Options};
use rowen_tls::{Authority, DEFAULT_DAYS, Identity, Role, write_secret};
use rowen_views::words;
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep, timeout},
};

use crate::{
    config::{Config, option},
    directory::{Directory, host_name, open_log, private_dir},
    slurm::output,
};

const START_LIMIT: Duration = Duration::from_secs(120);
const STOP_LIMIT: Duration = Duration::from_secs(45);
const RESTART_PAUSE: Duration = Duration::from_secs(5);
const CERTIFICATE_AGE: Duration = Duration::from_secs(30 * 86_400);

/// The running processes, in the order of their start.
#[derive(Default)]
pub(crate) struct Services {
    all: Vec<Service>,
    /// The CA's directory, and when it last issued the certificates of the gateway and the operator.
    issued: Option<(PathBuf, Instant)>,
    /// The address of the replica.
    pub(crate) addr: Option<String>,
    /// The gateway's socket. While no gateway is running, clients wait in its queue instead of being refused.
    listener: Option<TcpListener>,
}

struct Service {
    command: Command,
    child: Child,
    log: PathBuf,
    started: Instant,
}

impl Services {
    /// Starts or resumes the cluster in `dir`, writes its file `env`, and returns the operator's client. `listener`
    /// is the gateway's socket from before a restart.
    pub(crate) async fn start(
        &mut self,
        args: &Config,
        rowen: &Path,
        directory: &Directory,
        listener: Option<TcpListener>,
    ) -> Result<Client> {
        let dir = &directory.path;
        let listen = args.listen.unwrap_or(([0; 4], 7077).into());
        let addr = match &args.advertise {
            Some(addr) => addr.clone(),
            None if listen.ip().is_unspecified() => format!("{}:{}", host_name()?, listen.port()),
            None => listen.to_string(),
        };
        let (tls, operator) = (dir.join("replica/tls"), dir.join("replica/tls/operator"));
        let command = |words: &[&str]| {
            let mut command = Command::new(rowen);
            command
                .args(words)
                .env("ROWEN_ADDR", &addr)
                .env("ROWEN_TLS", &operator)
                .env_remove("ROWEN_TOKEN")
                .env_remove("ROWEN_JOIN_TOKEN")
                .stdin(Stdio::null());
            command
        };
        TcpListener::bind(listen).with_context(|| {
            format!("cannot listen on {listen}; choose another address with --listen")
        })?;
        private_dir(&dir.join("replica"))?;
        let listener =
            listen_for_clients(&args.gateway_listen, listener).await.with_context(|| {
                format!(
                    "cannot listen on {}; choose another address with --gateway-listen",
                    args.gateway_listen
                )
            })?;
        // The certificate names the replica's address, and `rowen cluster remove` revokes it by that name.
        if directory.record.addr != addr
            && let Ok(authority) = Authority::open(&tls)
        {
            authority.issue(&Identity::of_replica(&addr)?, DEFAULT_DAYS, &tls)?;
        }
        let mut replica = command(&[
            "serve",
            "--bootstrap",
            "--listen",
            &listen.to_string(),
            "--advertise",
            &addr,
        ]);
        replica.arg("--dir").arg(dir.join("replica"));
        let client = || {
            Client::new(Options {
                addrs: vec![addr.clone()],
                tls: Some(operator.clone()),
                ..Options::default()
            })
        };
        let _ = self.issue(&tls); // They may have expired. A new cluster has no CA yet.
        self.spawn(replica, dir.join("replica.log"), async || {
            client().get_guests(GetGuestsRequest {}).await.ok()
        })
        .await?;
        self.issue(&tls)?;

        let (env, key) = (dir.join("env"), dir.join("trial.key"));
        // `env` is written last, so a first start that failed is completed here.
        if !env.exists() && !key.exists() {
            set_up(client(), &command, &key).await?;
        }

        let address = dir.join("gateway/address");
        let _ = fs::remove_file(&address);
        let mut gateway =
            command(&["gateway", "--listen", &args.gateway_listen, "--listen-on-stdin"]);
        let (options, public_url) = gateway_options(args, dir, listener.local_addr()?)?;
        gateway
            .env("ROWEN_TLS", tls.join("gateway"))
            .args(options)
            .stdin(OwnedFd::from(listener.try_clone()?));
        let read_url = async || fs::read_to_string(&address).ok().filter(|url| !url.is_empty());
        let url = self
            .spawn(gateway, dir.join("gateway.log"), read_url)
            .await
            .context("check --gateway-arg")?;
        let url = public_url.unwrap_or(url);
        self.listener = Some(listener);
        self.addr = Some(addr.clone());

        let variables = [
            ("ADDR", addr.clone()),
            ("TLS", operator.display().to_string()),
            ("GATEWAY", url.clone()),
            ("TRIAL_KEY", fs::read_to_string(key).unwrap_or_default()),
        ];
        let export = |(name, value): (&str, String)| {
            format!("export ROWEN_{name}={}\n", words::command(&[value.trim().into()]))
        };
        write_secret(&env, &variables.map(export).concat())?;
        let env = words::command(&[env.display().to_string()]);
        rowen_terminal::note(&format!(
            "The gateway is at {}. To use the cluster, run `. {env}`.",
            url.trim()
        ));
        Ok(client())
    }

    fn issue(&mut self, tls: &Path) -> Result<()> {
        self.issued = Some((tls.to_owned(), Instant::now()));
        for (role, name) in [(Role::Gateway, "gateway"), (Role::Operator, "operator")] {
            Authority::open(tls)?.issue(
                &Identity::new(role, "guest")?,
                DEFAULT_DAYS,
                &tls.join(name),
            )?;
        }
        Ok(())
    }

    /// Starts a process, and waits until `probe` succeeds.
    async fn spawn<T>(
        &mut self,
        mut command: Command,
        log: PathBuf,
        probe: impl AsyncFn() -> Option<T>,
    ) -> Result<T> {
        let file = open_log(&log)?;
        // Ctrl-C must not stop the cluster before its guests have drained.
        command.stdout(file.try_clone()?).stderr(file).process_group(0).kill_on_drop(true);
        #[expect(unsafe_code, reason = "one system call, between fork and exec")]
        let mut child =
            unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?)) }
                .spawn()?;
        let ready = async {
            loop {
                match probe().await {
                    Some(value) => break value,
                    None => sleep(Duration::from_millis(100)).await,
                }
            }
        };
        let value = tokio::select! {
            value = timeout(START_LIMIT, ready) => value.ok().with_context(|| format!("the cluster does not answer; check --advertise, and see {}", log.display()))?,
            _ = child.wait() => {
                let text = fs::read_to_string(&log).unwrap_or_default();
                let cause = text.lines().rev().find_map(|line| line.strip_prefix("error: "));
                bail!("{}; see {}", cause.unwrap_or("a server has exited"), log.display());
            }
        };
        self.all.push(Service { command, child, log, started: Instant::now() });
        Ok(value)
    }

    /// Restarts the processes that have exited, and renews the certificates.
    pub(crate) fn revive(&mut self) {
        for one in self.all.iter_mut().filter(|one| one.started.elapsed() >= RESTART_PAUSE) {
            if let Ok(Some(status)) = one.child.try_wait() {
                tracing::warn!("restarting a server after {status}; see {}", one.log.display());
                one.started = Instant::now();
                match one.command.spawn() {
                    Ok(child) => one.child = child,
                    Err(error) => tracing::warn!("cannot restart it: {error}"),
                }
            }
        }
        if let Some((tls, _)) = self.issued.take_if(|(_, at)| at.elapsed() >= CERTIFICATE_AGE)
            && let Err(error) = self.issue(&tls)
        {
            tracing::warn!("cannot renew the certificates: {error:#}");
        }
    }

    /// Stops the gateway first, so that it can report its last usage. Returns its socket if the caller keeps that.
    pub(crate) async fn stop(self, keeps_listener: bool) -> Option<TcpListener> {
        let listener = self.listener.filter(|_| keeps_listener);
        for Service { mut child, command, .. } in self.all.into_iter().rev() {
            drop(command); // It has a copy of the socket.
            let _ = child.id().map(|pid| kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM));
            if timeout(STOP_LIMIT, child.wait()).await.is_err() {
                let _ = child.kill().await;
            }
        }
        listener
    }
}

/// Reuses the socket from before a restart, unless the address has changed.
async fn listen_for_clients(address: &str, earlier: Option<TcpListener>) -> Result<TcpListener> {
    let wanted =
        tokio::net::lookup_host(address).await?.next().context("the host has no address")?;
    let is_same = |own: std::net::SocketAddr| {
        own == wanted || (wanted.port() == 0 && own.ip() == wanted.ip())
    };
    if let Some(listener) = earlier.filter(|listener| listener.local_addr().is_ok_and(is_same)) {
        return Ok(listener);
    }
    let listener = TcpListener::bind(wanted)?;
    nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::MAXCONN)?;
    Ok(listener)
}

/// The gateway's options, and the URL for clients if it differs from the address of the socket.
fn gateway_options(
    args: &Config,
    dir: &Path,
    address: std::net::SocketAddr,
) -> Result<(Vec<String>, Option<String>)> {
    let given = |name: &str| option(&args.gateway_arg, name, "");
    let mut options = vec![format!("--data-dir={}", dir.join("gateway").display())];
    if given("--store").or(given("--batch-store")).is_none() {
        options.push(format!("--store={}", dir.join("batches").display()));
    }
    let mut url = given("--public-url").map(|url| url.trim_end_matches('/').to_owned());
    if url.is_none() && address.ip().is_unspecified() {
        let scheme = if given("--https-cert").is_some() { "https" } else { "http" };
        options.push(format!(
            "--public-url={}",
            url.insert(format!("{scheme}://{}:{}", host_name()?, address.port()))
        ));
    }
    Ok(([options, args.gateway_arg.clone()].concat(), url))
}

/// Gives a new cluster its timing and a trial key, whose secret goes into `key_file`. A restored cluster keeps its own.
async fn set_up(
    mut client: Client,
    command: &impl Fn(&[&str]) -> Command,
    key_file: &Path,
) -> Result<()> {
    let key = Some(KeySelector { id: 0, tenant: "trial".into(), name: "trial".into() });
    match client.get_key(GetKeyRequest { key }).await {
        Ok(_) => {
            rowen_terminal::note(
                "$ROWEN_TRIAL_KEY is empty, because the file trial.key is missing. Create another key with `rowen key create`.",
            );
            return Ok(());
        }
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error).context("cannot look up the trial key"),
    }
    // Guests have no witnesses, so a stall of a busy login node would otherwise stop every instance.
    let mut timing = command(&["cluster", "set-timing", "--node-lease", "1m"]);
    output("rowen cluster set-timing", &mut timing).await?;
    output("rowen buyer set", &mut command(&["buyer", "set", "trial", "--credit", "10"])).await?;
    let mut create = command(&["key", "create", "trial", "--tenant", "trial"]);
    write_secret(key_file, &output("rowen key create", &mut create).await?)
}
