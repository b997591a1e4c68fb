//! Defines the top-level command line: `rowen NOUN SUBCOMMAND`, plus shortcuts for the most common commands.
//!
//! Each subcommand's arguments are defined in `verbs`, next to its implementation.

pub(crate) mod everyday;

use clap::{Parser, Subcommand};

use crate::global::GlobalArgs;
use crate::verbs::{
    agent::AgentArgs,
    audit::AuditVerb,
    buyer::BuyerVerb,
    calendar::CalendarArgs,
    cert::CertVerb,
    checks::ChecksVerb,
    choice::JobIdsArgs,
    cluster::ClusterVerb,
    completion::CompletionArgs,
    context::ContextVerb,
    copy::CopyArgs,
    debug::DebugVerb,
    doctor::DoctorArgs,
    exec::{ExecArgs, WorkerArgs},
    fabric::FabricVerb,
    filler::FillerVerb,
    gateway::GatewayArgs,
    import_slurm::ImportVerb,
    inventory::InventoryArgs,
    invoice::{InvoiceArgs, UsageVerb},
    job::{JobIdArgs, JobVerb},
    join_token::JoinTokenVerb,
    key::KeyVerb,
    lease::LeaseVerb,
    logs::LogsArgs,
    market::MarketArgs,
    member::MemberArgs,
    model::ModelVerb,
    node::NodeVerb,
    port_forward::PortForwardArgs,
    power::PowerArgs,
    price::PriceVerb,
    queue::QueueArgs,
    replay::ReplayArgs,
    run::RunJobArgs,
    schema::SchemaArgs,
    secret::SecretVerb,
    serve::RunArgs,
    session::WatchArgs,
    step::StepArgs,
    submit::{PlanArgs, SubmitArgs},
    tenant::TenantVerb,
    token::TokenVerb,
    usage_report::ReportArgs,
    user::UserVerb,
    whatif::WhatIfArgs,
};
use crate::{demo, dev};

/// Rowen gang-schedules training jobs on GPU clusters and runs inference on the idle GPUs.
#[derive(Debug, Parser)]
#[command(
    name = "rowen",
    version,
    propagate_version = false,
    arg_required_else_help = true,
    disable_help_subcommand = true,
    mut_subcommands = crate::guard::flags::add,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 accepted but cannot be placed now,\n\
                  4 permission denied, 5 conflict, 6 replica from before a restore, 124 wait timed out,\n\
                  125 Rowen itself failed during --wait."
)]
pub(crate) struct RowenArgs {
    /// Options accepted by every subcommand.
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    /// The subcommand to run.
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The top-level subcommands: command groups, standalone commands, and shortcuts.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Submit a job (shortcut for `job submit`).
    #[command(
        after_help = "Example:\n  rowen submit --workers 2 --gpus 8 --time-limit 2h -- python train.py"
    )]
    Submit(SubmitArgs),
    /// Preview a job's placement and preemptions (shortcut for `job plan`).
    #[command(after_help = "Example:\n  rowen plan train.yaml --workers 16")]
    Plan(PlanArgs),
    /// List jobs (shortcut for `job list`), or manage queues.
    #[command(visible_alias = "jobs", after_help = "Example:\n  rowen queue --me")]
    Queue(QueueArgs),
    /// List teams, which jobs are charged to, or manage them.
    #[command(subcommand, arg_required_else_help = true)]
    Team(crate::verbs::team::TeamVerb),
    /// Explain why a job is waiting (shortcut for `job why`).
    #[command(after_help = "Example:\n  rowen why 42")]
    Why(JobIdArgs),
    /// Preview the effect of draining nodes, canceling jobs or submitting jobs.
    ///
    /// The cluster is not changed. Drains are applied first, then undrains, cancellations and submissions.
    #[command(
        name = "whatif",
        after_help = "Example:\n  rowen whatif --drain node7 --submit train.yaml"
    )]
    WhatIf(WhatIfArgs),
    /// Print a job's logs (shortcut for `job logs`).
    #[command(after_help = "Example:\n  rowen logs 42 --follow")]
    Logs(LogsArgs),
    /// Cancel jobs (shortcut for `job cancel`).
    #[command(after_help = "Example:\n  rowen cancel 42 43")]
    Cancel(JobIdsArgs),
    /// Allocate GPUs and run a command on them interactively.
    ///
    /// The command runs once, on the first worker, with your standard input and output. The job ends when the command
    /// exits or you leave. In a terminal, type `~.` at the start of a line to leave.
    #[command(after_help = "Example:\n  rowen run --gpus 1 --pty -- bash")]
    Run(RunJobArgs),
    /// Run a command inside a running job.
    ///
    /// The command has the job's user, GPUs, limits, environment and container image. Its exit code becomes the exit
    /// code of `rowen exec`.
    #[command(after_help = "Example:\n  rowen exec 42 --all -- nvidia-smi")]
    Exec(ExecArgs),
    /// Start processes on some or all nodes of a running job, as srun does.
    ///
    /// The step waits until other steps have released the resources that it needs. Inside the job, the step inherits
    /// your environment and current directory. The exit code is the highest of the step's tasks, except those that
    /// were terminated because another task failed.
    #[command(
        after_help = "Example:\n  rowen step --job 42 --tasks 8 --gpus-per-task 1 -- python evaluate.py"
    )]
    Step(StepArgs),
    /// Install Slurm's commands, so that existing scripts and tools run unchanged.
    #[command(subcommand)]
    Slurm(crate::verbs::slurm::SlurmVerb),
    /// Forward local ports to a running job, for example to reach a notebook.
    #[command(after_help = "Example:\n  rowen port-forward 42 8888")]
    PortForward(PortForwardArgs),
    /// Copy a file or directory into or out of a running job.
    ///
    /// A relative path in the job starts at the job's working directory.
    #[command(name = "cp", after_help = "Example:\n  rowen cp 42:checkpoints/last.pt .")]
    Copy(CopyArgs),
    /// Connect ssh to a running job, as an OpenSSH ProxyCommand.
    ///
    /// The suffix `.rowen` is removed from JOB, so that you can pass a host name such as `42.rowen`.
    #[command(
        after_help = "Example:\n  rowen ssh-proxy 42\n\nTo use it:\n  ssh -o ProxyCommand='rowen ssh-proxy %n' 42.rowen"
    )]
    SshProxy(WorkerArgs),
    /// Manage training jobs, whose workers start together or not at all.
    #[command(subcommand, arg_required_else_help = true)]
    Job(JobVerb),
    /// Manage nodes.
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeVerb),
    /// Manage the health checks of nodes.
    #[command(subcommand)]
    Health(ChecksVerb),
    /// Check this machine before it joins, or run an acceptance test on the cluster.
    ///
    /// Each warning and failure comes with its fix. With --cluster, ordinary jobs test the isolation between jobs and
    /// run all-reduces to find slow nodes and links. The exit code is 1 if a check fails.
    #[command(after_help = "Example:\n  rowen doctor --cluster --nodes 'node[1-16]'")]
    Doctor(DoctorArgs),
    /// Manage the fabric: the topology of GPUs, nodes, racks and switches.
    #[command(subcommand, arg_required_else_help = true)]
    Fabric(FabricVerb),
    /// Import the configuration of another scheduler.
    #[command(subcommand, arg_required_else_help = true)]
    Import(ImportVerb),
    /// Manage fillers: preemptible inference deployments that run on idle GPUs.
    ///
    /// A filler's instances are preempted when a job needs their GPUs.
    #[command(subcommand, arg_required_else_help = true)]
    Filler(FillerVerb),
    /// Show, create or cancel node reservations.
    #[command(after_help = "Example:\n  rowen calendar --watch")]
    Calendar(CalendarArgs),
    /// Show or set the power limits of sites and power domains.
    #[command(after_help = "Example:\n  rowen power --watch")]
    Power(PowerArgs),
    /// Show how many GPUs can be sold, and for how long.
    ///
    /// A GPU can be sold if no training job uses or reserves it.
    #[command(after_help = "Example:\n  rowen inventory --for 6h,1d")]
    Inventory(InventoryArgs),
    /// Report where the GPU time went, or the waiting time and goodput of jobs.
    ///
    /// With --since, it shows all GPU time by day: jobs, fillers, sales, idle and down. It also shows the tokens served,
    /// and the GPUs that jobs held without using them.
    ///
    /// Otherwise, it shows jobs by month. Goodput is the productive share of a job's GPU time. The rest is spent starting, lost since the last checkpoint,
    /// or spent waiting to restart. Use -o wide to see the causes. Tenants see only their own jobs.
    #[command(
        after_help = "Example:\n  rowen report --since 7d\n  rowen report --since 30d --by team\n  rowen report --by queue --month 2026-12"
    )]
    Report(ReportArgs),
    /// Show the nodes that can be leased, now and later.
    #[command(after_help = "Example:\n  rowen offers")]
    Offers(WatchArgs),
    /// Get the price and start time of a lease of whole nodes.
    #[command(after_help = "Example:\n  rowen quote --shape 4xnode --for 8h")]
    Quote(rowen_spec::requests::QuoteRequest),
    /// Manage leases: whole nodes that a buyer rents for a period.
    #[command(subcommand, arg_required_else_help = true)]
    Lease(LeaseVerb),
    /// List hosted models, or set their prices and rations.
    #[command(subcommand, arg_required_else_help = true)]
    Model(ModelVerb),
    /// Manage API keys, which clients use to call hosted models.
    #[command(subcommand, arg_required_else_help = true)]
    Key(KeyVerb),
    /// Export a tenant's data.
    #[command(subcommand, arg_required_else_help = true)]
    Tenant(TenantVerb),
    /// Show a buyer's invoice for a month.
    #[command(after_help = "Example:\n  rowen invoice --tenant acme --month 2026-12")]
    Invoice(InvoiceArgs),
    /// Export billing records for a billing system.
    #[command(subcommand, arg_required_else_help = true)]
    Usage(UsageVerb),
    /// Set lease prices, or list all prices.
    #[command(subcommand, arg_required_else_help = true)]
    Price(PriceVerb),
    /// Manage buyers: tenants that are allowed to lease nodes and call hosted models.
    #[command(subcommand, arg_required_else_help = true)]
    Buyer(BuyerVerb),
    /// Manage the members of a buyer: the people and services that share its credit and limits.
    #[command(arg_required_else_help = true)]
    Member(MemberArgs),
    /// Show or change the market rules, which apply to all sales.
    #[command(after_help = "Example:\n  rowen market")]
    Market(MarketArgs),
    /// Show the status of the control plane and a summary of GPU usage.
    #[command(after_help = "Example:\n  rowen status --watch")]
    Status(WatchArgs),
    /// Set up, maintain and back up the control plane.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterVerb),
    /// Manage the TLS certificates that identify replicas, agents, gateways and users.
    #[command(subcommand, arg_required_else_help = true)]
    Cert(CertVerb),
    /// Manage access tokens, which scripts use instead of certificates.
    #[command(subcommand, arg_required_else_help = true)]
    Token(TokenVerb),
    /// Manage join tokens, with which nodes and replicas join the cluster.
    #[command(subcommand, arg_required_else_help = true)]
    JoinToken(JoinTokenVerb),
    /// Manage the user names that are bound to identities at the login provider.
    #[command(subcommand)]
    User(UserVerb),
    /// Manage secrets: environment variable values that only tasks can read.
    #[command(subcommand, arg_required_else_help = true)]
    Secret(SecretVerb),
    /// Manage contexts: named clusters that you can switch between.
    #[command(subcommand, arg_required_else_help = true)]
    Context(ContextVerb),
    /// Sign in with your browser, if the cluster has a login provider.
    #[command(after_help = "Example:\n  rowen login")]
    Login,
    /// Sign out.
    #[command(after_help = "Example:\n  rowen logout")]
    Logout,
    /// Print a link that opens the web console with your permissions.
    #[command(after_help = "Example:\n  rowen console")]
    Console,
    /// Show your identity and permissions in the cluster.
    #[command(name = "whoami", after_help = "Example:\n  rowen whoami")]
    WhoAmI,
    /// Export and verify the audit log of changes and denied requests.
    #[command(subcommand, arg_required_else_help = true)]
    Audit(AuditVerb),
    /// Collect diagnostic information for troubleshooting.
    #[command(subcommand, arg_required_else_help = true)]
    Debug(DebugVerb),
    /// Run a complete cluster on this machine, with simulated GPUs.
    #[command(after_help = "Example:\n  rowen dev --nodes 4")]
    Dev(Box<dev::Args>),
    /// Run a half-minute demo in which a training job preempts fillers.
    ///
    /// The demo runs real processes on simulated GPUs.
    #[command(after_help = "Example:\n  rowen demo --crash")]
    Demo(Box<demo::Args>),
    /// Run benchmarks.
    ///
    /// Build with `cargo build --release` first.
    Bench(Box<rowen_lab::bench::Args>),
    /// Simulate job traces in virtual time, using the production scheduler.
    #[command(subcommand, arg_required_else_help = true)]
    Sim(rowen_lab::sim::Verb),
    /// Rebuild and verify an earlier cluster state from a replica's data directory.
    #[command(after_help = "Example:\n  rowen replay --data /var/lib/rowen --job 42")]
    Replay(ReplayArgs),
    /// Report that the current job has just written a checkpoint (run inside a task).
    #[command(after_help = "Example:\n  rowen checkpoint")]
    Checkpoint,
    /// Report that the current job is making progress (run inside a task).
    ///
    /// This resets the job's progress deadline. If the node's agent is unavailable, the command prints a warning and
    /// succeeds.
    #[command(after_help = "Example:\n  rowen heartbeat")]
    Heartbeat,
    /// Run a control plane replica.
    #[command(after_help = "Example:\n  rowen serve --config serve.toml")]
    Serve(RunArgs),
    /// Run a node's agent.
    #[command(
        after_help = "Example:\n  rowen agent --server head1:7077 --node node7 --dir /var/lib/rowen-agent --tls /etc/rowen/tls"
    )]
    Agent(AgentArgs),
    /// Run the service of a login node, whose Unix users then need no token.
    ///
    /// Run it as root. At its first start, it needs a token from `rowen join-token create --role login`.
    #[command(after_help = "Example:\n  rowen login-node --join-token-file /etc/rowen/login.token")]
    LoginNode(crate::verbs::login_node::LoginNodeArgs),
    /// Run a gateway, which serves hosted models through the OpenAI and Anthropic APIs.
    #[command(
        after_help = "Example:\n  rowen gateway --listen 127.0.0.1:8080 --data-dir /var/lib/rowen-gateway"
    )]
    Gateway(GatewayArgs),
    /// Serve models on the idle nodes of a Slurm cluster, in preemptible Slurm jobs.
    ///
    /// Run this command on a login node. It starts a replica and a gateway, and submits guest jobs while fillers lack
    /// instances. It withdraws guests that are in the way of other jobs. SIGTERM or Ctrl-C cancels all guests.
    #[command(after_help = "Example:\n  rowen guest --partition guest -- --account=lab")]
    Guest(Box<crate::verbs::guest::GuestArgs>),
    /// Print the JSON Schema of job, filler or fabric files.
    #[command(after_help = "Example:\n  rowen schema job")]
    Schema(SchemaArgs),
    /// Print a shell completion script.
    #[command(after_help = "Example:\n  rowen completion bash")]
    Completion(CompletionArgs),
    /// Print Rowen's version.
    #[command(after_help = "Example:\n  rowen version")]
    Version,
    /// Supervise one task independently of the agent (internal; dispatched before this parser).
    #[command(hide = true)]
    Shim,
    /// Query the GPU libraries in a separate process (internal; dispatched before this parser).
    #[command(hide = true)]
    ProbeGpus,
    /// Run one rank of the demo's gang (internal).
    #[command(hide = true)]
    DemoWorker,
    /// Run one instance of the demo's filler (internal).
    #[command(hide = true)]
    DemoFiller,
    /// Stop the processes that a killed `dev` or `demo` left behind (internal).
    #[command(hide = true)]
    ClusterGuard,
}

#[cfg(test)]
mod typed_values;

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
            ("rowen queue -u ann", "rowen job list --user ann"),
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
            "rowen model price m --input 0.10 --output $0.40 --cached 0.01 --flex-discount 50 -o json",
            "rowen model price m --withdraw --from +7d",
            "rowen model ration m --off",
            "rowen key confirm app 7 --tenant acme",
            "rowen tenant export --to dir",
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
        let page = include_str!("../../../docs/guides/slurm.md");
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
            "rowen model price m --input 0.10",
            "rowen model price m --withdraw --input 1",
            "rowen model ration m --off --rpm 1",
            "rowen key confirm",
            "rowen key confirm --all --tenant acme",
            "rowen logs 7 --stdout --stderr",
            "rowen status -o xml",
            "rowen agent --server a:1 --node n1 --dir /d --simulate-gpus 65",
            "rowen serve --dir c1",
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
