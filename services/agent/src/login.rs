//! The service of a login node. It reads each caller's Unix user from the kernel, and relays the caller's requests to the
//! leader in that user's name. The leader decides what the user may do.

mod replicas;
mod unix_user;
mod visitor;

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use axum::{Router, extract::Request};
use futures::future::BoxFuture;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::{
    net::{UnixListener, UnixStream},
    task::{JoinSet, spawn_blocking},
    time::sleep,
};

use self::{replicas::Replicas, visitor::Visitor};

/// The pause after `accept` has failed, for example for lack of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);
/// The most concurrent requests on one connection.
const STREAMS: u32 = 256;

/// The configuration of the service.
#[derive(Debug)]
pub struct Config {
    /// The directory with the machine's certificate and the addresses of the replicas.
    pub tls: PathBuf,
    /// The path of the socket.
    pub socket: PathBuf,
    /// A command that renews the certificate: see [`rowen_tls::keep_valid`].
    pub renew_certificate: String,
}

/// Serves the socket until `shutdown`.
pub fn run(config: Config, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
        let replicas = Arc::new(Replicas::open(config.tls)?);
        let listener = listen(&config.socket).await;
        let listener =
            listener.with_context(|| format!("cannot listen on {}", config.socket.display()))?;
        let mut beside = JoinSet::new();
        let own = replicas.connector.credentials().expect("the directory was opened").clone();
        beside.spawn(rowen_tls::keep_valid(own, Some(config.renew_certificate)));
        beside.spawn(accept(listener, replicas));
        tracing::info!(socket = %config.socket.display(), "serving the users of this login node");
        shutdown.await;
        Ok(())
    })
}

/// Fails unless this process is root's, because clients would not trust its socket.
pub fn require_root() -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "a login node's service must run as root");
    Ok(())
}

async fn listen(path: &Path) -> Result<UnixListener> {
    if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty() && !dir.exists()) {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    match UnixStream::connect(path).await {
        Ok(_) => bail!("another service is using it"),
        Err(_) if fs::symlink_metadata(path).is_ok_and(|old| !old.is_file()) => {
            fs::remove_file(path)?
        }
        Err(_) => {}
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

async fn accept(listener: UnixListener, replicas: Arc<Replicas>) {
    let mut visitors = BTreeMap::<u32, Arc<Visitor>>::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };
        let Ok(uid) = stream.peer_cred().map(|peer| peer.uid()) else { continue };
        if !visitors.contains_key(&uid) {
            visitors.retain(|_, one| Arc::strong_count(one) > 1 || one.is_recent());
        }
        let visitor =
            visitors.entry(uid).or_insert_with(|| Arc::new(Visitor::new(replicas.clone())));
        tokio::spawn(serve(stream, uid, visitor.clone()));
    }
}

async fn serve(stream: UnixStream, uid: u32, visitor: Arc<Visitor>) {
    let Some(_seat) = visitor.connect() else { return };
    let Ok(user) = spawn_blocking(move || unix_user::look_up(uid)).await else { return };
    let user = Arc::new(user);
    let relay = move |request: Request| async move {
        match &*user {
            Ok(user) => visitor.relay(user, request).await,
            Err(refusal) => refusal.clone().into_http(),
        }
    };
    let mut http = Builder::new(TokioExecutor::new()).http2_only();
    http.http2().max_concurrent_streams(STREAMS);
    let routes = TowerToHyperService::new(Router::new().fallback(relay));
    let _ = http.serve_connection(TokioIo::new(stream), routes).await;
}
