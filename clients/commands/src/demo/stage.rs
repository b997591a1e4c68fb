//! State shared by the demo's steps: the cluster, the display, and the results so far.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use rowen_api::v1;
use rowen_experiment::{Check, Figure};
use rowen_local::journal::{self, JOURNAL_ENV, Line};
use rowen_local::{Cluster, Rpc};

use super::screen::Screen;

/// The demo while it runs.
pub(super) struct Demo<'a> {
    /// Also kills the control plane.
    pub(super) crash: bool,
    /// Chooses which node is killed, and when.
    pub(super) seed: u64,
    pub(super) screen: &'a mut Screen,
    pub(super) cluster: Cluster,
    pub(super) rpc: Rpc,
    pub(super) journal: PathBuf,
    pub(super) exe: String,
    pub(super) checks: Vec<Check>,
    pub(super) figures: Vec<Figure>,
}

impl Demo<'_> {
    pub(super) fn event(&self, text: impl AsRef<str>) {
        self.screen.event(text.as_ref());
    }

    pub(super) fn check(&mut self, name: &str, ok: bool, detail: impl Into<String>) {
        let detail = detail.into();
        let mark = if ok { "ok:" } else { "FAILED:" };
        self.event(format!("{mark} {name} ({detail})"));
        self.checks.push(Check { name: name.to_string(), ok, detail });
    }

    pub(super) fn figure(&mut self, figure: Figure) {
        self.figures.push(figure);
    }

    pub(super) fn lines(&self) -> Result<Vec<Line>> {
        journal::read(&self.journal)
    }

    /// A gang of whole nodes that runs the demo's worker.
    pub(super) fn gang(
        &self,
        name: &str,
        workers: u32,
        level: &str,
        options: &[&str],
    ) -> v1::JobSpec {
        let resources = v1::Resources { gpus: 8, ..Default::default() };
        v1::JobSpec {
            name: name.to_string(),
            priority: 50,
            workers,
            resources: Some(resources),
            required_level: level.to_string(),
            command: [&self.exe, "demo-worker"]
                .into_iter()
                .chain(options.iter().copied())
                .map(str::to_string)
                .collect(),
            env: self.env(),
            notice_ms: Some(3000),
            ..Default::default()
        }
    }

    pub(super) fn env(&self) -> BTreeMap<String, String> {
        [(JOURNAL_ENV.to_string(), self.journal.display().to_string())].into()
    }

    /// Every live instance, with the name of its filler.
    pub(super) async fn instances(&self) -> Result<Vec<(String, v1::Instance)>> {
        let fillers = self.rpc.fillers().await?;
        let with_name = |filler: v1::Filler| {
            let name = filler.spec.unwrap_or_default().name;
            filler.instances.into_iter().map(move |instance| (name.clone(), instance))
        };
        Ok(fillers.into_iter().flat_map(with_name).collect())
    }

    /// Waits until ready instances have so many GPUs.
    pub(super) async fn wait_filled(&self, gpus: u64) -> Result<()> {
        let limit = Duration::from_secs(60);
        until(&format!("fillers to take {gpus} GPUs"), limit, async || {
            let instances = self.instances().await.ok()?;
            let ready = instances.iter().filter(|(_, instance)| instance.state == "ready");
            let taken: u64 = ready.map(|(_, instance)| instance.gpus.len() as u64).sum();
            (taken == gpus).then_some(())
        })
        .await
    }
}

/// Asks again and again until there is an answer.
pub(super) async fn until<T>(
    what: &str,
    limit: Duration,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let answer = async {
        loop {
            if let Some(answer) = ask().await {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    };
    match tokio::time::timeout(limit, answer).await {
        Ok(answer) => Ok(answer),
        Err(_) => bail!("timed out after {} s waiting for {what}", limit.as_secs()),
    }
}
