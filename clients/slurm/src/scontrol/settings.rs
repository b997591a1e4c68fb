//! Parses the `Key=Value` pairs of `scontrol update` for a job.

use anyhow::{Context as _, bail, ensure};
use rowen_api::v1::{JobSettings, job_settings::TimeLimit};
use rowen_spec::sbatch::{job_name, moment, site_name, values};

use crate::host_file;

/// The keys are in lower case.
pub(super) fn parse(pairs: &[(String, String)]) -> anyhow::Result<JobSettings> {
    ensure!(!pairs.is_empty(), "No changes specified");
    let mut settings = JobSettings::default();
    for (key, value) in pairs {
        let invalid = |why: String| anyhow::anyhow!("Invalid {key} value: {why}");
        let number = || {
            let number = value.parse::<u32>().ok();
            number.with_context(|| {
                format!("Invalid {key} value: {value}; use 0 or a positive number")
            })
        };
        match key.as_str() {
            "jobname" | "name" => settings.name = Some(job_name(value)),
            "partition" => settings.queue = Some(site_name(value)),
            "priority" => settings.priority = Some(number()?),
            "arraytaskthrottle" => settings.throttle = Some(number()?),
            "nice" => settings.nice = Some(number()?),
            "comment" => settings.comment = Some(value.clone()),
            "excnodelist" => settings.exclude_nodes = Some(host_file::resolve(value)?),
            "dependency" => {
                settings.after = Some(rowen_spec::new_dependencies(value).map_err(invalid)?)
            }
            // The cluster's clock decides what now is.
            "starttime" | "eligibletime" if value.eq_ignore_ascii_case("now") => {
                settings.begin_ms = Some(0)
            }
            "starttime" | "eligibletime" => {
                let now = jiff::ZonedDateTime::now();
                settings.begin_ms = Some(moment(value, &now, false).map_err(invalid)?);
            }
            "timelimit" if value == "-1" => settings.time_limit = Some(TimeLimit::TimeLimitMs(0)),
            "timelimit" | "timelimit+" | "timelimit-" => {
                let text = format!("{}{value}", &key["timelimit".len()..]);
                settings.time_limit = Some(time_limit(&text).map_err(invalid)?);
            }
            _ => bail!(
                "Update of this parameter is not supported: {key}; cancel the job and submit it again"
            ),
        }
    }
    Ok(settings)
}

/// Parses a limit, or a change that starts with `+` or `-`.
fn time_limit(text: &str) -> Result<TimeLimit, String> {
    let ms =
        |text| Ok::<_, String>(values::seconds(text)?.unwrap_or(0).next_multiple_of(60) * 1_000);
    Ok(match (text.strip_prefix('+'), text.strip_prefix('-')) {
        (Some(more), _) => TimeLimit::MoreTimeMs(ms(more)?),
        (_, Some(less)) => TimeLimit::LessTimeMs(ms(less)?),
        _ => TimeLimit::TimeLimitMs(ms(text)?),
    })
}
