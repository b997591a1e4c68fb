//! The caller's name, permissions and scope, which the authorization point (`auth.rs`) attaches to every request.
//! Services retrieve them with [`principal`]. `rights.rs` defines the permissions for individual jobs.

use std::{fmt, net::IpAddr};

use rowen_state::{
    Cluster,
    access::{SecretHash, Token},
    messages::Reader,
    model::{Standing, User, UserKind, user_of},
};
use tonic::{Request, Status};

use crate::{rehearsal::Rehearsal, system_time::unix_s};

/// What a request may need. The table in `auth.rs` names one for each RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// No right at all: load balancers ask whether a replica is healthy.
    Ask,
    /// To speak for a node, as its agent does.
    Report,
    /// To take part in the Raft group.
    Replicate,
    /// To add a replica to the cluster.
    Join,
    /// To see jobs, and the logs that `rights.rs` allows.
    ReadJobs,
    /// To ask where a job would be placed.
    PlanJobs,
    /// To submit jobs and to cancel them.
    SubmitJobs,
    /// To see how much is used, and by which tenants.
    ReadUsage,
    /// Either of two rights. No role has it: tenants read their jobs, and the billing role reads usage.
    ReadJobsOrUsage,
    /// To see everything else, except for the audit.
    ReadCluster,
    /// To change everything else.
    Operate,
    /// To read the audit.
    ReadAudit,
    /// To see prices, offers, leases, bills, hosted models and API keys.
    ReadMarket,
    /// To ask for quotes, to buy, extend and end leases, and to manage API keys.
    Buy,
    /// [`Right::ReadMarket`], or for a colleague's own keys and batches, [`Right::SubmitJobs`].
    ReadMarketOrOwn,
    /// The same for [`Right::Buy`].
    BuyOrOwn,
    /// To read the catalog of hosted models and to report usage, as a gateway does.
    ServeModels,
    /// To submit and end the jobs and fillers that run pods, for any tenant.
    SchedulePods,
    /// Either of two rights. A denial names only the first, because no user can have the second.
    OperateOrSchedulePods,
    /// The same for [`Right::SubmitJobs`].
    SubmitJobsOrSchedulePods,
    /// To invite, change and remove the members of one's own buyer.
    ManageMembers,
    /// To record payments that have a reference, up to the token's daily cap, and to refund them.
    RecordPayments,
    /// To introduce Unix users and to relay their calls, as a login node does.
    Vouch,
    /// The right of any machine that can join with a token. A denial names only that of an agent.
    Renew,
}

impl Right {
    /// Whether a caller with these rights may make a request that needs this one.
    pub(crate) fn is_met_by(self, rights: &[Right]) -> bool {
        match self {
            Right::Ask => true,
            Right::ReadJobsOrUsage => {
                rights.contains(&Right::ReadJobs) || rights.contains(&Right::ReadUsage)
            }
            Right::OperateOrSchedulePods => {
                rights.contains(&Right::Operate) || rights.contains(&Right::SchedulePods)
            }
            Right::SubmitJobsOrSchedulePods => {
                rights.contains(&Right::SubmitJobs) || rights.contains(&Right::SchedulePods)
            }
            Right::ReadMarketOrOwn => rights.contains(&Right::ReadMarket) || is_colleague(rights),
            Right::BuyOrOwn => rights.contains(&Right::Buy) || is_colleague(rights),
            Right::Renew => [Right::Report, Right::Vouch, Right::ServeModels]
                .iter()
                .any(|right| rights.contains(right)),
            Right::ManageMembers | Right::RecordPayments if rights.contains(&Right::Operate) => {
                true
            }
            right => rights.contains(&right),
        }
    }

    /// The word used on screens.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Right::Ask => "ask",
            Right::Report | Right::Renew => "report",
            Right::Vouch => "vouch",
            Right::Replicate => "replicate",
            Right::Join => "join",
            Right::ReadJobs => "read-jobs",
            Right::PlanJobs => "plan-jobs",
            Right::SubmitJobs | Right::SubmitJobsOrSchedulePods => "submit-jobs",
            Right::ReadUsage => "read-usage",
            Right::ReadJobsOrUsage => "read-jobs or read-usage",
            Right::ReadCluster => "read-cluster",
            Right::Operate | Right::OperateOrSchedulePods => "operate",
            Right::ReadAudit => "read-audit",
            Right::ReadMarket | Right::ReadMarketOrOwn => "read-market",
            Right::Buy | Right::BuyOrOwn => "buy",
            Right::ServeModels => "serve-models",
            Right::SchedulePods => "schedule-pods",
            Right::ManageMembers => "manage-members",
            Right::RecordPayments => "record-payments",
        }
    }
}

/// Only a submitter without a tenant has both of these rights.
fn is_colleague(rights: &[Right]) -> bool {
    rights.contains(&Right::SubmitJobs) && rights.contains(&Right::ReadCluster)
}

/// The part of the cluster that a principal's rights reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// The jobs of one tenant.
    Tenant(String),
    /// The node of that name.
    Node(String),
}

/// How a caller has shown who it is. A token or a certificate can be revoked while the connection lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// No proof was needed.
    None,
    Token(SecretHash),
    /// The identity in the certificate, and the unix time at which it was issued, in seconds.
    Certificate(String, u64),
    /// A browser's token, and the certificate or token that it acts as.
    Session(SecretHash, Box<Proof>),
}

impl Proof {
    /// Whether it is still valid.
    pub(crate) fn holds(&self, view: &Cluster) -> bool {
        let is_active =
            |tenant: Option<&str>| tenant.is_none_or(|it| view.commerce().check_buyer(it).is_ok());
        match self {
            Proof::None => true,
            Proof::Token(secret) => {
                valid_token(view, secret).is_some_and(|token| is_active(token.tenant.as_deref()))
            }
            Proof::Certificate(identity, issued_s) => {
                !view.is_revoked(identity, *issued_s) && is_active(identity.strip_prefix("tenant/"))
            }
            Proof::Session(secret, holder) => {
                valid_token(view, secret).is_some() && holder.holds(view)
            }
        }
    }

    /// The hash of the token that the caller presented, if any.
    pub(crate) fn secret(&self) -> Option<&SecretHash> {
        match self {
            Proof::Token(secret) | Proof::Session(secret, ..) => Some(secret),
            Proof::None | Proof::Certificate(..) => None,
        }
    }
}

/// The token with that secret, unless it has expired. Two clocks decide: the log's, which stands still on a replica
/// that is cut off from the others, and this machine's.
pub(crate) fn valid_token<'v>(view: &'v Cluster, secret: &SecretHash) -> Option<&'v Token> {
    view.token(secret).filter(|token| unix_s() < token.expires_ms.div_ceil(1_000))
}

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Principal {
    /// `ROLE/NAME`, or the part of this replica that acts by itself, such as `planner`.
    pub(crate) name: String,
    /// The person or the program that jobs belong to which this principal submits.
    pub(crate) user: User,
    /// Whether `user` is a person, and not a token or a certificate.
    pub(crate) is_person: bool,
    /// For a request from inside a task: the tenant that an operator has given to the task's job.
    pub(crate) granted_tenant: Option<String>,
    /// Whether the request comes from a task that runs on a lease or is billed by the GPU-hour.
    pub(crate) is_in_sold_job: bool,
    /// The address of a caller from outside.
    pub(crate) from: Option<IpAddr>,
    pub(crate) rights: &'static [Right],
    pub(crate) scope: Scope,
    pub(crate) proof: Proof,
    /// Whether the caller is nobody because its buyer's account is suspended or closed.
    pub(crate) is_suspended: bool,
    /// Set during a dry run: this principal's commands go there instead of into the log.
    pub(crate) rehearsal: Option<Rehearsal>,
}

impl Principal {
    /// A part of this replica that acts by itself, such as its planner.
    pub(crate) fn own(name: &str) -> Self {
        Principal {
            name: name.into(),
            user: User::new(None, UserKind::Person, user_of(name)),
            is_person: false,
            granted_tenant: None,
            is_in_sold_job: false,
            from: None,
            rights: &[],
            scope: Scope::All,
            proof: Proof::None,
            is_suspended: false,
            rehearsal: None,
        }
    }

    /// The agent of a node, after its stream was accepted.
    pub(crate) fn agent(node: &str) -> Self {
        Principal::own(&format!("agent/{node}"))
    }

    /// Whether `limits.rs` limits what it has open at once. That holds for callers who only use the cluster,
    /// and not for the operators, replicas, agents, login nodes, gateways and pod schedulers that run it.
    pub(crate) fn is_limited(&self) -> bool {
        let runs_it = [
            Right::Report,
            Right::Replicate,
            Right::Operate,
            Right::ServeModels,
            Right::SchedulePods,
            Right::Vouch,
        ];
        !self.rights.is_empty() && !self.rights.iter().any(|right| runs_it.contains(right))
    }

    /// Whether it reaches only the jobs and fillers that run pods.
    pub(crate) fn is_pod_scheduler(&self) -> bool {
        self.rights.contains(&Right::SchedulePods)
    }

    /// The form in which the log keeps it.
    pub(crate) fn in_log(&self, view: &Cluster) -> rowen_state::model::Principal {
        let runs_it =
            [Right::Replicate, Right::Operate].iter().any(|right| self.rights.contains(right));
        let standing = match &self.scope {
            Scope::Tenant(tenant) => Standing::Tenant(tenant.clone()),
            _ if runs_it => Standing::RunsIt,
            _ => rowen_state::model::Principal::from(self.to_string()).standing,
        };
        let (name, user) = (self.name.clone(), view.logged_user(&self.user, self.tenant()));
        rowen_state::model::Principal {
            name,
            standing,
            user,
            from: self.from.map(|from| from.to_string()),
        }
    }

    /// The name under which teams list it. `None` for a tenant's user, who is in no team.
    pub(crate) fn member(&self) -> Option<String> {
        (self.tenant().is_none() && !self.rights.is_empty()).then(|| self.user.text(None))
    }

    /// When its token expires, if it has presented one.
    pub(crate) fn expires_ms(&self, view: &Cluster) -> Option<u64> {
        Some(view.token(self.proof.secret()?)?.expires_ms)
    }

    /// The same, if that is so soon that the caller should be warned. A login lasts hours, and other tokens last weeks.
    pub(crate) fn expires_soon_ms(&self, view: &Cluster) -> Option<u64> {
        let Proof::Token(secret) = &self.proof else { return None };
        let token = view.token(secret)?;
        let warning_s = if token.login_name(secret).is_some() { 3_600 } else { 7 * 86_400 };
        Some(token.expires_ms).filter(|ms| ms / 1_000 < unix_s() + warning_s)
    }

    /// A log index as this principal is told it. A tenant gets 0, because the index would show how much the others do.
    pub(crate) fn shown_index(&self, index: u64) -> u64 {
        if self.tenant().is_some() { 0 } else { index }
    }

    /// Whose names a sentence for this principal may contain.
    pub(crate) fn reader(&self) -> Reader<'_> {
        self.tenant().map_or(Reader::Everything, Reader::Tenant)
    }

    /// The only tenant whose jobs it reaches. `None`: it reaches the jobs of all tenants.
    pub(crate) fn tenant(&self) -> Option<&str> {
        match &self.scope {
            Scope::Tenant(tenant) => Some(tenant),
            Scope::All | Scope::Node(_) => None,
        }
    }
}

/// `ROLE/NAME@ADDRESS`, as the audit shows it. What comes from this replica itself has no address.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.from {
            Some(from) => write!(f, "{}@{from}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// The principal that the authorization point found for a request.
pub(crate) fn principal<T>(request: &Request<T>) -> Result<Principal, Status> {
    let found = request.extensions().get::<Principal>().cloned();
    found.ok_or_else(|| Status::permission_denied("the request bypassed authorization"))
}
