//! Implements the subcommands, with one file per resource. Each file defines the arguments, makes the RPCs, and selects
//! the `output` view for the response.
//!
//! Client subcommands use a single-threaded runtime (`session`), which starts in microseconds. Server subcommands use
//! all cores (`runtime`).

mod action;
pub(crate) mod agent;
pub(crate) mod audit;
mod backup;
mod batch;
mod bulk;
pub(crate) mod buyer;
pub(crate) mod calendar;
pub(crate) mod cert;
mod change;
mod checkpoint;
pub(crate) mod checks;
pub(crate) mod choice;
pub(crate) mod cluster;
mod cluster_wait;
pub(crate) mod completion;
mod console;
pub(crate) mod context;
pub(crate) mod copy;
pub(crate) mod debug;
pub(crate) mod doctor;
mod endpoints;
pub(crate) mod exec;
pub(crate) mod fabric;
mod file;
pub(crate) mod filler;
mod filters;
mod follow;
pub(crate) mod gateway;
pub(crate) mod guest;
mod health;
mod idle;
mod import;
pub(crate) mod import_slurm;
pub(crate) mod inventory;
pub(crate) mod invoice;
pub(crate) mod job;
mod join;
pub(crate) mod join_token;
pub(crate) mod key;
pub(crate) mod lease;
mod log_sink;
mod login;
pub(crate) mod login_node;
pub(crate) mod logs;
pub(crate) mod market;
pub(crate) mod member;
pub(crate) mod model;
pub(crate) mod node;
mod one_by_one;
pub(crate) mod port_forward;
pub(crate) mod power;
pub(crate) mod price;
pub(crate) mod queue;
pub(crate) mod quote;
mod renew;
mod replace_ca;
pub(crate) mod replay;
pub(crate) mod report;
pub(crate) mod run;
mod runtime;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod serve;
pub(crate) mod session;
mod settings;
mod share_logs;
mod sim;
pub(crate) mod slurm;
mod source;
mod start;
mod status;
pub(crate) mod step;
pub(crate) mod submit;
pub(crate) mod team;
pub(crate) mod tenant;
pub(crate) mod token;
pub(crate) mod usage_report;
pub(crate) mod user;
mod version;
pub(crate) mod whatif;

use clap::CommandFactory as _;

use crate::args::{RowenArgs, Verb};
use crate::exit::Outcome;
use crate::output::Output;
use crate::{demo, dev};

use self::debug::DebugVerb;
use self::queue::QueueArgs;
use self::runtime::on_all_cores;
use self::session::client;

/// Does what was typed.
pub(crate) fn run(args: RowenArgs) -> Outcome {
    let global = &args.global;
    if let Verb::Serve(_)
    | Verb::Agent(_)
    | Verb::Gateway(_)
    | Verb::LoginNode(_)
    | Verb::Dev(_)
    | Verb::Demo(_)
    | Verb::Bench(_) = args.verb
    {
        session::reject_context(global)?;
    }
    match args.verb {
        Verb::Submit(args) => client(global, async |s| submit::submit(s, args).await),
        Verb::Plan(args) => client(global, async |s| submit::plan(s, args).await),
        Verb::Queue(QueueArgs { verb: Some(verb), .. }) => {
            client(global, async |s| queue::run(s, verb).await)
        }
        Verb::Queue(args) => client(global, async |s| job::list(s, args.jobs).await),
        Verb::Why(args) => client(global, async |s| job::why(s, args).await),
        Verb::WhatIf(args) => whatif::run(global, args),
        Verb::Logs(args) => client(global, async |s| logs::logs(s, args).await),
        Verb::Cancel(args) => client(global, async |s| job::cancel(s, args).await),
        Verb::Run(args) => client(global, async |s| run::run(s, args).await),
        Verb::Exec(args) => client(global, async |s| exec::exec(s, args).await),
        Verb::Step(args) => client(global, async |s| step::step(s, args).await),
        Verb::PortForward(args) => client(global, async |s| port_forward::run(s, args).await),
        Verb::Copy(args) => client(global, async |s| copy::run(s, args).await),
        Verb::SshProxy(args) => client(global, async |s| exec::ssh_proxy(s, args).await),
        Verb::Job(verb) => job::run(global, verb),
        Verb::Health(verb) => client(global, async |s| checks::run(s, verb).await),
        Verb::Node(verb) => client(global, async |s| node::run(s, verb).await),
        Verb::Doctor(args) => client(global, async |s| doctor::run(s, args).await),
        Verb::Fabric(verb) => fabric::run(global, verb),
        Verb::Import(verb) => import_slurm::run(global, verb),
        Verb::Filler(verb) => filler::run(global, verb),
        Verb::Calendar(args) => client(global, async |s| calendar::run(s, args).await),
        Verb::Power(args) => client(global, async |s| power::run(s, args).await),
        Verb::Inventory(args) => client(global, async |s| inventory::run(s, args).await),
        Verb::Report(args) => client(global, async |s| usage_report::run(s, args).await),
        Verb::Offers(args) => client(global, async |s| quote::offers(s, args).await),
        Verb::Quote(args) => client(global, async |s| quote::quote(s, args).await),
        Verb::Lease(verb) => client(global, async |s| lease::run(s, verb).await),
        Verb::Key(verb) => client(global, async |s| key::run(s, verb).await),
        Verb::Model(verb) => client(global, async |s| model::run(s, verb).await),
        Verb::Team(verb) => client(global, async |s| team::run(s, verb).await),
        Verb::Tenant(verb) => client(global, async |s| tenant::run(s, verb).await),
        Verb::Invoice(args) => client(global, async |s| invoice::invoice(s, args).await),
        Verb::Usage(verb) => client(global, async |s| invoice::usage(s, verb).await),
        Verb::Price(verb) => client(global, async |s| price::run(s, verb).await),
        Verb::Buyer(verb) => client(global, async |s| buyer::run(s, verb).await),
        Verb::Member(args) => client(global, async |s| member::run(s, args).await),
        Verb::Market(args) => client(global, async |s| market::run(s, args).await),
        Verb::Status(args) => client(global, async |s| status::run(s, args).await),
        Verb::Cluster(verb) => cluster::run(global, verb),
        Verb::Cert(verb) => cert::run(global, verb),
        Verb::Token(verb) => client(global, async |s| token::run(s, verb).await),
        Verb::JoinToken(verb) => client(global, async |s| join_token::run(s, verb).await),
        Verb::User(verb) => client(global, async |s| user::run(s, verb).await),
        Verb::Secret(verb) => client(global, async |s| secret::run(s, verb).await),
        Verb::Context(verb) => context::run(global, verb),
        Verb::Login => client(global, async |s| login::login(s).await),
        Verb::Logout => client(global, async |s| login::logout(s).await),
        Verb::Console => client(global, async |s| console::link(s).await),
        Verb::WhoAmI => client(global, async |s| token::whoami(s).await),
        Verb::Audit(verb) => audit::run(global, verb),
        Verb::Debug(DebugVerb::Bundle { file }) => {
            client(global, async |s| debug::bundle(s, &file).await)
        }
        Verb::Dev(args) => on_all_cores(dev::run(*args)),
        Verb::Demo(args) => on_all_cores(demo::run(*args)),
        Verb::Bench(args) => on_all_cores(rowen_lab::bench::run(*args)),
        Verb::Checkpoint => checkpoint::run(),
        Verb::Heartbeat => checkpoint::heartbeat(),
        Verb::Replay(args) => replay::run(Output::new(global.output), &args),
        Verb::Sim(verb) => on_all_cores(rowen_lab::sim::run(verb, sim::READERS)),
        Verb::Serve(args) => serve::run(&args),
        Verb::Agent(args) => agent::run(args, global.cluster.tls.as_deref()),
        Verb::LoginNode(args) => login_node::run(args),
        Verb::Gateway(args) => gateway::run(args, &global.cluster),
        Verb::Guest(args) => guest::run(global, *args),
        Verb::Slurm(verb) => slurm::run(verb),
        Verb::Schema(args) => schema::run(&args),
        Verb::Completion(args) => completion::print(&args, RowenArgs::command()),
        Verb::Version => version::print(Output::new(global.output)),
        Verb::Shim | Verb::ProbeGpus | Verb::DemoWorker | Verb::DemoFiller | Verb::ClusterGuard => {
            anyhow::bail!("this subcommand is internal and cannot be run with these arguments")
        }
    }
}
