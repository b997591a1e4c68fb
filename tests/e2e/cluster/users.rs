//! Tests who can view and stop which jobs when two users, a program and an operator share a cluster.

use std::{fs, path::PathBuf, process::Command};

use serde_json::Value;

use super::group::Group;
use crate::rig::{ROWEN, shared, text};

/// A client with a token of its own. It needs no certificate, only the authority that it must trust.
pub(super) struct Asker<'g> {
    group: &'g Group,
    trust: PathBuf,
    token: String,
}

impl<'g> Asker<'g> {
    pub(super) fn new(group: &'g Group, name: &str, more: &[&str]) -> Asker<'g> {
        let trust = group.folder.join(format!("trust-{name}"));
        fs::create_dir(&trust).unwrap();
        fs::copy(group.folder.join("tls-1/ca.crt"), trust.join("ca.crt")).unwrap();
        let token = group.ok(&[&["token", "create", name], more].concat());
        Asker { group, trust, token }
    }

    /// The exit code, and all that it prints.
    pub(super) fn asks(&self, args: &[&str]) -> (i32, String) {
        let output = self.command(args).output().unwrap();
        let all = format!("{}\n{}", text(&output.stdout), text(&output.stderr));
        (output.status.code().unwrap(), all)
    }

    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(ROWEN);
        command.args(args).env("ROWEN_ADDR", self.group.addrs.join(","));
        command.env("ROWEN_TLS", &self.trust).env("ROWEN_TOKEN", &self.token);
        command
    }

    fn json(&self, args: &[&str]) -> Value {
        let (code, said) = self.asks(&[args, &["-o", "json"]].concat());
        assert_eq!(code, 0, "{said}");
        serde_json::Deserializer::from_str(&said).into_iter().next().unwrap().unwrap()
    }

    pub(super) fn submits(&self, name: &str) -> String {
        let args = ["submit", "--parsable", "--name", name, "--set", "env.KEY=canary"];
        let (code, id) = self.asks(&[&args[..], &["--", "sleep", "600"]].concat());
        assert!([0, 3].contains(&code), "{id}");
        id.lines().next().unwrap().trim().to_owned()
    }
}

#[test]
fn a_user_has_his_jobs_to_himself() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let submitter = ["--role", "submitter"];
    let person =
        |name, user| Asker::new(&group, name, &[&submitter[..], &["--user", user]].concat());
    let (ann, ann_at_home, ben) = (person("a1", "ann"), person("a2", "ann"), person("b1", "ben"));
    let program = Asker::new(&group, "ci", &submitter);
    let viewer = Asker::new(&group, "wall", &["--role", "viewer"]);

    assert!(ann.asks(&["whoami"]).1.contains("user: ann"));
    let id = ann.submits("train");
    let show = ["job", "show", &id, "-o", "json"];
    for (who, sees) in
        [(&ann, true), (&ann_at_home, true), (&ben, false), (&program, false), (&viewer, false)]
    {
        let (code, shown) = who.asks(&show);
        assert_eq!((code, shown.contains("canary")), (0, sees), "{shown}");
    }
    assert!(group.ok(&show).contains("canary"), "operators see it");

    // Ben may not cancel the job by its number. When he uses its name, he is told whose job it is.
    let (code, said) = ben.asks(&["job", "cancel", &id]);
    assert!(code != 0 && said.contains(&format!("job {id} belongs to ann")), "{said}");
    let (code, said) = ben.asks(&["job", "cancel", "train"]);
    assert!(
        code != 0 && said.contains(&format!("to select ann's job, use its ID, {id}")),
        "{said}"
    );
    assert_ne!(viewer.asks(&["job", "cancel", &id]).0, 0);

    // If two users have a job of the same name, each means his own by it, from another machine too.
    let own = ben.submits("train");
    assert_eq!(ann_at_home.asks(&["job", "cancel", "train"]).0, 0);
    let ended = group.wait_state(&id, "cancelled");
    assert_eq!((&ended["person"], &ended["why"]["by"]), (&"ann".into(), &"submitter/a2".into()));
    assert_eq!(ended["why"]["code"], "cancelled", "{ended}");

    // A token without a user changes only its own jobs.
    let denied = viewer.asks(&["token", "list"]).0;
    for verb in ["cancel", "requeue", "hold"] {
        assert_eq!(program.asks(&["job", verb, &own]).0, denied, "{verb}");
    }
    assert_eq!(program.asks(&["job", "cancel", &program.submits("nightly")]).0, 0);
    assert_eq!(ben.asks(&["job", "cancel", &own]).0, 0);
    group.wait_state(&own, "cancelled");

    // Running a finished job again uses its owner's identity.
    assert_eq!(program.asks(&["job", "requeue", &own]).0, denied);
    assert_eq!(ben.asks(&["job", "requeue", &own]).0, 0);
}

#[test]
fn only_the_user_of_a_lease_adds_keys_to_it() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.agent_flags.push("--allow-root-buyers");
    group.start_agents(1);
    let Some(key) = super::buyer::key(folder.path()) else { return };
    group.ok(&["price", "set", "H100", "--kind", "reserved", "--per-gpu-hour", "1"]);
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    let buyer =
        |user| Asker::new(&group, user, &["--role", "buyer", "--tenant", "acme", "--user", user]);
    let (ann, ben) = (buyer("ann"), buyer("ben"));
    let quoted = ann.json(&["quote", "--gpus", "8", "--for", "1h", "--start", "+1h"]);
    ann.json(&["lease", "buy", quoted["quote"]["body"]["quote"].as_str().unwrap()]);
    let add = ["lease", "keys", "1", "--add", &format!("{key}.pub")];
    assert_eq!(ben.asks(&add).0, ben.asks(&["token", "list"]).0);
    ann.json(&add);
}

#[test]
fn a_queue_has_limits_for_each_user() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    group.ok(&["queue", "set", "default", "--max-priority", "100", "--user-limit", "4"]);
    let ann = Asker::new(&group, "a1", &["--role", "submitter", "--user", "ann"]);
    let job = ["submit", "--parsable", "-g", "4"];
    let urgent = [&job[..], &["--priority", "101", "--", "true"]].concat();
    let (code, said) = ann.asks(&urgent);
    assert!(code != 0 && said.contains("maximum of 100 for queue default"), "{said}");
    group.ok(&urgent);

    let long = [&job[..], &["--", "sleep", "600"]].concat();
    let ids = [0, 1].map(|_| ann.asks(&long).1.lines().next().unwrap().trim().to_owned());
    group.wait_state(&ids[0], "running");
    group.wait_state(&ids[1], "queued");
    let why = group.json(&["job", "why", &ids[1]])["why"].clone();
    assert_eq!(why["code"], "over_user_limit", "{why}");
    assert_eq!((&why["queue"], &why["limit_gpus"]), (&"default".into(), &4.into()));
}

#[test]
fn a_task_asks_in_the_name_of_its_jobs_user() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let ann = Asker::new(&group, "a1", &["--role", "submitter", "--user", "ann"]);
    let ben = Asker::new(&group, "b1", &["--role", "submitter", "--user", "ben"]);
    let bens = ben.submits("bens");
    let script = format!(
        "{ROWEN} whoami; {ROWEN} submit --parsable --name next -- sleep 600; \
         {ROWEN} job cancel {bens} || echo not his; {ROWEN} node list || echo no more than that"
    );
    let (code, said) = ann.asks(&["submit", "--follow", "--", "sh", "-c", &script]);
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("user: ann") && said.contains("not his"), "{said}");
    assert!(said.contains("no more than that"), "{said}");
    let next = group.json(&["job", "show", "next"]);
    assert_eq!(next["person"], "ann", "{next}");
}

#[test]
fn a_name_does_not_make_a_token_a_user() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    let submitter =
        |name, more: &[&str]| Asker::new(&group, name, &[&["--role", "submitter"], more].concat());
    let ann = submitter("a1", &["--user", "ann"]);
    let ann_of_lab = submitter("a2", &["--user", "ann", "--tenant", "lab"]);
    let askers = [&ann, &ann_of_lab, &submitter("ann", &[]), &submitter("ann-20270131", &[])];
    for (at, asker) in askers.iter().enumerate() {
        asker.submits(&format!("job{at}"));
    }
    let jobs = group.json(&["job", "list"]);
    let id = |at: usize| {
        let mut jobs = jobs["jobs"].as_array().unwrap().iter();
        jobs.find(|job| job["spec"]["name"] == format!("job{at}")).unwrap()["id"].to_string()
    };
    for (at, asker) in askers.iter().enumerate() {
        for job in 0..askers.len() {
            // A tenant has its own job numbers.
            let job_id = if at == 1 { format!("job{job}") } else { id(job) };
            let (_, shown) = asker.asks(&["job", "show", &job_id, "-o", "json"]);
            assert_eq!(shown.contains("canary"), at == job, "caller {at}: {shown}");
        }
    }
}

#[test]
fn another_tenant_is_only_an_accounting_label() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    group.ok(&["queue", "set", "default"]);
    group.ok(&["queue", "set", "acme", "--tenant", "acme"]);
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    let acme = Asker::new(&group, "buyer", &["--role", "buyer", "--tenant", "acme"]);
    let ann = Asker::new(&group, "a1", &["--role", "submitter", "--user", "ann"]);
    let lab = Asker::new(&group, "ci", &["--role", "submitter", "--tenant", "lab"]);
    let labeled = |asker: &Asker<'_>, verb: &str, more: &[&str]| {
        asker.asks(&[&[verb, "--set", "tenant=acme", "-g", "1"], more].concat())
    };
    let denied = acme.asks(&["token", "list"]).0;
    for asker in [&ann, &lab] {
        for (verb, queue) in [("submit", "acme"), ("submit", "@leased"), ("plan", "acme")] {
            let (code, said) = labeled(asker, verb, &["--queue", queue, "--", "true"]);
            assert_eq!(code, denied, "{verb} {queue}: {said}");
        }
    }

    for (asker, name, tenant) in [(&ann, "anns", "acme"), (&lab, "labs", "lab")] {
        let script = "echo $SLURM_JOB_ACCOUNT/$ROWEN_TENANT; sleep 1";
        let args = ["--name", name, "--follow", "--", "sh", "-c", script];
        let (code, said) = labeled(asker, "submit", &args);
        assert!(code == 0 && said.contains(&format!("acme/{tenant}")), "{said}");
        let job = asker.json(&["job", "show", name]);
        assert_eq!((&job["account"], &job["spec"]["tenant"]), (&"acme".into(), &tenant.into()));
    }
    let usage = group.json(&["status"])["usage"].clone();
    let tenants: Vec<_> = usage.as_array().unwrap().iter().map(|row| &row["tenant"]).collect();
    assert_eq!(tenants, ["acme", "lab"], "{usage}");

    assert_eq!(labeled(&ann, "submit", &["--name", "held", "--hold", "--", "true"]).0, 0);
    assert_ne!(ann.asks(&["job", "set", "held", "--queue", "acme"]).0, 0);
    assert_eq!(ann.json(&["job", "show", "held"])["spec"]["queue"], "default");
    assert_eq!(acme.json(&["job", "list", "--all"])["jobs"], Value::Array(Vec::new()));
    let listed = group.json(&["job", "list", "--all", "--tenant", "acme"]);
    assert_eq!(listed["jobs"].as_array().unwrap().len(), 3, "{listed}");

    // An operator can submit for a tenant, but that does not open the tenant's queue to a token without a tenant.
    let program = Asker::new(&group, "cron", &["--role", "submitter"]);
    let id = group.submit(&["--set", "tenant=acme", "--hold", "--", "true"]);
    let to_acme = ["job", "set", &id, "--queue", "acme"];
    assert_eq!(program.asks(&to_acme).0, denied);
    group.ok(&to_acme);
}

/// Opens the link that `rowen console` prints for a certificate, and returns a client with the browser's token.
fn browser<'g>(group: &'g Group, tls: &str) -> Asker<'g> {
    let link = text(&group.with(tls, &["console"]).stdout);
    let link = link.split_whitespace().find(|word| word.contains("code=")).unwrap();
    let (url, code) = link.split_once('?').unwrap();
    let mut curl = Command::new("curl");
    curl.args(["-ski", "--noproxy", "*", "-H", "Sec-Fetch-Site: same-origin"]);
    let reply = text(&curl.args(["-d", "with=link", "-d", code, url]).output().unwrap().stdout);
    let token = reply.split_once("rowen_console=").expect(&reply).1.split(';').next().unwrap();
    Asker { group, trust: group.folder.join("trust"), token: token.to_owned() }
}

#[test]
fn a_browser_acts_as_the_certificate_that_created_its_link() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(1);
    fs::create_dir(group.folder.join("trust")).unwrap();
    fs::copy(group.folder.join("tls-1/ca.crt"), group.folder.join("trust/ca.crt")).unwrap();
    group.submit(&["--name", "strangers", "--hold", "--", "true"]);
    for (role, name) in [("operator", "Ann.Lee"), ("tenant", "lab")] {
        let tls = group.issue(role, name, role);
        let browsers: Vec<_> = (0..8).map(|_| browser(&group, &tls)).collect();
        group.with(&tls, &["submit", "--name", "typed", "--hold", "--", "true"]);
        browsers[0].submits("clicked");
        let mine = ["queue", "--me"];
        for list in [browsers[7].asks(&mine).1, text(&group.with(&tls, &mine).stdout)] {
            let listed = ["typed", "clicked", "strangers"].map(|job| list.contains(job));
            assert_eq!(listed, [true, true, false], "{list}");
        }

        let ninth = browser(&group, &tls);
        assert!(browsers[0].asks(&mine).1.contains("the token is unknown"));
        assert_eq!(browsers[1].asks(&mine).0, 0);
        group.ok(&["cert", "revoke", &format!("{role}/{name}")]);
        assert!(ninth.asks(&mine).1.contains("revoked"));
    }

    let session_of_0_4 = "console-9bec0d983f1b";
    group.ok(&["token", "create", session_of_0_4, "--role", "operator"]);
    group.ok(&["cert", "revoke", "operator/olga"]);
    assert!(!group.ok(&["token", "list"]).contains(session_of_0_4));
}
