//! Runs a list of checks, and reports their results until the leader acknowledges them.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rowen_api::v1::{self, HealthCheck};
use tokio::{
    process::Command,
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};

use super::{
    leftovers::Enclosures,
    output,
    process::{self, End},
    verdict::{Status, Verdict},
};
use crate::{Config, events::Event, launch::script, shim::Parents, user};

const RESEND: Duration = Duration::from_secs(2);
const PERIODIC_TRIES: usize = 10;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The checks that one trigger starts.
#[derive(Clone, Default)]
pub(super) struct Batch {
    pub(super) trigger: String,
    pub(super) checks: Vec<HealthCheck>,
    pub(super) run: Option<u64>,
    pub(super) allocation: Option<u64>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) cancel: Cancel,
}

/// Fires when its sender is dropped. The default never fires.
#[derive(Clone, Default)]
pub(super) struct Cancel(Option<watch::Receiver<()>>);

impl Cancel {
    pub(super) fn new() -> (watch::Sender<()>, Cancel) {
        let (sender, receiver) = watch::channel(());
        (sender, Cancel(Some(receiver)))
    }

    /// Returns `None` if the work was canceled.
    pub(super) async fn unless<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let Some(receiver) = &mut self.0 else { return Some(work.await) };
        tokio::select! {
            biased;
            _ = receiver.changed() => None,
            result = work => Some(result),
        }
    }
}

pub(super) struct Runner {
    pub(super) dir: PathBuf,
    pub(super) accounts: crate::launch::accounts::Policy,
    env: BTreeMap<String, String>,
    /// One lock per check, because NHC and DCGM fail if they are already running. Only prologs and epilogs can have
    /// concurrent runs.
    locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    enclosures: Arc<Enclosures>,
    events: mpsc::Sender<Event>,
}

impl Runner {
    pub(super) fn open(
        config: &Config,
        dir: PathBuf,
        cgroups: &Parents,
        events: mpsc::Sender<Event>,
    ) -> io::Result<Self> {
        let tools = dir.join("tools");
        let _ = fs::remove_dir_all(&tools);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&tools)?;
        script::link_commands(&config.shim, &tools)?;
        fs::write(tools.join("scontrol"), include_str!("scontrol.sh"))?;
        fs::set_permissions(tools.join("scontrol"), fs::Permissions::from_mode(0o755))?;
        let mut env = user::inherited_env();
        // An epilog that clears `$TMPDIR/*` must not clear `/*`.
        let tmp = dir.join("tmp");
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&tmp)?;
        env.entry("TMPDIR".to_owned()).or_insert_with(|| tmp.display().to_string());
        let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/sbin:/usr/bin:/sbin:/bin".into());
        let set = [
            ("PATH", format!("{0}:{0}/{1}:{path}", tools.display(), script::BIN)),
            (crate::mps::MPS_DIRECTORY, crate::mps::NO_MPS.into()),
            ("ROWEN_ADDR", config.servers.join(",")),
            ("ROWEN_NODE", config.node.clone()),
            ("SLURMD_NODENAME", config.node.clone()),
            ("SLURM_CLUSTER_NAME", "rowen".into()),
        ];
        env.extend(set.map(|(name, value)| (name.to_owned(), value)));
        crate::driver_root::extend_paths(&mut env);
        Ok(Runner {
            enclosures: Arc::new(Enclosures::open(&dir, cgroups)),
            dir,
            accounts: crate::launch::accounts::Policy::new(config),
            env,
            locks: Mutex::default(),
            events,
        })
    }

    /// The error names the first check whose result takes the node out of service.
    pub(super) async fn run(&self, batch: Batch) -> Result<(), String> {
        let (mut results, mut failed) = (Vec::new(), None);
        for check in &batch.checks {
            let Some(Verdict { status, message }) = self.check(check, &batch).await else {
                return Ok(());
            };
            if status != Status::Ok {
                tracing::warn!(
                    check = check.name,
                    status = status.as_str(),
                    output = message,
                    "a health check did not pass"
                );
            }
            results.push(v1::CheckResult {
                name: check.name.clone(),
                status: status.as_str().into(),
                message,
            });
            if status == Status::Critical && check.on_failure() != "warn" {
                failed.get_or_insert_with(|| check.name.clone());
                // The remaining epilogs still have to clean up.
                if batch.trigger != "epilog" {
                    break;
                }
            }
        }
        let Batch { trigger, run, allocation, mut cancel, .. } = batch;
        if !results.is_empty() || run.is_some() {
            cancel
                .unless(self.report(v1::CheckReport { seq: 0, trigger, run, allocation, results }))
                .await;
        }
        failed.map_or(Ok(()), Err)
    }

    async fn report(&self, report: v1::CheckReport) {
        // During an outage, a periodic result would become stale. The next run replaces it.
        let tries = if report.trigger == "periodic" { PERIODIC_TRIES } else { usize::MAX };
        for _ in 0..tries {
            let (ack, acknowledged) = oneshot::channel();
            let is_sent = self.events.send(Event::Checked(report.clone(), ack)).await.is_ok();
            if !is_sent || timeout(RESEND, acknowledged).await.is_ok() {
                return;
            }
        }
    }

    /// Returns `None` if the check was canceled.
    async fn check(&self, check: &HealthCheck, batch: &Batch) -> Option<Verdict> {
        let lock = match batch.allocation {
            Some(_) => Arc::default(),
            None => {
                let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
                Arc::clone(locks.entry(check.name.clone()).or_default())
            }
        };
        let (mut cancel, mut retries) = (batch.cancel.clone(), check.retries);
        let _turn = cancel.unless(lock.lock()).await?;
        loop {
            let verdict = self.attempt(check, batch).await?;
            if verdict.status != Status::Critical || retries == 0 {
                return Some(verdict);
            }
            retries -= 1;
            cancel.unless(sleep(RETRY_PAUSE)).await?;
        }
    }

    async fn attempt(&self, check: &HealthCheck, batch: &Batch) -> Option<Verdict> {
        let (program, arguments) = check.command.split_first()?;
        let drain =
            self.dir.join(format!("{}.{}.drain", check.name, batch.allocation.unwrap_or(0)));
        let _ = tokio::fs::remove_file(&drain).await;
        let mut command = Command::new(program);
        command.args(arguments).current_dir("/").env_clear().envs(&self.env).envs(&batch.env);
        command.env("ROWEN_CHECK", &check.name).env("ROWEN_CHECK_TRIGGER", &batch.trigger);
        command.env("ROWEN_DRAIN_FILE", &drain);
        let (limit, mut cancel) = (Duration::from_millis(check.timeout_ms()), batch.cancel.clone());
        let canceled = async { cancel.unless(std::future::pending()).await.unwrap_or(()) };
        let ran = process::run(command, &self.enclosures, limit, canceled).await;
        let requested = tokio::fs::read(&drain).await.ok();
        if requested.is_some() {
            let _ = tokio::fs::remove_file(&drain).await;
        }
        let verdict = match (ran.end, requested) {
            (End::Canceled, _) => return None,
            (End::TimedOut, _) => {
                Verdict::new(Status::Critical, format!("timed out after {limit:?}"))
            }
            (End::Exited(_), Some(reason)) => {
                Verdict::new(Status::Critical, String::from_utf8_lossy(&reason))
            }
            (End::Exited(code), None) => output::read(check, code, &ran.stdout, &ran.stderr),
        };
        let extension = if verdict.status == Status::Ok { "log" } else { "failed.log" };
        let log = self.dir.join(format!("{}.{extension}", check.name));
        let _ = tokio::fs::write(log, ran.stdout + &ran.stderr).await;
        Some(verdict)
    }
}
