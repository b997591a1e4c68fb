//! Converts `--mail-type` and `--mail-user` to attributes, and warns if the job will not receive its mail.

use std::collections::BTreeSet;

use rowen_api::v1::{DescribeQueuesResponse, JobSpec};
use rowen_state::scheduler::jobs::{
    MAIL_ONLY, MAIL_USER, MailTypes, RunOptions, is_recipient_list,
};

use super::{attributes::Attributes, options::Options};
use crate::Problem;

/// A mistake in these options is only a warning, because scripts often contain a placeholder for the address.
pub(super) fn attributes(
    options: &Options,
    cluster: Option<&DescribeQueuesResponse>,
    notes: &mut Vec<Problem>,
) -> Attributes {
    let mut note = |option, text: &str| notes.push(options.problem(option, text));
    let (types, unknown) = MailTypes::parse(options.text("mail-type").unwrap_or_default());
    for word in unknown {
        note(
            "mail-type",
            &format!("{word:?} is ignored; use types such as BEGIN, END, FAIL or ALL"),
        );
    }
    let (words, recipients) = (types.words(), options.text("mail-user"));
    if words.is_empty() {
        return Attributes::new();
    }
    if cluster.is_some_and(|cluster| !cluster.sends_mail) {
        note("mail-type", "no mail is sent until an operator sets mail_program in serve.toml");
    }
    if let Some(list) = recipients.filter(|list| !is_recipient_list(list)) {
        let text = format!(
            "{list:?} is not valid, so no mail is sent; use an address such as ann@example.org"
        );
        note("mail-user", &text);
        return Attributes::new();
    }
    let recipients = recipients.map(|list| (MAIL_USER.to_owned(), list.to_owned()));
    recipients.into_iter().chain([(MailTypes::ATTRIBUTE.to_owned(), words.join(","))]).collect()
}

/// Whether a job was described with Slurm's options.
pub fn is_slurm_job(spec: &JobSpec) -> bool {
    RunOptions::marks_slurm_job(&spec.slurm)
}

/// Adds a message at the end of any kind of job.
pub fn request_mail(spec: &mut JobSpec, recipients: &str) -> Result<(), String> {
    let earlier = spec.slurm.get(MAIL_USER).into_iter().flat_map(|list| list.split(','));
    let all: BTreeSet<&str> = earlier.chain(recipients.split(',')).map(str::trim).collect();
    let list = Vec::from_iter(all).join(",");
    if !is_recipient_list(&list) {
        return Err("use up to eight addresses such as ann@example.org, separated by commas".into());
    }
    if spec.slurm.is_empty() {
        spec.slurm.insert(MAIL_ONLY.to_owned(), "1".to_owned());
    }
    let types = spec.slurm.entry(MailTypes::ATTRIBUTE.to_owned()).or_insert("END".to_owned());
    *types = MailTypes::parse(&format!("{types},END,FAIL")).0.words().join(",");
    spec.slurm.insert(MAIL_USER.to_owned(), list);
    Ok(())
}
