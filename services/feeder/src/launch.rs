//! Gives guest jobs what they need to start: their options for sbatch, their script, and a join token.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use rowen_api::v1;
use rowen_client::{Client, now_ms, random_id};
use rowen_tls::{JoinToken, write_secret};
use rowen_views::words;
use sha2::{Digest, Sha256};

use crate::{
    config::Config, directory::private_dir, offers::Request, partition::Partition, slurm::Slurm,
};

/// A token is replaced after half of this time.
const TOKEN_MS: u64 = 24 * 3_600_000;

/// The files of one feeder in the shared directory.
pub(crate) struct Launcher<'a> {
    pub(crate) args: &'a Config,
    /// The name of its jobs, and the prefix of its tokens' names.
    pub(crate) name: String,
    pub(crate) shared: PathBuf,
    /// The address of the feeder's own replica, which the cluster may not have recorded yet.
    pub(crate) addr: Option<String>,
    /// The name of the current token.
    pub(crate) token: String,
}

impl Launcher<'_> {
    /// The directory of the guests on each node.
    pub(crate) fn node_dir(&self) -> PathBuf {
        self.args.node_dir.join(&self.name)
    }

    /// The operator's options come before those that keep a guest preemptible and recognizable, which therefore win.
    pub(crate) fn options(
        &self,
        request: &Request,
        partition: &Partition,
        node_memory_mib: u64,
    ) -> Vec<String> {
        let Request { node, gpu_type, size, is_whole_node, minutes } = request;
        let is_given = |prefix: &str| self.args.sbatch.iter().any(|word| word.starts_with(prefix));
        // Before Slurm 23.02.3, a step can use typed GPUs only if its job has requested them.
        let mut options = vec![format!("--gres=gpu:{gpu_type}:{}", size.gpus).replace("::", ":")];
        options.extend(is_whole_node.then(|| "--exclusive".into()));
        let has_cpus = !is_whole_node && size.cpus > 0 && !is_given("--cpus");
        options.extend(has_cpus.then(|| format!("--cpus-per-task={}", size.cpus)));
        // With `--mem=0`, a job has all memory of its node that is not set aside for the system.
        let memory_mib = if size.memory_mib == node_memory_mib { 0 } else { size.memory_mib };
        options.extend(
            (size.memory_mib > 0 && !is_given("--mem")).then(|| format!("--mem={memory_mib}")),
        );
        options.extend(self.args.placement_options());
        options.extend(partition.cluster.iter().map(|name| format!("--clusters={name}")));
        let fixed = [
            "--nodes=1",
            "--ntasks=1",
            "--no-requeue",
            "--output=/dev/null",
            "--error=/dev/null",
            "--chdir=/",
        ];
        options.extend(fixed.map(String::from));
        options.extend([
            format!("--nodelist={node}"),
            format!("--time={minutes}"),
            format!("--job-name={}", self.name),
            self.shared.join("job.sh").display().to_string(),
        ]);
        options
    }

    /// Writes the script unless it is current, and renews the token. Sites purge old files from shared directories.
    pub(crate) async fn prepare(
        &mut self,
        client: &mut Client,
        slurm: &Slurm,
        partition: &Partition,
    ) -> Result<()> {
        let (script, file) = (self.script(slurm, partition)?, self.shared.join("job.sh"));
        if read(&file).await.as_ref() != Some(&script) {
            write(&file, script).await?;
        }
        self.renew_token(client).await
    }

    fn script(&self, slurm: &Slurm, partition: &Partition) -> Result<String> {
        let agent = [
            slurm.rowen.display().to_string(),
            "agent".into(),
            "--guest".into(),
            format!("--grace={}ms", partition.grace_ms),
            format!("--dir={}", self.node_dir().display()),
            format!("--join-token-file={}", self.shared.join("token").display()),
        ];
        let variables = [
            ("partition", self.args.partition.clone()),
            ("qos", self.args.qos.as_deref().unwrap_or("").to_lowercase()),
            ("srun", slurm.program("srun")?.display().to_string()),
            ("scontrol", slurm.program("scontrol")?.display().to_string()),
            ("dir", self.node_dir().display().to_string()),
            ("shared", self.shared.display().to_string()),
        ];
        Ok(format!(
            "#!/bin/sh\n{}set -- {}\n{}",
            variables
                .map(|(name, value)| format!("{name}={}\n", words::command(&[value])))
                .concat(),
            words::command(&[&agent[..], &self.args.agent_arg].concat()),
            include_str!("job.sh"),
        ))
    }

    async fn tokens(&self, client: &mut Client) -> Result<Vec<v1::JoinToken>> {
        let all = client.list_join_tokens(v1::ListJoinTokensRequest {}).await?.tokens;
        Ok(all.into_iter().filter(|token| token.name.starts_with(&self.name)).collect())
    }

    /// Replaces a token that is old or revoked. Jobs read the file when they start.
    pub(crate) async fn renew_token(&mut self, client: &mut Client) -> Result<()> {
        let (tokens, file) = (self.tokens(client).await?, self.shared.join("token"));
        if read(&file).await.is_some()
            && tokens
                .iter()
                .any(|one| one.name == self.token && one.expires_unix_ms > now_ms() + TOKEN_MS / 2)
        {
            return Ok(());
        }
        // A starting job may have read the newest token. Any other belongs to an earlier run, or could not be saved.
        let newest = tokens.iter().max_by_key(|one| one.expires_unix_ms);
        self.revoke_tokens(client, newest.map_or("", |one| &one.name)).await?;
        let secret: [u8; 32] = Sha256::digest(random_id() + &random_id()).into();
        let name = format!("{}-{:.8}", self.name, random_id());
        let request = v1::AddJoinTokenRequest {
            name: name.clone(),
            role: "guest".into(),
            good_for_ms: TOKEN_MS,
            secret_sha256: Sha256::digest(secret).to_vec(),
            ..Default::default()
        };
        let answer = client.add_join_token(request).await?;
        let replicas = match &self.addr {
            Some(addr) if answer.replicas.len() <= 1 => vec![addr.clone()],
            _ => answer.replicas,
        };
        write(&file, JoinToken::new(&answer.authority, secret, replicas).reveal()).await?;
        self.token = name;
        Ok(())
    }

    /// Revokes all tokens of this feeder but one.
    pub(crate) async fn revoke_tokens(&self, client: &mut Client, kept: &str) -> Result<()> {
        for v1::JoinToken { name, .. } in
            self.tokens(client).await?.into_iter().filter(|one| one.name != kept)
        {
            client.revoke_join_token(v1::RevokeJoinTokenRequest { request: None, name }).await?;
        }
        Ok(())
    }
}

/// Like `write`, this uses another thread, so that the caller's time limit holds if the file system has stalled.
async fn read(file: &Path) -> Option<String> {
    let file = file.to_owned();
    tokio::task::spawn_blocking(move || fs::read_to_string(file).ok()).await.ok()?
}

async fn write(file: &Path, text: String) -> Result<()> {
    let file = file.to_owned();
    let write =
        move || file.parent().map_or(Ok(()), private_dir).and_then(|()| write_secret(&file, &text));
    tokio::task::spawn_blocking(write).await?
}
