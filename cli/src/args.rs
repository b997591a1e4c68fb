//! The command line at its top: a noun and then a verb, with short forms of the daily ones.
//!
//! The arguments of each verb stand in `verbs`, beside what it does.

use clap::{Parser, Subcommand};

use crate::global::GlobalArgs;
use crate::verbs::{
    agent::AgentArgs,
    audit::AuditVerb,
    buyer::BuyerVerb,
    calendar::CalendarArgs,
    cert::CertVerb,
    choice::JobIdsArgs,
    cluster::ClusterVerb,
    completion::CompletionArgs,
    debug::DebugVerb,
    fabric::FabricVerb,
    filler::FillerVerb,
    inventory::InventoryArgs,
    invoice::{InvoiceArgs, UsageVerb},
    job::{JobIdArgs, JobVerb},
    lease::LeaseVerb,
    logs::LogsArgs,
    market::MarketArgs,
    node::NodeVerb,
    price::PriceVerb,
    queue::QueueArgs,
    quote::QuoteArgs,
    replay::ReplayArgs,
    schema::SchemaArgs,
    secret::SecretVerb,
    serve::RunArgs,
    session::WatchArgs,
    submit::{PlanArgs, SubmitArgs},
    token::TokenVerb,
    user::UserVerb,
    whatif::WhatIfArgs,
};
use crate::{demo, dev};

/// Rowen gang-schedules training jobs on GPU clusters and fills what they leave idle.
#[derive(Debug, Parser)]
#[command(
    name = "rowen",
    version,
    propagate_version = false,
    arg_required_else_help = true,
    disable_help_subcommand = true,
    after_help = "Exit codes: 0 done, 1 failed, 2 usage, 3 accepted but cannot be placed now,\n\
                  4 denied, 5 conflict, 124 wait expired, 125 Rowen itself failed under --wait."
)]
pub(crate) struct RowenArgs {
    /// Where and how, for every verb.
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The nouns, the verbs without a noun, and the short forms.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Submit a job (= job submit).
    Submit(SubmitArgs),
    /// Say where a job would go and whom it would evict (= job plan).
    Plan(PlanArgs),
    /// List jobs (= job list), or list and change queues.
    #[command(visible_alias = "jobs")]
    Queue(QueueArgs),
    /// Say why a job waits (= job why).
    Why(JobIdArgs),
    /// Say what draining nodes, or cancelling or submitting jobs, would do. Nothing is changed.
    #[command(name = "whatif", alias = "what-if")]
    WhatIf(WhatIfArgs),
    /// Print what a job's tasks wrote (= job logs).
    Logs(LogsArgs),
    /// End jobs (= job cancel).
    Cancel(JobIdsArgs),
    /// Training jobs, whose workers start together or not at all.
    #[command(subcommand, arg_required_else_help = true)]
    Job(JobVerb),
    /// Machines with GPUs.
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeVerb),
    /// How GPUs, nodes, racks and switches are connected.
    #[command(subcommand, arg_required_else_help = true)]
    Fabric(FabricVerb),
    /// Fillers: inference deployments on GPUs that no job uses. They leave when a job needs the GPUs.
    #[command(subcommand, arg_required_else_help = true)]
    Filler(FillerVerb),
    /// Show who has reserved which nodes and when, reserve some, or cancel that.
    Calendar(CalendarArgs),
    /// Show GPUs that can be sold, because no training job uses or reserves them, and for how long.
    Inventory(InventoryArgs),
    /// Show which nodes can be leased, now and later.
    Offers(WatchArgs),
    /// Say what a lease of whole nodes would cost, and when it could begin.
    Quote(QuoteArgs),
    /// Leases: whole nodes that a buyer has for a time.
    #[command(subcommand, arg_required_else_help = true)]
    Lease(LeaseVerb),
    /// Show what a buyer is billed for a month.
    Invoice(InvoiceArgs),
    /// Billing records, for a billing system.
    #[command(subcommand, arg_required_else_help = true)]
    Usage(UsageVerb),
    /// The price book for leases.
    #[command(subcommand, arg_required_else_help = true)]
    Price(PriceVerb),
    /// Buyers: tenants that may lease nodes.
    #[command(subcommand, arg_required_else_help = true)]
    Buyer(BuyerVerb),
    /// Show or set the rules of all sales.
    Market(MarketArgs),
    /// Show the control plane, and what the GPUs were used for.
    Status(WatchArgs),
    /// The replicas of the control plane: set up, look after, back up.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterVerb),
    /// Certificates: who may connect, and as what.
    #[command(subcommand, arg_required_else_help = true)]
    Cert(CertVerb),
    /// Tokens, which scripts use instead of certificates.
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenVerb),
    /// Manage the user names that are bound to identities at the login provider.
    #[command(subcommand)]
    User(UserVerb),
    /// Secrets: values of variables that only tasks can read.
    #[command(subcommand, arg_required_else_help = true)]
    Secret(SecretVerb),
    /// Sign in with your browser, if the cluster has a login provider.
    Login,
    /// Sign out.
    Logout,
    /// Say who you are to the cluster, and what you may do.
    #[command(name = "whoami")]
    WhoAmI,
    /// The audit: who changed what, and whose requests were denied.
    #[command(subcommand, arg_required_else_help = true)]
    Audit(AuditVerb),
    /// Collect what others need to help you with a problem.
    #[command(subcommand, arg_required_else_help = true)]
    Debug(DebugVerb),
    /// Run a whole cluster on this machine, with simulated GPUs.
    Dev(Box<dev::Args>),
    /// Show a real gang over fillers, end to end, in half a minute.
    Demo(Box<demo::Args>),
    /// Run benchmarks. Build with `cargo build --profile dist` first, which optimises more than the release profile.
    Bench(Box<rowen_lab::bench::Args>),
    /// Simulate the jobs of a trace in virtual time, with the same scheduler.
    #[command(subcommand, arg_required_else_help = true)]
    Sim(rowen_lab::sim::Verb),
    /// Rebuild the state of an earlier moment from a replica's data folder, and check it.
    Replay(ReplayArgs),
    /// From inside a task: report that its job has just written a checkpoint.
    Checkpoint,
    /// Run a replica of the control plane.
    Serve(RunArgs),
    /// Run the agent of a node.
    Agent(AgentArgs),
    /// Print the JSON Schema of a kind of file.
    Schema(SchemaArgs),
    /// Print a shell's completion script.
    Completion(CompletionArgs),
    /// Print the version.
    Version,
    /// One task, beside the agent (internal; dispatched before this parser).
    #[command(hide = true)]
    Shim,
    /// Ask the GPU libraries in a process of its own (internal; dispatched before this parser).
    #[command(hide = true)]
    ProbeGpus,
    /// A rank of the demo's gang (internal).
    #[command(hide = true)]
    DemoWorker,
    /// An instance of the demo's filler (internal).
    #[command(hide = true)]
    DemoFiller,
    /// Ends what a killed `dev` or `demo` left behind (internal).
    #[command(hide = true)]
    ClusterGuard,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    fn parse(line: &str) -> Result<RowenArgs, clap::Error> {
        RowenArgs::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn the_parser_is_sound() {
        RowenArgs::command().debug_assert();
    }

    /// Each line parses, and its short form parses to the same.
    #[test]
    fn short_forms_mean_the_long_ones() {
        let pairs = [
            ("rowen submit job.toml --wait", "rowen job submit job.toml --wait"),
            ("rowen plan job.toml", "rowen job plan job.toml"),
            ("rowen queue -a", "rowen job list --all"),
            ("rowen jobs", "rowen job ls"),
            ("rowen why 7", "rowen job why 7"),
            ("rowen logs 7 -f -r 2 -n 10", "rowen job logs 7 --follow --rank 2 --tail 10"),
            ("rowen cancel 7 8", "rowen job cancel 7 8"),
        ];
        let inner = |args: RowenArgs| {
            let text = match &args.verb {
                Verb::Queue(QueueArgs { verb: None, jobs }) => format!("{jobs:?}"),
                verb => format!("{verb:?}"),
            };
            let from = text.find("Args").expect("each of these verbs has arguments");
            text[from..].trim_end_matches(')').to_owned()
        };
        for (short, long) in pairs {
            assert_eq!(inner(parse(short).unwrap()), inner(parse(long).unwrap()), "{short}");
        }
    }

    #[test]
    fn accepted() {
        let lines = [
            "rowen submit --name x -n 4 -g 8 -t 2h --required block -- python3 train.py --lr 1",
            "rowen submit - --format yaml --set workers=4 --set env.A=b --parsable",
            "rowen submit job.toml --follow --timeout 90s",
            "rowen submit -n 8 train.sbatch data.txt -- --lr 1",
            "rowen submit --env A --env B=1 --env-all --container i:1 --output a/%j --error b -o json -- x",
            "rowen --addr a:1,b:2 -o json status",
            "rowen status --addr a:1 -o yaml --watch",
            "rowen job validate a.toml b.yaml",
            "rowen node list -w -o wide",
            "rowen node drain node[1-4] node9 -m fans",
            "rowen node uncordon node1",
            "rowen fabric show -w",
            "rowen fabric check fabric.yaml",
            "rowen fabric import --from slurm topology.conf --gpus 8 --to fabric.yaml",
            "rowen fabric import --from ibnetdiscover - --nodes n[1-8] --inside nccl:topo.xml",
            "rowen filler deploy chat.yaml --set instances.max=2",
            "rowen filler rm chat",
            "rowen calendar -w",
            "rowen calendar reserve night --queue lab --shape 2xblock:32 --start 22:00 --for 8h --every 1d",
            "rowen calendar reserve fans --nodes n[1-4] --for 2h",
            "rowen calendar cancel fans",
            "rowen sim harvest --story",
            "rowen serve --config rowen.toml",
            "rowen serve --config rowen.toml --accept-torn-tail",
            "rowen node forget node1 --i-checked",
            "rowen cluster init --config rowen.toml",
            "rowen cluster join --config rowen.toml --peer a:1,b:1",
            "rowen cluster status -o yaml",
            "rowen cluster remove 2",
            "rowen cluster transfer-leader --to 3",
            "rowen cluster backup rowen.backup --force",
            "rowen cluster restore rowen.backup --config rowen.toml",
            "rowen agent --server a:1,b:1 --node n1 --dir /d --addr h --simulate-gpus 8",
            "rowen schema job",
            "rowen completion bash",
            "rowen version",
        ];
        for line in lines {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    /// Each command that the page for users of Slurm names.
    #[test]
    fn the_page_for_users_of_slurm_is_right() {
        let page = include_str!("../../docs/guides/slurm.md");
        let commands = page.split('`').filter(|text| text.starts_with("rowen "));
        let commands: Vec<_> = commands.collect();
        assert!(commands.len() > 15, "{commands:?}");
        for line in commands {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn refused_as_usage() {
        let lines = [
            "rowen submit job.toml --timeout 90",
            "rowen queue --frobnicate",
            "rowen job",
            "rowen node drain",
            "rowen calendar reserve night --shape 2xblock:32",
            "rowen calendar reserve night --shape 2xblock --nodes n1 --for 8h",
            "rowen calendar reserve night --shape 2xblock --for 8h --start soon",
            "rowen sim harvest",
            "rowen sim harvest --story demand.csv",
            "rowen cluster",
            "rowen cluster join --config rowen.toml",
            "rowen fabric import topology.conf",
            "rowen fabric import --from lshw x",
            "rowen cluster remove 0",
            "rowen cluster transfer-leader --to x",
            "rowen cluster restore rowen.backup",
            "rowen job set 7",
            "rowen logs 7 --stdout --stderr",
            "rowen status -o xml",
            "rowen agent --server a:1 --node n1 --dir /d --simulate-gpus 65",
            "rowen agent --node n1 --dir /d",
        ];
        for line in lines {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }

    /// `agent --addr` is where its tasks are reached, and no ROWEN_ADDR gets into it.
    #[test]
    fn the_agent_has_an_address_of_its_own() {
        let args = parse("rowen agent --server s:1 --node n --dir /d --addr host").unwrap();
        let Verb::Agent(agent) = args.verb else { panic!("{:?}", args.verb) };
        assert_eq!(agent.addr, ["host"]);
        let args = parse("rowen agent --server s:1 --node n --dir /d").unwrap();
        let Verb::Agent(agent) = args.verb else { panic!("{:?}", args.verb) };
        assert_eq!(agent.addr, Vec::<String>::new());
    }
}
