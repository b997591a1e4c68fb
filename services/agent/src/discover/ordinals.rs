//! Keeps the ordinals of GPUs stable when a GPU is missing or has been replaced.
//!
//! Running tasks and recorded faults identify a GPU by its ordinal. If the others were renumbered after one fell off
//! the bus, a second task could start on a GPU that is in use, and a GPU that an operator has marked as down would
//! return to service.

use std::{io, path::Path};

use super::gpu::{Gpu, has_changed};
use crate::{cause::GpuFault, json_file, released};

/// The name of the file in the agent's directory.
const FILE: &str = "gpus";

/// Merges the `found` GPUs with those that an earlier agent saw.
pub(crate) fn keep(dir: &Path, same_boot: bool, found: Vec<Gpu>) -> io::Result<Vec<Gpu>> {
    let file = dir.join(FILE);
    let mut known: Vec<Gpu> = match json_file::read(&file) {
        Ok(known) => without_appended_replacements(known),
        Err(error) if same_boot && error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => Vec::new(),
    };
    known.iter_mut().for_each(Gpu::convert_released);
    // The driver may load after the first agent has started.
    let is_first = !same_boot || known.iter().all(Gpu::is_missing);
    let gpus = match is_first {
        true => after_reboot(known.clone(), found),
        false if found.is_empty() => known.clone(), // The driver did not respond. The monitor reports any changes.
        false => merge(known.clone(), found),
    };
    log_changes(&known, &gpus, &file);
    let saved = if is_first { 0 } else { known.len() };
    match json_file::write(&file, &gpus) {
        Err(error) if gpus.len() > saved => Err(error),
        _ => Ok(gpus), // If writing failed, the file still has all ordinals.
    }
}

/// Forgets the GPUs of a guest's last visit. Those that the new Slurm job lacks are not missing.
pub(crate) fn forget(dir: &Path) {
    let _ = std::fs::remove_file(dir.join(FILE));
}

/// Release 0.3.0 appended a replacement, instead of giving it the slot of the GPU that it replaced.
fn without_appended_replacements(known: Vec<Gpu>) -> Vec<Gpu> {
    let mut slots: Vec<Gpu> = Vec::new();
    for gpu in known {
        if !slots.iter().any(|slot| released::is_missing_in_0_3(&slot.trouble) && is_at(slot, &gpu))
        {
            slots.push(Gpu { ordinal: slots.len() as u32, ..gpu });
        }
    }
    slots
}

/// Numbers the GPUs in bus order, as `nvidia-smi` does, unless they are only a part of the earlier GPUs.
fn after_reboot(slots: Vec<Gpu>, found: Vec<Gpu>) -> Vec<Gpu> {
    let fits = |gpu: &Gpu| {
        slots.iter().any(|slot| is(slot, gpu) || (is_at(slot, gpu) && slot.model == gpu.model))
    };
    if found.len() >= slots.len() || !found.iter().all(fits) {
        return found;
    }
    let ordinals = assign(&slots, &found);
    place(slots, found, &ordinals)
}

/// Updates the GPUs of this boot, on which tasks may be running.
fn merge(known: Vec<Gpu>, mut found: Vec<Gpu>) -> Vec<Gpu> {
    for now in &mut found {
        let Some(before) = known.iter().find(|before| is(before, now)) else { continue };
        // CUDA may reject only new processes, while a running task can still use the GPU.
        if now.is_unseen() && before.trouble.is_empty() {
            now.trouble.clear();
            now.fault = None;
        }
        // The current memory usage is an idle baseline only if no task can have survived.
        if !has_changed(&before.driver_version, &now.driver_version) {
            now.usage.iter_mut().for_each(|usage| usage.memory_mib = None);
            now.usage = before.usage.clone().or(now.usage.take());
        }
        now.uuid.clone_from(&before.uuid);
        now.minor = now.minor.or(before.minor);
        if now.memory_mib == 0 {
            now.memory_mib = before.memory_mib;
        }
    }
    let ordinals = assign(&known, &found);
    place(known, found, &ordinals)
}

/// The ordinal of each found GPU: its earlier one, that of a missing GPU at its address, or a new one. The UUID comes
/// first, because firmware can renumber the buses when a device is missing.
fn assign(slots: &[Gpu], found: &[Gpu]) -> Vec<u32> {
    let mut vacant: Vec<&Gpu> =
        slots.iter().filter(|slot| !found.iter().any(|gpu| is(slot, gpu))).collect();
    let mut next = slots.len() as u32;
    let ordinal = |gpu: &Gpu| {
        if let Some(slot) = slots.iter().find(|slot| is(slot, gpu)) {
            slot.ordinal
        } else if let Some(at) = vacant.iter().position(|slot| is_at(slot, gpu)) {
            vacant.remove(at).ordinal
        } else {
            next += 1;
            next - 1
        }
    };
    found.iter().map(ordinal).collect()
}

/// Gives the `found` GPUs their `ordinals`, and marks the other slots as missing.
fn place(mut slots: Vec<Gpu>, found: Vec<Gpu>, ordinals: &[u32]) -> Vec<Gpu> {
    slots.retain(|slot| !ordinals.contains(&slot.ordinal));
    for slot in &mut slots {
        (slot.trouble, slot.cordon) = (slot.missing_fault(), String::new());
        slot.fault = Some(GpuFault::Missing);
        (slot.usage, slot.fabric) = (None, None);
    }
    for (gpu, &ordinal) in found.into_iter().zip(ordinals) {
        let peers = gpu.nvlink_peers.iter().filter_map(|peer| ordinals.get(*peer as usize));
        let mut nvlink_peers: Vec<u32> = peers.copied().collect();
        nvlink_peers.sort_unstable();
        slots.push(Gpu { ordinal, nvlink_peers, ..gpu });
    }
    slots.sort_by_key(|gpu| gpu.ordinal);
    slots
}

fn log_changes(known: &[Gpu], gpus: &[Gpu], file: &Path) {
    for now in gpus {
        let (gpu, address) = (now.ordinal, &now.pci_bus_id);
        if now.is_missing() {
            tracing::warn!(
                gpu,
                address,
                "a GPU is missing; if you have removed it permanently, drain the node, delete {} and restart the agent",
                file.display()
            );
        } else if let Some(before) = known.iter().find(|old| is(old, now) && old.ordinal != gpu) {
            tracing::warn!(
                gpu,
                address,
                was = before.ordinal,
                "a GPU has a new index, but faults stay with the old index; check `rowen fabric health list`"
            );
        }
    }
}

fn is(gpu: &Gpu, other: &Gpu) -> bool {
    gpu.uuid.eq_ignore_ascii_case(&other.uuid)
}

fn is_at(gpu: &Gpu, other: &Gpu) -> bool {
    gpu.pci_bus_id == other.pci_bus_id
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discover::gpu::Usage;

    /// Each word is `UUID@ADDRESS`, or a UUID that is also the address.
    fn gpus(words: &[&str]) -> Vec<Gpu> {
        let gpu = |(ordinal, word): (u32, &&str)| {
            let (uuid, address) = word.split_once('@').unwrap_or((word, word));
            Gpu { ordinal, uuid: uuid.into(), pci_bus_id: address.into(), ..Gpu::default() }
        };
        (0..).zip(words).map(gpu).collect()
    }

    /// Formats each GPU as `ORDINAL UUID`, followed by `!` if it is faulty.
    fn kept(dir: &Path, same_boot: bool, found: &[&str]) -> String {
        let gpus = keep(dir, same_boot, gpus(found)).unwrap();
        let word = |gpu: &Gpu| {
            let trouble = if gpu.trouble.is_empty() { "" } else { "!" };
            format!("{} {}{trouble}", gpu.ordinal, gpu.uuid)
        };
        gpus.iter().map(word).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_gpu_that_is_gone_leaves_the_others_their_ordinals() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(kept(dir.path(), false, &["a", "b", "c"]), "0 a, 1 b, 2 c");
        assert_eq!(kept(dir.path(), true, &["b", "C"]), "0 a!, 1 b, 2 c");
        assert_eq!(kept(dir.path(), true, &["a", "b", "c"]), "0 a, 1 b, 2 c", "it is back");
        assert_eq!(
            kept(dir.path(), true, &[]),
            "0 a, 1 b, 2 c",
            "a probe that failed says nothing"
        );
        assert_eq!(kept(dir.path(), true, &["d", "b", "c"]), "0 a!, 1 b, 2 c, 3 d");
        assert_eq!(kept(dir.path(), true, &["e@a", "b", "c", "d"]), "0 e, 1 b, 2 c, 3 d");
    }

    #[test]
    fn a_reboot_keeps_the_ordinals_unless_the_hardware_has_changed() {
        let check = |found: &[&str], expect: &str| {
            // The driver is ready at the first start, or only at the second.
            for is_late in [false, true] {
                let dir = tempfile::tempdir().unwrap();
                kept(dir.path(), false, &["a", "b", "c"]);
                if is_late {
                    assert_eq!(kept(dir.path(), false, &[]), "0 a!, 1 b!, 2 c!");
                }
                assert_eq!(kept(dir.path(), is_late, found), expect);
                assert_eq!(kept(dir.path(), false, found), expect, "after another reboot");
            }
        };
        check(&["b", "c"], "0 a!, 1 b, 2 c");
        check(&["b@a", "c@b"], "0 a!, 1 b, 2 c"); // The firmware has renumbered the buses.
        check(&["x@b", "c"], "0 a!, 1 x, 2 c");
        check(&["b@a", "a@b", "c"], "0 b, 1 a, 2 c"); // Two GPUs were swapped.
        check(&["x", "a", "b", "c"], "0 x, 1 a, 2 b, 3 c");
        check(&["x", "y"], "0 x, 1 y");
    }

    #[test]
    fn a_missing_gpu_has_its_address_and_the_others_their_peers() {
        let mut found = gpus(&["b", "c"]);
        (found[0].nvlink_peers, found[1].nvlink_peers) = (vec![1], vec![0]);
        let after = after_reboot(gpus(&["a@0000:10:00.0", "b", "c"]), found);
        assert_eq!(after[0].trouble, "no longer listed by the driver (PCI address 0000:10:00.0)");
        assert_eq!([&after[1].nvlink_peers[..], &after[2].nvlink_peers], [[2], [1]]);
        let other_model = Gpu { model: "B200".into(), ..gpus(&["x@b"]).remove(0) };
        assert_eq!(after_reboot(after, vec![other_model]).len(), 1);
    }

    #[test]
    fn a_replacement_that_release_0_3_appended_is_not_an_extra_gpu() {
        let check = |same_boot: bool, found: &[&str], expect: &str| {
            let dir = tempfile::tempdir().unwrap();
            let gpu = |ordinal: u32, uuid: &str, address: &str, trouble: &str| {
                serde_json::json!({
                    "ordinal": ordinal, "uuid": uuid, "model": "", "memory_mib": 1, "pci_bus_id": address,
                    "minor": ordinal, "nvlink_peers": [], "trouble": trouble, "usage": null,
                })
            };
            let old =
                [gpu(0, "a", "a", ""), gpu(1, "b", "b", released::GONE), gpu(2, "x", "b", "")];
            json_file::write(&dir.path().join(FILE), &old).unwrap();
            assert_eq!(kept(dir.path(), same_boot, found), expect);
        };
        for same_boot in [false, true] {
            check(same_boot, &["a", "x@b"], "0 a, 1 x");
            check(same_boot, &["x@b"], "0 a!, 1 x");
        }
    }

    /// The idle memory usage is measured only when a GPU is first seen, because a task may be running on it later.
    #[test]
    fn only_of_new_gpus_the_memory_in_use_counts() {
        let dir = tempfile::tempdir().unwrap();
        let used = |uuids: &[&str], memory_mib| -> Vec<Gpu> {
            let usage = |uuid: &str| Usage { uuid: uuid.into(), memory_mib, ..Usage::default() };
            let with = |gpu: Gpu| Gpu { usage: Some(usage(&gpu.uuid)), ..gpu };
            gpus(uuids).into_iter().map(with).collect()
        };
        let idle = |same_boot, found| {
            let gpus = keep(dir.path(), same_boot, found).unwrap().into_iter();
            gpus.map(|gpu| gpu.usage.and_then(|usage| usage.memory_mib)).collect::<Vec<_>>()
        };
        assert_eq!(idle(false, gpus(&["a"])), [None], "its driver could not say it");
        assert_eq!(idle(true, used(&["a", "b"], Some(700))), [None, Some(700)]);
        let by = |version: &str, memory_mib| {
            let with = |gpu: Gpu| Gpu { driver_version: Some(version.into()), ..gpu };
            used(&["a", "b"], Some(memory_mib)).into_iter().map(with).collect()
        };
        assert_eq!(idle(true, by("570", 9_000)), [None, Some(700)]);
        assert_eq!(idle(true, by("580", 1_000)), [Some(1_000); 2], "no task survives an upgrade");
    }

    #[test]
    fn ordinals_that_cannot_be_read_are_not_guessed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "[{").unwrap();
        assert!(keep(dir.path(), true, gpus(&["a"])).is_err());
        assert_eq!(kept(dir.path(), false, &["a"]), "0 a", "a power cut may ruin it");
    }

    #[test]
    fn the_faults_that_0_5_0_saved_are_converted() {
        let dir = tempfile::tempdir().unwrap();
        let mut old = gpus(&["a", "b", "c", "d"]);
        old[0].trouble = "no longer listed by the driver (PCI address a)".into();
        old[1].trouble = "not visible to CUDA".into();
        old[2].trouble = "XID 79".into();
        let problem = "not registered with the NVLink fabric: registration is in progress";
        old[3].fabric.get_or_insert_default().problem = Some(problem.into());
        json_file::write(&dir.path().join(FILE), &old).unwrap();
        let kept = keep(dir.path(), true, Vec::new()).unwrap();
        let faults: Vec<_> = kept.iter().map(|gpu| gpu.fault).collect();
        assert_eq!(
            faults,
            [Some(GpuFault::Missing), Some(GpuFault::Unseen), Some(GpuFault::Other), None]
        );
        assert_eq!(kept[3].fabric.as_ref().unwrap().is_registered, Some(false));
    }
}
