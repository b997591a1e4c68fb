//! `fabric health list` and `set`: show and change the health of GPUs and links.

use clap::{Args, Subcommand};
use rowen_api::v1::{
    GpuPart, ListHealthRequest, Part, PartReport, RailPart, SetHealthRequest, UplinkPart,
    part::Kind,
};
use rowen_views::{HealthChangedView, HealthView};

use super::session::Session;
use crate::exit::{Outcome, UsageError};
use crate::output::health::show;
use crate::output::words;

/// Subcommands of `rowen fabric health`.
#[derive(Debug, Subcommand)]
pub(crate) enum HealthVerb {
    /// List faulty GPUs and links, when they failed, and the remaining capacity of their domains.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen fabric health list")]
    List,
    /// Mark GPUs or links as faulty or working.
    #[command(
        after_help = "Example:\n  rowen fabric health set down gpu:node7/3 --reason overheating"
    )]
    Set(SetArgs),
}

/// `fabric health set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// New state: `down`, `up`, or a link's remaining bandwidth, for example 50%.
    #[arg(value_name = "STATE")]
    state: String,
    /// GPUs or links to mark: gpu:NODE/3, nvlink:NODE/3, rail:NODE/LEAF or uplink:LEAF/SPINE.
    #[arg(required = true, value_name = "PART")]
    parts: Vec<String>,
    /// Mark the part as repaired and use it immediately.
    ///
    /// By default, a recovered part is used only after it has worked for a while.
    #[arg(long)]
    mended: bool,
    /// Reason to record with the change.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

pub(super) async fn run(session: &mut Session, verb: HealthVerb) -> Outcome {
    match verb {
        HealthVerb::List => list(session).await,
        HealthVerb::Set(args) => set(session, args).await,
    }
}

async fn list(session: &mut Session) -> Outcome {
    let view = HealthView::new(&session.client.list_health(ListHealthRequest {}).await?);
    let colour = session.out.colour;
    session.print(&view, |view| show(view, colour))
}

async fn set(session: &mut Session, args: SetArgs) -> Outcome {
    let left_milli = left_milli(&args.state)?;
    let report = |text: &String| -> Result<PartReport, UsageError> {
        Ok(PartReport {
            part: Some(part(text)?),
            left_milli,
            mended: args.mended,
            reason: args.reason.clone(),
        })
    };
    let parts: Vec<PartReport> = args.parts.iter().map(report).collect::<Result<_, _>>()?;
    let view_parts = parts.len();
    let request = SetHealthRequest { request: None, parts };
    let index = session.client.set_health(request).await?.index;
    let view = HealthChangedView { index, parts: view_parts };
    session.print(&view, |view| {
        let parts = words::count(view.parts as u64, "part");
        let trusted = match (left_milli, args.mended) {
            (1_000, false) => {
                "; jobs use it again after it has stayed healthy for a while (or immediately with --mended)"
            }
            _ => "",
        };
        format!("{parts} {}{trusted}.", args.state)
    })
}

fn left_milli(state: &str) -> Result<u32, UsageError> {
    let wrong = || {
        UsageError(format!("{state:?} is not a state; use down, up or a percentage such as 50%"))
    };
    match state {
        "down" => Ok(0),
        "up" => Ok(1_000),
        _ => {
            let percent: u32 =
                state.strip_suffix('%').and_then(|number| number.parse().ok()).ok_or_else(wrong)?;
            (percent <= 100).then_some(percent * 10).ok_or_else(wrong)
        }
    }
}

fn part(text: &str) -> Result<Part, UsageError> {
    let wrong = || {
        UsageError(format!(
            "{text:?} is not a GPU or link; use gpu:NODE/3, nvlink:NODE/3, rail:NODE/LEAF or uplink:LEAF/SPINE"
        ))
    };
    let (kind, names) = text.split_once(':').ok_or_else(wrong)?;
    let (of, to) = names.rsplit_once('/').ok_or_else(wrong)?;
    let (of, to) = (of.to_owned(), to.to_owned());
    let gpu = |node: String| Ok(GpuPart { node, gpu: to.parse().map_err(|_| wrong())? });
    let kind = match kind {
        "gpu" => Kind::Gpu(gpu(of)?),
        "nvlink" => Kind::Nvlink(gpu(of)?),
        "rail" => Kind::Rail(RailPart { node: of, leaf: to }),
        "uplink" => Kind::Uplink(UplinkPart { leaf: of, spine: to }),
        _ => return Err(wrong()),
    };
    Ok(Part { kind: Some(kind) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_and_states_are_words() {
        let rail = RailPart { node: "n1".into(), leaf: "leaf-2".into() };
        assert_eq!(part("rail:n1/leaf-2").unwrap().kind, Some(Kind::Rail(rail)));
        let gpu = GpuPart { node: "n1".into(), gpu: 3 };
        assert_eq!(part("gpu:n1/3").unwrap().kind, Some(Kind::Gpu(gpu)));
        for wrong in ["gpu:n1", "n1/3", "gpu:n1/x", "leaf:a/b"] {
            assert!(
                part(wrong).unwrap_err().0.contains("is not a GPU or link; use gpu:NODE/3"),
                "{wrong}"
            );
        }
        assert_eq!(left_milli("down").unwrap(), 0);
        assert_eq!(left_milli("50%").unwrap(), 500);
        assert!(left_milli("101%").is_err() && left_milli("slow").is_err());
    }
}
