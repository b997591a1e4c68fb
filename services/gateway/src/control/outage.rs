//! Keeps a copy of the catalog in the data directory, so that a gateway that restarts during an outage can serve.
//!
//! The copy is used only if the control plane does not answer, because it may contain keys that were revoked since.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use prost::Message as _;
use rowen_api::v1::{CatalogUpdate, SyncGatewayResponse};
use rowen_atomic::{Draft, Flush};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{
    accounts::ledger::Ledger, catalog::live::LiveCatalog, contact::Contact,
    instances::links::Links, sync::lock, trouble::Trouble,
};

const FILE: &str = "catalog";
const MAX_AGE: Duration = Duration::from_secs(24 * 3_600);
const INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged catalog is written again after this time, so that the file's age shows the last contact.
const REFRESH: Duration = Duration::from_secs(600);

/// Saves the catalog, the number of gateways and the links to other sites.
pub(crate) struct Saver {
    pub(crate) contact: Arc<Contact>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) links: Option<Arc<Links>>,
    pub(crate) data_dir: PathBuf,
}

impl Saver {
    /// Saves the catalog whenever it has changed, and never returns.
    pub(crate) async fn keep_saving(self: Arc<Self>) {
        let (mut trouble, mut saved, mut pause) = (Trouble::default(), Instant::now(), INTERVAL);
        loop {
            sleep(pause).await;
            let is_due = saved.elapsed() > REFRESH && self.contact.has_leader();
            if !self.catalog.is_unsaved.swap(false, Relaxed) && !is_due {
                continue;
            }
            saved = Instant::now();
            let own = self.clone();
            match spawn_blocking(move || own.save()).await {
                Ok(Err(error)) => {
                    self.catalog.is_unsaved.store(true, Relaxed);
                    trouble.warn("save the catalog", error);
                }
                _ => trouble.clear(),
            }
            // A large catalog is saved less often, so that saving takes a small part of the time.
            pause = INTERVAL.max(saved.elapsed() * 20).min(REFRESH / 10);
        }
    }

    fn save(&self) -> io::Result<()> {
        let dir = &self.data_dir;
        if self.contact.rejection().is_some() {
            _ = fs::remove_file(dir.join(FILE)); // It may not exist.
            return Ok(());
        }
        let Some(catalog) = self.catalog.read().to_update() else { return Ok(()) };
        let gateways = lock(&self.ledger).funds.gateways;
        let links = self.links.as_ref().map(|links| links.to_response()).unwrap_or_default();
        let mut bytes = SyncGatewayResponse { gateways, ..links }.encode_length_delimited_to_vec();
        bytes.extend(catalog.encode_length_delimited_to_vec());
        // The catalog contains the keys of the engines.
        let mut draft = Draft::reusing(dir.join(FILE).with_extension("new"), 0o600)?;
        draft.write_all(&bytes)?;
        draft.commit(&dir.join(FILE), Flush::File)
    }
}

/// The saved catalog and the other gateways, unless they are missing or too old.
pub(crate) fn load(dir: &Path) -> Option<(CatalogUpdate, SyncGatewayResponse)> {
    let path = dir.join(FILE);
    let age = fs::metadata(&path).ok()?.modified().ok()?.elapsed().unwrap_or_default();
    let bytes = fs::read(path).ok().filter(|_| age < MAX_AGE)?;
    let mut rest = &bytes[..];
    let gateways = SyncGatewayResponse::decode_length_delimited(&mut rest).ok()?;
    Some((CatalogUpdate::decode_length_delimited(rest).ok()?, gateways))
}
