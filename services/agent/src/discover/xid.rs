//! Classifies NVIDIA XID errors: whether the GPU remains usable, and if not, when it can return to service.
//!
//! Most XIDs indicate an application error and leave the GPU healthy.

use std::collections::BTreeMap;

/// The built-in catalog.
const OWN: &str = include_str!("xids.txt");

/// NVIDIA's catalog of XID errors.
#[derive(Debug)]
pub struct Catalogue(BTreeMap<u64, Entry>);

#[derive(Debug)]
struct Entry {
    /// NVIDIA's immediate resolution, such as `RESET_GPU`.
    resolution: String,
    what: String,
}

/// What an XID means for its GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The GPU remains usable.
    Sound,
    /// The GPU is usable again when it has no processes.
    UntilEmpty,
    /// The GPU must be reset.
    UntilReset,
}

impl Default for Catalogue {
    fn default() -> Self {
        Catalogue::parse(OWN).expect("the built-in XID catalog is valid")
    }
}

impl Catalogue {
    /// Reads lines of the form `79 RESTART_BM the GPU has fallen off the bus`. The error names the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut entries = BTreeMap::new();
        for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let mut words = line.split_whitespace();
            let xid = words.next().and_then(|word| word.parse::<u64>().ok());
            let resolution = words.next().filter(|word| is_resolution(word));
            let (Some(xid), Some(resolution)) = (xid, resolution) else {
                return Err(format!(
                    "line {number}: {line}: expected an XID number, NVIDIA's immediate \
                     resolution and a description, for example: 79 RESTART_BM the GPU has \
                     fallen off the bus"
                ));
            };
            let what = words.collect::<Vec<_>>().join(" ");
            entries.insert(xid, Entry { resolution: resolution.to_owned(), what });
        }
        Ok(Catalogue(entries))
    }

    fn resolution(&self, xid: u64) -> &str {
        self.0.get(&xid).map_or("CONTACT_SUPPORT", |entry| &*entry.resolution)
    }

    /// Whether the number alone does not show that the GPU is faulty.
    pub(super) fn is_undecided(&self, xid: u64) -> bool {
        self.resolution(xid).starts_with("WORKFLOW_NVLINK") || !self.0.contains_key(&xid)
    }

    pub(super) fn verdict(&self, xid: u64) -> Verdict {
        match self.resolution(xid) {
            // The last three only accompany another error, or indicate an application bug.
            "IGNORE" | "RESTART_APP" | "WORKFLOW_XID_45" | "XID_154" | "CHECK_UVM" => {
                Verdict::Sound
            }
            "RESET_GPU" | "RESTART_BM" | "RESTART_VM" => Verdict::UntilReset,
            _ => Verdict::UntilEmpty,
        }
    }

    /// The fault message for an XID.
    pub(super) fn trouble(&self, xid: u64) -> String {
        let what = self.0.get(&xid).map_or("", |entry| &*entry.what);
        let what = if what.is_empty() { String::new() } else { format!(", {what}") };
        let advice = match self.resolution(xid) {
            "RESET_GPU" => "reset the GPU",
            "RESTART_BM" => "restart the machine",
            "RESTART_VM" => "restart the virtual machine",
            "CHECK_MECHANICALS" => "check the GPU's power cables and seating",
            "UPDATE_SWFW" => "update the driver and firmware",
            _ => return format!("XID {xid}{what}"),
        };
        format!("XID {xid}{what}; {advice}")
    }
}

fn is_resolution(word: &str) -> bool {
    word.chars().all(|one| one.is_ascii_uppercase() || one.is_ascii_digit() || one == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_programs_leave_a_gpu_in_service() {
        let own = Catalogue::default();
        for xid in [13, 31, 43, 45, 63, 69, 94, 154] {
            assert_eq!(own.verdict(xid), Verdict::Sound, "{xid}");
        }
        for xid in [46, 64, 79, 95, 109, 119] {
            assert_eq!(own.verdict(xid), Verdict::UntilReset, "{xid}");
        }
        for xid in [48, 74, 9_999] {
            assert_eq!(own.verdict(xid), Verdict::UntilEmpty, "{xid}");
        }
        assert_eq!(own.trouble(79), "XID 79, the GPU has fallen off the bus; restart the machine");
        assert_eq!(own.trouble(9_999), "XID 9999");
    }

    #[test]
    fn a_newer_catalogue_can_be_read() {
        let newer = Catalogue::parse("\u{feff}# newer\r\n\r\n79 IGNORE\r\n").unwrap();
        assert_eq!((newer.verdict(79), newer.trouble(79)), (Verdict::Sound, "XID 79".to_owned()));
        let error = Catalogue::parse("79 IGNORE\nXid 80: restart\n").unwrap_err();
        assert!(error.starts_with("line 2: Xid 80: restart: expected an XID number"), "{error}");
    }

    #[test]
    fn any_white_space_separates_the_columns() {
        let aligned = Catalogue::parse("13   RESET_GPU \t an exception\n").unwrap();
        assert_eq!(aligned.trouble(13), "XID 13, an exception; reset the GPU");
        assert!(Catalogue::parse("13  no resolution\n").is_err());
    }
}
