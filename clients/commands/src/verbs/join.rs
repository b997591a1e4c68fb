//! Joins this machine to a cluster with a token, before `agent`, `login-node`, `gateway` or `serve` starts.
//!
//! The token's secret is sent only through [`Pinned`], whose client trusts nothing but the CA that the token names.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use rowen_api::v1::{
    GetAuthorityRequest, JoinNodeRequest, JoinNodeResponse, JoinReplicaRequest,
    join_service_client::JoinServiceClient,
};
use rowen_client::{CallError, Client, Options, may_pass, now_ms};
use rowen_tls::{
    Authority, Certificate, Connector, DEFAULT_DAYS, Identity, JoinToken, KeyDir, Role,
};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::renew;
use crate::exit::UsageError;

const VARIABLE: &str = "ROWEN_JOIN_TOKEN";
const TOKEN_FILE_BYTES: u64 = 1 << 20;
/// How long one replica may take to send the CA's certificate.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(5);
/// The pause between attempts while no replica responds.
const PAUSE: Duration = Duration::from_secs(3);
/// The first and the longest pause between two requests to join. The pause doubles, because a whole rack may be waiting
/// for its nodes to be declared down, and the leader audits every rejection.
const REQUEST_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(8));

/// The source of the join token. No option takes the token itself, because every task can read process arguments.
#[derive(Clone, Debug, Args)]
pub(crate) struct TokenSource {
    /// File that contains a join token [default: the token in ROWEN_JOIN_TOKEN]
    ///
    /// Create the token with `rowen join-token create`. Once this machine has joined, the token only provides
    /// the addresses of replicas.
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<String>,
}

impl TokenSource {
    fn read(&self) -> Result<Option<JoinToken>> {
        let (source, text) = match (&self.join_token_file, env::var_os(VARIABLE)) {
            (Some(file), _) => (file.as_str(), rowen_spec::read_text(file, TOKEN_FILE_BYTES)?),
            (None, Some(text)) if !text.is_empty() => {
                (VARIABLE, text.to_string_lossy().into_owned())
            }
            _ => return Ok(None),
        };
        Ok(Some(text.parse().map_err(|error| UsageError(format!("{source}: {error}")))?))
    }
}

/// Chooses the agent's credentials: those of an earlier join, this node's certificate in `tls`, or new ones for a token.
pub(super) async fn prepare_agent(
    config: &mut rowen_agent::Config,
    tls: Option<&Path>,
    source: &TokenSource,
) -> Result<()> {
    let dir = config.dir.join("tls");
    let own = Identity { role: Role::Agent, name: config.node.clone() };
    let joined = Certificate::of_folder(&dir).ok().filter(|_| !KeyDir(&dir).replicas().is_empty());
    if let Some(other) = joined.as_ref().filter(|joined| joined.identity != own) {
        let (dir, name) = (config.dir.display(), &other.identity.name);
        bail!(UsageError(format!(
            "{dir} belongs to node {name}; pass --node {name}, or use another --dir"
        )));
    }
    // ROWEN_TLS may name an operator's certificate, which must not prevent a join.
    let manual = tls
        .filter(|tls| *tls != dir || joined.is_none())
        .and_then(|tls| Certificate::of_folder(tls).ok());
    let is_manual = manual.is_some_and(|manual| manual.identity == own);
    let is_valid = joined.as_ref().is_some_and(|joined| now_ms() / 1_000 < joined.expires_s);
    let token = if is_manual || is_valid { None } else { source.read()? };
    if let Some(token) = token {
        join_node(config, &dir, &token).await?;
    } else if is_manual || joined.is_none() {
        if config.servers.is_empty() {
            bail!(UsageError(format!(
                "--server is required, unless the node joins with a token in {VARIABLE}"
            )));
        }
        config.connector = Connector::open(tls)?;
        return Ok(());
    }
    add_replicas_of_token(&dir, source);
    config.connector = Connector::open(Some(&dir))?;
    config.renew_certificate.get_or_insert(renew::command(&config.servers)?);
    Ok(())
}

/// A guest joins at every visit, because its resources can change and its token can be revoked.
pub(super) async fn prepare_guest(
    config: &mut rowen_agent::Config,
    source: &TokenSource,
) -> Result<()> {
    let (dir, token) =
        (config.dir.join("tls"), source.read()?.context("--guest: requires --join-token-file")?);
    join_node(config, &dir, &token).await?;
    config.connector = Connector::open(Some(&dir))?;
    Ok(())
}

/// Joins a login node or a gateway, unless it has joined with this token before. A new token replaces a revoked
/// certificate. Returns whether `dir` has a certificate.
pub(super) async fn prepare_service(
    own: &Identity,
    dir: &Path,
    source: &TokenSource,
) -> Result<bool> {
    let (keys, has_joined) = (KeyDir(dir), Certificate::of_folder(dir).is_ok());
    let Some(token) = source.read()? else { return Ok(has_joined) };
    let (used, digest) = (dir.join("joined-with"), Sha256::digest(token.secret));
    if has_joined && fs::read(&used).is_ok_and(|known| known == digest[..]) {
        return Ok(true);
    }
    let mut cluster =
        Pinned::connect(&token, [keys.replicas(), token.replicas.clone()].concat(), dir).await?;
    let (secret, signing_request) = (token.secret.into(), keys.signing_request()?);
    let request =
        JoinNodeRequest { secret, node: own.name.clone(), signing_request, ..Default::default() };
    let join = async |client: &mut Client| match own.role {
        Role::Gateway => client.join_gateway(request.clone()).await,
        _ => client.join_login_node(request.clone()).await,
    };
    let answer = cluster.call(join).await?;
    cluster.save(keys, &answer)?;
    fs::write(&used, digest).with_context(|| format!("cannot write {}", used.display()))?;
    tracing::info!(identity = %own, "joined the cluster");
    Ok(true)
}

/// A node that was offline while the replicas moved can find them through a newer token.
fn add_replicas_of_token(dir: &Path, source: &TokenSource) {
    let (keys, Ok(Some(token))) = (KeyDir(dir), source.read()) else { return };
    let known = keys.replicas();
    let new: Vec<String> =
        token.replicas.iter().filter(|addr| !known.contains(addr)).cloned().collect();
    if !new.is_empty()
        && keys.authority().is_some_and(|authority| token.pins(&authority))
        && let Err(error) = keys.save_replicas(&[known, new].concat())
    {
        tracing::warn!("cannot save the addresses of the replicas: {error:#}");
    }
}

async fn join_node(config: &rowen_agent::Config, dir: &Path, token: &JoinToken) -> Result<()> {
    let (keys, node) = (KeyDir(dir), config.node.clone());
    let addrs = [config.servers.clone(), keys.replicas(), token.replicas.clone()].concat();
    let mut cluster = Pinned::connect(token, addrs, dir).await?;
    let hardware = rowen_agent::hardware::detect(config).await;
    let hardware =
        hardware.inspect_err(|error| tracing::warn!("cannot detect the hardware: {error:#}")).ok();
    let request = JoinNodeRequest {
        secret: token.secret.into(),
        node,
        signing_request: keys.signing_request()?,
        hardware,
        guest: config.guest.is_some(),
    };
    let answer = cluster.call(async |client| client.join_node(request.clone()).await).await?;
    cluster.save(keys, &answer)?;
    tracing::info!(node = config.node, "joined the cluster");
    Ok(())
}

/// Initializes an empty data directory as an additional replica, if there is a token.
pub(super) async fn prepare_replica(
    config: &rowen_server::Config,
    source: &TokenSource,
) -> Result<()> {
    if rowen_server::is_initialized(config)? {
        return Ok(());
    }
    let Some(token) = source.read()? else { return Ok(()) };
    config.validate().map_err(UsageError)?;
    if config.bootstrap {
        bail!(UsageError(
            "a replica cannot both bootstrap a cluster and join one; omit the token or `bootstrap`"
                .into()
        ));
    }
    let Some(dir) = config.tls.as_deref().filter(|_| config.join_tokens) else {
        bail!(UsageError(
            "to join with a token, set `join_tokens = true` in the configuration".into()
        ));
    };
    // The cluster would keep waiting for a member that cannot listen on its address.
    std::net::TcpListener::bind(config.listen).with_context(|| {
        format!("listen: cannot listen on {}; choose another address", config.listen)
    })?;
    let identity = Identity::of_replica(&config.address())?;
    let mut cluster = Pinned::connect(&token, token.replicas.clone(), dir).await?;
    let request = JoinReplicaRequest { secret: token.secret.into(), addr: config.address() };
    let answer = cluster.call(async |client| client.join_replica(request.clone()).await).await?;
    KeyDir(dir).save_authority(&cluster.authority)?;
    KeyDir(dir).save_authority_key(&answer.authority_key)?;
    let is_missing = |file: &&PathBuf| !file.exists() && !answer.secret_key.is_empty();
    if let Some(file) = config.secret_key.as_ref().filter(is_missing) {
        rowen_tls::write_secret(file, &answer.secret_key)?;
    }
    Authority::open(dir)?.issue(&identity, DEFAULT_DAYS, dir)?;
    let replica = rowen_server::join(config, &token.replicas).await?;
    tracing::info!(replica, "joined the cluster");
    Ok(())
}

/// A client of the cluster whose CA matches a token.
struct Pinned {
    client: Client,
    authority: String,
    /// Contains only `ca.crt`. The machine's own directory may contain an expired certificate.
    _trusted: TempDir,
}

impl Pinned {
    /// Waits until one of `addrs` responds, and creates `dir` for the machine's credentials.
    async fn connect(token: &JoinToken, addrs: Vec<String>, dir: &Path) -> Result<Pinned> {
        if KeyDir(dir).authority().is_some_and(|known| !token.pins(&known)) {
            bail!(
                "{} contains another CA than the join token names; use another token, or move the directory",
                dir.display()
            );
        }
        let authority = loop {
            match find_authority(token, &addrs).await? {
                Some(authority) => break authority,
                None => sleep(PAUSE).await,
            }
        };
        let trusted = fs::create_dir_all(dir).and_then(|()| TempDir::new_in(dir));
        let trusted = trusted.with_context(|| format!("cannot write to {}", dir.display()))?;
        KeyDir(trusted.path()).save_authority(&authority)?;
        let client = Client::new(Options {
            addrs,
            tls: Some(trusted.path().to_owned()),
            ..Options::default()
        });
        Ok(Pinned { client, authority, _trusted: trusted })
    }

    fn save(&self, keys: KeyDir<'_>, answer: &JoinNodeResponse) -> Result<()> {
        keys.save_authority(&self.authority)?;
        keys.save_replicas(&answer.replicas)?;
        keys.save_certificate(&answer.certificate) // last, because it marks the join as complete
    }

    /// Repeats a call until the cluster accepts or rejects it.
    async fn call<T>(
        &mut self,
        call: impl AsyncFn(&mut Client) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let mut pause = REQUEST_PAUSES.0;
        loop {
            let why = match call(&mut self.client).await {
                Err(CallError::Refused { status })
                    if may_pass(&status) || status.code() == tonic::Code::Aborted =>
                {
                    status.message().to_owned()
                }
                Err(CallError::Unreachable { why, .. }) => why.to_string(),
                Err(error @ CallError::Silent { .. }) => error.to_string(),
                answer => return answer,
            };
            tracing::warn!("cannot join the cluster yet: {why}; trying again");
            sleep(pause).await;
            pause = (pause * 2).min(REQUEST_PAUSES.1);
        }
    }
}

/// The certificate of the CA that the token pins, or `None` if no replica responds.
async fn find_authority(token: &JoinToken, addrs: &[String]) -> Result<Option<String>> {
    let mut stranger = None;
    for addr in addrs {
        let download = async {
            let mut client = JoinServiceClient::new(rowen_tls::connect_unverified(addr).await?);
            let answer =
                client.get_authority(GetAuthorityRequest {}).await.map_err(CallError::from)?;
            anyhow::Ok(answer.into_inner().authority)
        };
        match timeout(DOWNLOAD_LIMIT, download).await.unwrap_or_else(|_| bail!("timed out")) {
            Ok(authority) if token.pins(&authority) => return Ok(Some(authority)),
            Ok(_) => stranger = Some(addr),
            Err(error) => {
                tracing::warn!("cannot join through {addr}: {}; trying again", error.root_cause())
            }
        }
    }
    match stranger {
        Some(addr) => bail!(
            "the CA of {addr} does not match the join token, so the token was not sent; use a token of that cluster"
        ),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::Instant;
    use tonic::Status;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_postponed_join_backs_off_until_it_is_rejected() {
        let (client, _trusted) = (Client::new(Options::default()), TempDir::new().unwrap());
        let mut cluster = Pinned { client, authority: String::new(), _trusted };
        let (began, attempts_s) = (Instant::now(), RefCell::new(Vec::new()));
        let call = cluster.call::<()>(async |_| {
            attempts_s.borrow_mut().push(began.elapsed().as_secs());
            Err(match began.elapsed().as_secs() {
                ..30 => Status::aborted("the previous machine may still be running").into(),
                _ => Status::unauthenticated("the join token has expired").into(),
            })
        });
        assert!(call.await.unwrap_err().to_string().contains("has expired"));
        assert_eq!(*attempts_s.borrow(), [0, 1, 3, 7, 15, 23, 31]);
    }
}
