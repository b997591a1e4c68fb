//! Provides `sim` with the file parsers that it shares with other subcommands. The rest of `sim` is implemented in
//! `rowen_lab::sim`.

use std::path::Path;

use anyhow::{Context as _, Result};
use rowen_lab::sim::{QueueChange, Readers};
use rowen_server::convert::{queue_spec_from_proto, queue_spec_to_proto};
use rowen_spec::Source;
use rowen_topology::FabricRecord;

use super::queue::{QueueSetArgs, changed, parse_words};

/// The functions that the laboratory calls for such files.
pub(super) const READERS: Readers = Readers { fabric: read_fabric, queues: read_policy };

fn read_fabric(path: &str) -> Result<FabricRecord> {
    let (record, notes) = rowen_spec::read_fabric(&Source::read(path, None)?)?;
    notes.iter().for_each(rowen_terminal::note);
    Ok(record)
}

/// The file of `sim replay --policy`: a line for each queue, as it would stand after `rowen queue set`.
fn read_policy(path: &Path) -> Result<Vec<QueueChange>> {
    let text = rowen_spec::plain_text(path)?;
    let lines =
        (1..).zip(text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()));
    let changes = lines.filter(|(_, line)| !line.is_empty()).map(|(number, line)| {
        change(line).with_context(|| format!("{}, line {number}", path.display()))
    });
    changes.collect()
}

fn change(line: &str) -> Result<QueueChange> {
    let args: QueueSetArgs = parse_words(line.split_whitespace().map(str::to_owned).collect())?;
    // Checked here, where an error can name the line. It does not depend on what the queue was before.
    queue_spec_from_proto(changed(Default::default(), &args))?;
    Ok(QueueChange {
        queue: args.name.clone(),
        change: Box::new(move |before| {
            let before = before.map(queue_spec_to_proto).unwrap_or_default();
            queue_spec_from_proto(changed(before, &args)).expect("checked above")
        }),
    })
}

#[cfg(test)]
mod tests {
    use rowen_state::scheduler::queues::QueueSpec;

    use super::*;

    #[test]
    fn a_line_changes_what_it_names_and_nothing_else() {
        let QueueChange { queue, change } = change("research --weight 3 --limit 64").unwrap();
        let before = QueueSpec { preempts: true, ..QueueSpec::named("research") };
        let after = change(Some(&before));
        assert_eq!(
            (queue.as_str(), after.weight, after.quota.limit_gpus),
            ("research", 3, Some(64))
        );
        assert!(after.preempts);
        assert!(super::change("research --wait 3").is_err());
        let error = super::change("research --weight x").err().unwrap().to_string();
        let wanted = "invalid value 'x' for '--weight <N>': invalid digit found in string";
        assert_eq!(error, wanted);
    }

    #[test]
    fn a_policy_may_begin_with_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}research --weight 3\r\n").unwrap();
        assert_eq!(read_policy(file.path()).unwrap()[0].queue, "research");
    }
}
