//! Reads a filler's event history from the archive, newest event first.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::{FillerId, codec},
    scheduler::fillers::{FillerEvent, Happened},
};
use tonic::Status;

use crate::{convert::node_name, server::Server, storage::archive::archive_status};

/// How many lines an answer has unless the request says, and at most.
const LINES: (u32, u32) = (100, 10_000);

pub(super) fn read(
    server: &Server,
    view: &Cluster,
    filler: FillerId,
    asked: &v1::ReadFillerStoryRequest,
) -> Result<v1::FillerStory, Status> {
    let most = if asked.lines == 0 { LINES.0 } else { asked.lines.min(LINES.1) };
    let (words, mut story) = (Words::new(view, Reader::Everything), v1::FillerStory::default());
    let lines = server.log.replica.archive().scan(&Cluster::filler_story_prefix(filler));
    for line in lines.map_err(archive_status)? {
        let FillerEvent { at_ms, instance, what } =
            codec::decode(&line.map_err(archive_status)?.value).map_err(archive_status)?;
        let number = instance.map(|(number, _)| number);
        // Instances start in the order of their numbers, so nothing before this line is about the one that is asked for.
        let is_earlier = matches!(what, Happened::Started { .. }) && number < Some(asked.instance);
        if at_ms < asked.since_ms || is_earlier {
            break;
        }
        if asked.instance > 0 && number != Some(asked.instance) {
            continue;
        }
        if story.events.len() == most as usize {
            story.is_cut = true;
            break;
        }
        let told = words.happened(&what);
        story.events.push(v1::FillerEvent {
            at_unix_ms: at_ms,
            instance: number,
            node: instance.map(|(_, node)| node_name(view, node)),
            code: told.code.to_owned(),
            what: told.sentence,
        });
    }
    story.events.reverse();
    Ok(story)
}
