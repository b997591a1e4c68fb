//! The files that the archive, the Debian package and the RPM install below `/usr`.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
    process::Command,
};

use anyhow::Context;

use super::{binary::Binary, notices, tools::output};
use crate::repo;

/// Each file or directory of the repository, and its destination. A destination that ends with a slash is the directory
/// that receives it.
const FILES: [(&str, &str); 31] = [
    ("deploy/systemd/rowen.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-agent.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-gateway.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-login.service", "lib/systemd/system/"),
    ("deploy/systemd/rowen-guest@.service", "lib/systemd/user/"),
    ("deploy/systemd/rowen.sysusers", "lib/sysusers.d/rowen.conf"),
    // Minimal systems do not install /usr/share/doc.
    ("deploy/systemd/agent.env", "share/rowen/"),
    ("deploy/apparmor/rowen-unshare", "share/rowen/"),
    ("deploy/prometheus/alerts.yml", MANUAL),
    ("deploy/prometheus/gateway-alerts.yml", MANUAL),
    ("deploy/grafana/rowen.json", MANUAL),
    ("deploy/grafana/rowen-gateway.json", MANUAL),
    ("LICENSE-APACHE", MANUAL),
    ("LICENSE-MIT", MANUAL),
    ("deploy/debian/copyright", MANUAL),
    ("LICENSE-APACHE", LICENSES),
    ("LICENSE-MIT", LICENSES),
    // The manual, and the files that it links to.
    ("README.md", MANUAL),
    ("ARCHITECTURE.md", MANUAL),
    ("CONTRIBUTING.md", MANUAL),
    ("CHANGELOG.md", MANUAL),
    ("SECURITY.md", MANUAL),
    ("docs", MANUAL),
    ("examples", MANUAL),
    ("deploy", MANUAL),
    ("tools", MANUAL),
    ("api/openapi.json", "share/doc/rowen/api/"),
    ("common/spec/schemas", "share/doc/rowen/common/spec/"),
    ("dev/benches/figures.csv", "share/doc/rowen/dev/benches/"),
    ("dev/benches/results.csv", "share/doc/rowen/dev/benches/"),
    ("services/agent/src/discover/xids.txt", "share/doc/rowen/services/agent/src/discover/"),
];
pub(super) const LICENSES: &str = "share/licenses/rowen/";
const MANUAL: &str = "share/doc/rowen/";

/// The guides that operators also find directly in `share/doc/rowen`.
const LINKED_GUIDES: &str =
    "backups deployment emergencies health monitoring operations sales-emergencies security";

/// Writes the directory `usr` in `stage`.
pub(super) fn write(binary: &Binary, stage: &Path) -> anyhow::Result<()> {
    let usr = stage.join("usr");
    for (file, name) in &binary.files {
        install_program(file, &usr.join("bin").join(name))?;
    }
    for (source, destination) in FILES {
        let name = if destination.ends_with('/') { source.rsplit('/').next() } else { None };
        let destination = format!("{destination}{}", name.unwrap_or_default());
        copy(&repo::root().join(source), &usr.join(destination))?;
    }
    fs::write(usr.join(LICENSES).join(notices::FILE), notices::text()?)?;
    for name in LINKED_GUIDES.split(' ') {
        symlink(format!("docs/guides/{name}.md"), usr.join(format!("{MANUAL}{name}.md")))?;
    }
    normalize_modes(stage)
}

pub(super) fn install_program(source: &Path, destination: &Path) -> anyhow::Result<()> {
    copy(source, destination)?;
    Ok(fs::set_permissions(destination, fs::Permissions::from_mode(0o755))?)
}

/// Copies a file or a directory, without the caches and hidden files that tools leave in a checkout.
pub(super) fn copy(source: &Path, destination: &Path) -> anyhow::Result<()> {
    if !source.is_dir() {
        destination.parent().map(fs::create_dir_all).transpose()?;
        fs::copy(source, destination)
            .with_context(|| format!("cannot copy {}", source.display()))?;
        return Ok(());
    }
    for entry in fs::read_dir(source)? {
        let name = entry?.file_name();
        if name != "__pycache__" && !name.as_encoded_bytes().starts_with(b".") {
            copy(&source.join(&name), &destination.join(&name))?;
        }
    }
    Ok(())
}

/// Makes the modes independent of the umask.
pub(super) fn normalize_modes(directory: &Path) -> anyhow::Result<()> {
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX,g-s"]).arg(directory)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_packaged_file_exists() {
        for name in LINKED_GUIDES.split(' ') {
            assert!(repo::root().join(format!("docs/guides/{name}.md")).is_file(), "{name}");
        }
        for (source, _) in FILES {
            assert!(repo::root().join(source).exists(), "{source}");
        }
    }
}
