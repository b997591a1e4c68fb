//! Tries each argument of each command with the mistakes that people make in a value of its type.
//!
//! The value's name in the help determines its type, so the test fails for a name that [`TYPES`] does not have.

use std::{any::TypeId, time::Duration};

use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory as _};

use super::RowenArgs;

/// How the arguments with some value names must treat their values.
enum Type {
    /// The parser accepts one of the examples, and rejects the mistakes in it and the further mistakes.
    Parsed { examples: &'static str, mistakes: &'static str },
    /// A name, or a text that the cluster or a file's parser validates. Each name must arrive there, or be rejected.
    Name,
    /// A path, an address or free text.
    Free,
}

const COUNT: Type =
    Type::Parsed { examples: "8 1 2 64 1000 10000 100000", mistakes: "+8 1,000 1_000 8G eihgt" };

/// The value names of each type, separated by spaces.
const TYPES: [(&str, Type); 15] = [
    (
        "N N,… N|none GPUS GPUS,… GPUS|all GPUS|none JOBS JOBS|none NODES|none CPUS|none 0-1000|none INDEX LINES \
         MIB MS US PORT TOKENS WORKERS SEEDS SECONDS SECONDS,… LEASE RANK",
        COUNT,
    ),
    (
        "PERCENT PERCENT,… PERCENT|none",
        Type::Parsed { examples: "50 200", mistakes: "+50 1,000 5,5" },
    ),
    ("GB/S NUMBER CODE", Type::Parsed { examples: "8", mistakes: "1,000" }),
    (
        "DOLLARS DOLLARS|none",
        Type::Parsed { examples: "2.50", mistakes: "+2.50 1,000 2,50 1_000 2K" },
    ),
    (
        "DOLLARS/PERIOD|none HOURS[/PERIOD]|none",
        Type::Parsed {
            examples: "50/month",
            mistakes: "+50/month 1,000/month 20.000/month 50/week",
        },
    ),
    (
        "TIME TIME|none TIME,... DURATION DURATION,… DURATION|TIME",
        Type::Parsed {
            examples: "2h 10s 22:00",
            mistakes: "6M 1,000s 1,5h 2huors 2027 2027-13-01",
        },
    ),
    ("SIZE SIZE|none", Type::Parsed { examples: "64GiB", mistakes: "+64GiB 1,000MiB 64GB" }),
    ("WATTS LIMIT", Type::Parsed { examples: "2.4kW", mistakes: "+2kW 1,000W 2.400W 6mW 700" }),
    (
        "USER:LIMIT=VALUE,…",
        Type::Parsed {
            examples: "lab/*:gpus=2",
            mistakes: "ann:gpus=-2 ann:gpus=+2 ann:gpus=1,000 ann:gpsu=2 *:gpus=2 stu*:gpus=2",
        },
    ),
    (
        "MODEL=GPUS MODEL=GPUS:GPUS ROLE=MIN[-MAX]",
        Type::Parsed { examples: "a=4 a=4:8", mistakes: "a=+4 a=-4 a=1,000 a=+4:8 a=4:1,000" },
    ),
    (
        "COUNTxLEVEL[:NODES] COUNTxLEVEL[:NODES]|none",
        Type::Parsed { examples: "2xblock", mistakes: "+2xblock 1,000xnode 2xblock:-1" },
    ),
    (
        "FROM-TO FIRST-LAST TERM=PERCENT",
        Type::Parsed {
            examples: "22-6 30000-31000 30d=10%",
            mistakes: "30,000-31,000 30d=-10% 3m=10%",
        },
    ),
    (
        "fifo|shortest wait|borrow on|off true|false BOOL KIND KIND,... ROLE",
        Type::Parsed { examples: "fifo wait on spot submitter agent", mistakes: "" },
    ),
    (
        "ACCOUNT ACCOUNT,…|all ACCOUNT,…|none ALIAS BATCH COLUMNS CONDITION:JOB DATE DAYS|DATE DOMAIN FILLER FORMAT \
         HOSTS HOW ID IDENTITY INDEXES JOB KEY KEY=VALUE KIND,… KIND=NAME LABEL[=VALUE|…] LEVEL MEMBER MEMBER,…|all \
         MEMBER,…|none MODEL MODEL|none NAME NAME,… NAMES NAME[=SECRET] NODE NODES PART PART,… POLICY,… QUEUE QUOTE \
         RELEASE,… ROUTER SHELL SIGNAL@TIME SITE SITE|none STATE STEP TEAM TENANT TYPE TYPE:JOB UNIT USER USER,…|none \
         VERSION YYYY-MM [TENANT/]NAME",
        Type::Name,
    ),
    (
        "ADDR ARGS COMMAND DEMANDS DIR EXE FILE FOLDER FORMAT:FILE GENERATOR HASH HOST HOST:PORT IMAGE IP IP:PORT \
         LINE LOCATION NAME[=VALUE] NAME|FILE OPTION ORIGIN PATH PODS PORTS PROGRAM REPORT SACCTMGR_DUMP \
         SBATCH_OPTION SCRIPT SLURM_CONF SOURCE TARGET TEXT TRACE TRACES TURNS URL [LOCAL:]PORT",
        Type::Free,
    ),
];

/// The commands whose options are the keys of a job file, and are parsed with that file.
const JOB_COMMANDS: [&str; 5] = ["submit", "plan", "run", "job submit", "job plan"];

/// The valid values that look like mistakes, as the command and the value.
const VALID: [(&str, &str); 2] = [("buyer paid", "-2.50"), ("buyer correct", "-2.50")];

#[test]
fn every_typed_argument_means_what_it_looks_like() {
    let mut faults = Vec::new();
    visit("", &RowenArgs::command(), &mut faults);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn the_check_finds_a_careless_argument() {
    let arg = |name| Arg::new("x").long("queue").value_name(name).action(ArgAction::Set);
    for name in ["UNCLASSIFIED", "N", "TIME", "QUEUE"] {
        assert!(!check("job list", &arg(name)).is_empty(), "{name}");
    }
}

fn visit(path: &str, command: &Command, faults: &mut Vec<String>) {
    for arg in command.get_arguments().filter(|arg| arg.get_action().takes_values()) {
        faults.extend(
            check(path, arg).iter().map(|fault| format!("{path}: {}: {fault}", arg.get_id())),
        );
    }
    for below in command.get_subcommands() {
        visit(format!("{path} {}", below.get_name()).trim(), below, faults);
    }
}

fn check(path: &str, arg: &Arg) -> Vec<String> {
    let name = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let Some((_, kind)) = TYPES.iter().find(|(names, _)| names.split(' ').any(|own| own == name))
    else {
        return vec![format!("add the value name {name:?} to TYPES")];
    };
    if let Some(choice) = arg.get_value_parser().possible_values().and_then(|mut all| all.next()) {
        return check_parsed(path, arg, choice.get_name(), "");
    }
    let is_text = arg.get_value_parser().type_id() == TypeId::of::<String>();
    // An ID or a number of nodes has the same value name as a name or a list of nodes.
    match if matches!(kind, Type::Name) && rowen_spec::is_count(arg) { &COUNT } else { kind } {
        Type::Parsed { .. } if is_text && JOB_COMMANDS.contains(&path) => check_name(path, arg),
        Type::Parsed { examples, mistakes } => check_parsed(path, arg, examples, mistakes),
        Type::Name => check_name(path, arg),
        Type::Free => Vec::new(),
    }
}

fn check_parsed(path: &str, arg: &Arg, examples: &str, mistakes: &str) -> Vec<String> {
    let Some((good, value)) =
        examples.split(' ').find_map(|text| Some((text, parse(arg, text).ok()?)))
    else {
        return vec![format!("accepts none of {examples}")];
    };
    // A sign, a list and a misspelling. In a value that starts with a name, the sign would be a part of the name.
    let sign = (!good.contains('=')).then(|| format!("-{good}"));
    let all = sign.into_iter().chain([format!("{good},{good}"), format!("{good}q")]);
    let all = all.chain(mistakes.split_whitespace().map(str::to_owned));
    let is_list = |text: &str| arg.get_value_delimiter().is_some_and(|comma| text.contains(comma));
    let accepted = all.filter(|text| !is_list(text) && !VALID.contains(&(path, text.as_str())));
    let mut faults = Vec::from_iter(accepted.filter_map(|text| match parse(arg, &text) {
        Ok(_) => Some(format!("accepts {text}")),
        Err(error) if error.contains("invalid digit") => {
            Some(format!("does not explain {text}: {error}"))
        }
        Err(_) => None,
    }));
    let upper = good.to_uppercase();
    if parse(arg, &upper).is_ok_and(|other| other != value) {
        faults.push(format!("{upper} means something else than {good}"));
    }
    faults
}

fn check_name(path: &str, arg: &Arg) -> Vec<String> {
    let is_altered = |text: &&str| {
        matches!(parse(arg, text), Ok(Some(value)) if !text.split(',').all(|part| value.contains(part)))
            && arg.get_value_delimiter().is_none()
    };
    let altered = ["-lab", "lab,dev", "Lab", "l_a.b", "labb"].into_iter().filter(is_altered);
    let mut faults = Vec::from_iter(altered.map(|text| format!("alters {text}")));
    // A filter has no later check: a name that nothing has selects nothing.
    let lists =
        ["list", "history", "report", "limits", "files"].iter().any(|verb| path.ends_with(verb));
    let is_filter = (lists || arg.get_help_heading() == Some("Job filters"))
        && ["queue", "in-queue", "tenant", "team", "user", "site", "gpu-model"]
            .contains(&arg.get_long().unwrap_or(""));
    if is_filter && parse(arg, "lab,dev").is_ok() {
        faults.push("a filter accepts a list; use `rowen_spec::one_name`".to_owned());
    }
    faults
}

/// Parses one value as the command line does. The result has the value if its type is a plain one.
fn parse(arg: &Arg, text: &str) -> Result<Option<String>, String> {
    let alone = Arg::new("x").long("x").value_parser(arg.get_value_parser().clone());
    let alone =
        alone.value_delimiter(arg.get_value_delimiter()).ignore_case(arg.is_ignore_case_set());
    let mut command = Command::new("rowen").arg(alone);
    let matches =
        command.try_get_matches_from_mut(["rowen", &format!("--x={text}")]).map_err(|error| {
            rowen_spec::count_error(&error).map_or(error.to_string(), str::to_owned)
        })?;
    rowen_spec::reject_signed_counts(&command, &matches).map_err(|problem| problem.text)?;
    Ok(plain::<String>(&matches)
        .or_else(|| plain::<u64>(&matches).map(|number| number.to_string()))
        .or_else(|| plain::<bool>(&matches).map(|is_on| is_on.to_string()))
        .or_else(|| plain::<Duration>(&matches).map(|time| format!("{time:?}"))))
}

fn plain<T: Clone + Send + Sync + 'static>(matches: &ArgMatches) -> Option<T> {
    matches.try_get_one::<T>("x").ok().flatten().cloned()
}
