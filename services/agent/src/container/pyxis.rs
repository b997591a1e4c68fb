//! The options of Slurm's Pyxis plugin, as words such as `writable` and `name=train`.
//!
//! A runtime file implements an option with a line that starts with `?OPTION`. The word `pyxis` marks every container
//! that one of Slurm's commands has requested, and a file that mentions it gets the defaults of Pyxis.

use std::path::Path;

use rowen_api::NAMED_CONTAINER;

use super::{Container, syntax};

/// The options that are ignored with a warning if the runtime file does not mention them, and their flags.
const WARNED: [(&str, &str); 8] = [
    ("writable", "--container-writable"),
    ("readonly", "--container-readonly"),
    ("remap-root", "--container-remap-root"),
    ("no-remap-root", "--no-container-remap-root"),
    ("no-mount-home", "--no-container-mount-home"),
    ("unshare-net", "--container-unshare=net"),
    ("unshare-ipc", "--container-unshare=ipc"),
    ("unshare-uts", "--container-unshare=uts"),
];

/// The start of the name of a container that ends with its step.
const OF_STEP: &str = "rowen.step.";

/// enroot's configuration for these containers. It sets the variables that the image lacks, and PyTorch's ranks. The tasks
/// of a named container share its `/tmp`, as they do in the one namespace that Pyxis creates.
pub(crate) const ENROOT_CONFIG: &str = r#"environ() {
    local _name _image=$'\n'$(cat "$ENROOT_ROOTFS/etc/environment" 2>/dev/null)
    for _name in ${ROWEN_CONTAINER_ENV-}; do
        [[ $_image == *$'\n'"$_name="* ]] || printf '%s=%s\n' "$_name" "${!_name-}"
    done
    if [[ $_image == *$'\n'PYTORCH_VERSION=* && -n ${SLURM_STEP_ID-} ]]; then
        printf 'RANK=%s\nLOCAL_RANK=%s\n' "${SLURM_PROCID-0}" "${SLURM_LOCALID-0}"
    fi
}
mounts() {
    local _tmp=${ENROOT_ROOTFS/\/rowen-root-/\/rowen-tmp-}
    if [[ $_tmp != "$ENROOT_ROOTFS" ]] && grep -Eq '^tmpfs\s+/tmp\s' "$ENROOT_MOUNTS"; then
        mkdir -p "$_tmp"
        echo "${_tmp// /\\040} /tmp none x-create=dir,bind,rw,nosuid,nodev"
    fi
}
"#;

impl Container {
    pub(crate) fn has(&self, option: &str) -> bool {
        self.options.contains(option)
    }

    /// The values of the options `KEY=VALUE`.
    pub(super) fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.options.iter().filter_map(move |word| word.strip_prefix(key)?.strip_prefix('='))
    }

    pub(super) fn implements(&self, option: &str) -> bool {
        let mut lines = self.runtime.iter().flat_map(|runtime| &runtime.lines);
        lines.any(|line| syntax::condition(line).0.is_some_and(|(own, _)| own == option))
    }

    pub(crate) fn has_pyxis_defaults(&self) -> bool {
        self.has("pyxis") && self.implements("pyxis")
    }

    /// Whether the image's value of a variable takes precedence over the task's.
    pub(super) fn yields(&self, name: &str) -> bool {
        let describes_task = ["ROWEN_", "SLURM_"].iter().any(|start| name.starts_with(start))
            || name.ends_with("_VISIBLE_DEVICES");
        self.has_pyxis_defaults() && !describes_task && self.values("env").all(|own| own != name)
    }

    /// Checks the options against the runtime, and returns a warning for each that has no effect.
    pub(crate) fn apply_options(&mut self, home: Option<&Path>) -> Result<Vec<String>, String> {
        let is_lacking = |option: &str| self.has(option) && !self.implements(option);
        if is_lacking("entrypoint") {
            return Err("container: this node's runtime file does not support --container-entrypoint; name the entry \
                        point in the command"
                .to_owned());
        }
        let warnings = WARNED.iter().filter(|(option, _)| is_lacking(option)).map(|(_, flag)| {
            format!(
                "{flag}: ignored: the operator's container runtime file determines this setting"
            )
        });
        let warnings = warnings.collect();
        if let Some(home) = home.filter(|_| is_lacking("mount-home")) {
            self.mount(&home.display().to_string());
        }
        Ok(warnings)
    }

    /// Lets several tasks of a step write to one file system, as with Pyxis, by naming their container.
    pub(crate) fn share_within_step(&mut self, number: u32) {
        if self.has("writable") && self.has_pyxis_defaults() && self.values("name").next().is_none()
        {
            self.options.insert(format!("name={OF_STEP}{number}"));
        }
    }

    /// The name that [`Container::share_within_step`] has chosen, if any.
    pub(crate) fn name_of_step(&self) -> Option<&str> {
        self.values("name").find(|name| name.starts_with(OF_STEP))
    }

    /// Whether the image names no file, and so can be in a registry.
    pub(crate) fn is_reference(&self) -> bool {
        !["/", "./", "../"].iter().any(|start| self.image.starts_with(start))
            && ![".sif", ".sqsh"].iter().any(|end| self.image.ends_with(end))
    }

    pub(crate) fn is_only_named(&self) -> bool {
        self.image == NAMED_CONTAINER && self.values("name").next().is_some()
    }
}
