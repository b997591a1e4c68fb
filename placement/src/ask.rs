//! The resource request of a gang or filler instance, independent of current availability.
//!
//! Requests are small, comparable values, so a plan evaluates each shape only once. The large parts, groups and label
//! rules, are stored in a [`Catalog`] and referenced by index.

use std::collections::BTreeMap;

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{Feature, JobId},
    scheduler::{
        care::Risk,
        guests::Guest,
        index::{Beside, Host},
        jobs::{
            FillerSpec, Group, Job, JobSpec, LabelRule, LabelTest, NodeFilter, Packing, Resources,
            Retry, Spread, Within,
        },
        nodes::{Sharer, Sharers},
    },
};
use rowen_topology::{FlatIndex, Level, ModelId, NodePos};

/// The acceptable GPU models.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Model {
    Any,
    Only(ModelId),
    /// No node in the fabric has the requested model.
    Unknown,
}

/// The resources that one worker or instance needs on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub(crate) gpus: u32,
    /// The requested fraction of one GPU, in thousandths, or 0 for whole GPUs.
    pub(crate) share_milli: u32,
    /// Decides which shared GPUs a share can join. Empty for whole GPUs, so that all tenants' claims are equal.
    pub(crate) sharer: Sharers,
    pub(crate) cpus: u64,
    pub(crate) memory_mib: u64,
    pub(crate) model: Model,
    /// The index of the node filter in the [`Catalog`], or 0 if every node is eligible.
    filter: u32,
    /// Requests exclusive use of the node or of its NVLink domain.
    pub(crate) exclusive: Option<Level>,
    /// The minimum bandwidth of the node's links, if any.
    pub(crate) way: Option<MinBandwidth>,
    /// The highest acceptable failure risk of the node, if any.
    pub(crate) max_risk: Option<Risk>,
}

/// The minimum bandwidth between a node and the other nodes of its domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MinBandwidth {
    /// The level of that domain.
    pub(crate) level: Level,
    /// The required fraction of the full bandwidth, in thousandths.
    pub(crate) least_milli: u16,
}

impl MinBandwidth {
    /// The minimum for a gang that requires a level, because one slow worker slows down all others.
    pub(crate) fn required(level: Level) -> MinBandwidth {
        MinBandwidth { level, least_milli: 900 }
    }

    /// Requires the full bandwidth.
    pub(crate) fn whole(level: Level) -> MinBandwidth {
        MinBandwidth { level, least_milli: 1_000 }
    }
}

impl Claim {
    /// One whole GPU of any model, without cores and memory.
    pub(crate) const ONE_GPU: Claim = Claim {
        gpus: 1,
        share_milli: 0,
        sharer: Sharers::NONE,
        cpus: 0,
        memory_mib: 0,
        model: Model::Any,
        filter: 0,
        exclusive: None,
        way: None,
        max_risk: None,
    };

    pub(crate) fn new(resources: &Resources, index: &FlatIndex) -> Self {
        let model = match &resources.gpu_model {
            None => Model::Any,
            Some(name) => index.model_id(name).map_or(Model::Unknown, Model::Only),
        };
        Claim {
            gpus: resources.place_gpus(),
            share_milli: resources.gpu_milli.unwrap_or(0),
            sharer: Sharers::NONE,
            cpus: resources.cpus.into(),
            memory_mib: resources.memory_mib,
            model,
            filter: 0,
            exclusive: None,
            way: None,
            max_risk: None,
        }
    }

    /// The same claim for a specific workload.
    fn by_sharer(self, sharer: Sharer<'_>, view: &Cluster) -> Claim {
        // For 0.6.0: during a rolling upgrade, tenants still share GPUs.
        let is_separate = self.is_share() && view.has(Feature::SeparateShares);
        if is_separate { Claim { sharer: sharer.into(), ..self } } else { self }
    }

    /// Whether the claim includes cores or memory.
    pub(crate) fn needs_host(&self) -> bool {
        self.cpus > 0 || self.memory_mib > 0
    }

    /// The number of workers that fit on whole GPUs with these cores and memory.
    pub(crate) fn times_in(&self, gpus: u32, host: Host) -> u32 {
        let times = |left: i64, each: u64| match each {
            0 => u32::MAX,
            _ if left == Host::UNCOUNTED => u32::MAX,
            each => u32::try_from(left.max(0) as u64 / each).unwrap_or(u32::MAX),
        };
        let by_gpus = gpus.checked_div(self.gpus).unwrap_or(u32::MAX);
        by_gpus.min(times(host.cpus, self.cpus)).min(times(host.memory_mib, self.memory_mib))
    }

    /// Whether the claim is for a fraction of one GPU, which is called a share.
    pub(crate) fn is_share(&self) -> bool {
        self.share_milli > 0
    }

    /// The number of these shares that fit in `room_milli` thousandths of a GPU.
    pub(crate) fn shares_in(&self, room_milli: u32) -> u32 {
        room_milli / self.share_milli.max(1)
    }

    /// The number of these shares that can join a shared GPU.
    pub(crate) fn shares_on(&self, gpu: Beside) -> u32 {
        if gpu.sharers.admit(self.sharer) { self.shares_in(gpu.room_milli) } else { 0 }
    }

    /// Whether the claim requests exclusive use of whole NVLink domains.
    pub(crate) fn is_wide(&self) -> bool {
        self.exclusive.is_some_and(|level| level < Level::Node)
    }

    /// Whether every node with enough capacity is eligible.
    pub(crate) fn admits_all(&self) -> bool {
        self.model == Model::Any
            && self.filter == 0
            && self.way.is_none()
            && self.max_risk.is_none()
    }

    /// The same claim with a minimum bandwidth.
    pub(crate) fn by(&self, way: MinBandwidth) -> Claim {
        Claim { way: Some(way), ..*self }
    }

    /// The same claim on nodes with at most this risk.
    pub(crate) fn up_to(&self, risk: Risk) -> Claim {
        Claim { max_risk: Some(risk), ..*self }
    }

    /// The same claim with exclusive use of its node.
    pub(crate) fn alone(&self) -> Claim {
        Claim { exclusive: Some(Level::Node), ..*self }
    }

    /// The same claim with a whole GPU instead of a share.
    pub(crate) fn whole(&self) -> Claim {
        Claim { share_milli: 0, sharer: Sharers::NONE, ..*self }
    }

    /// The same claim with exclusive nodes instead of exclusive NVLink domains.
    pub(crate) fn narrow(&self) -> Claim {
        Claim { exclusive: self.exclusive.map(|_| Level::Node), ..*self }
    }

    /// The same claim on nodes with any links and any risk.
    pub(crate) fn without_link_or_risk_limits(&self) -> Claim {
        Claim { way: None, max_risk: None, ..*self }
    }

    fn admits(&self, model: ModelId) -> bool {
        match self.model {
            Model::Any => true,
            Model::Only(wanted) => wanted == model,
            Model::Unknown => false,
        }
    }
}

/// A gang's resource request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ask {
    pub(crate) claim: Claim,
    pub(crate) workers: u32,
    /// The minimum number of workers.
    pub(crate) least: u32,
    /// All workers must be inside one domain of this level. A gang never spans sites.
    pub(crate) required: Level,
    pub(crate) preferred: Option<Level>,
    /// The locality wait has not ended, so the preferred level counts as required.
    pub(crate) waits: bool,
    /// The index of the layout constraints in the [`Catalog`], or 0 if there are none.
    form: u32,
    /// The index of the filter for preferred nodes in the [`Catalog`], or 0 if there is none.
    prefers: u32,
}

impl Ask {
    /// Levels to try, tightest first: from the preferred one, or a single node, to the required one.
    pub(crate) fn levels(&self) -> impl Iterator<Item = Level> + use<> {
        let (finest, coarsest) = (self.preferred.unwrap_or(Level::Node), self.required);
        Level::ALL.into_iter().rev().filter(move |level| *level <= finest && *level >= coarsest)
    }

    /// GPUs of the whole gang.
    pub(crate) fn gpus(&self) -> u64 {
        u64::from(self.workers) * u64::from(self.claim.gpus)
    }

    /// The GPUs for the minimum number of workers.
    pub(crate) fn least_gpus(&self) -> u64 {
        u64::from(self.least) * u64::from(self.claim.gpus)
    }

    /// The claim restricted to the preferred nodes, if there are any.
    pub(crate) fn preferring(&self) -> Option<Claim> {
        (self.prefers > 0).then_some(Claim { filter: self.prefers, ..self.claim })
    }

    /// Whether the gang has no group, spread or packing constraints.
    pub(crate) fn is_formless(&self) -> bool {
        self.form == 0
    }

    /// Whether it asks for whole GPUs and nothing else.
    pub(crate) fn is_plain(&self) -> bool {
        let alone = self.claim.exclusive.is_some();
        self.is_formless() && !alone && !self.claim.is_share() && self.prefers == 0
    }

    /// The same gang inside one domain of a level, with another claim for each worker.
    pub(crate) fn inside(self, required: Level, claim: Claim) -> Ask {
        Ask { claim, required, ..self }
    }

    /// The same request with exactly this number of workers.
    pub(crate) fn with(self, workers: u32) -> Ask {
        Ask { workers, least: workers, ..self }
    }

    /// The same request with at most this number of workers, which must not be below its minimum.
    pub(crate) fn at_most(self, workers: u32) -> Ask {
        Ask { workers, ..self }
    }
}

/// A gang that is to be placed.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'j> {
    /// The default ID for a job that is not submitted yet.
    pub(crate) id: JobId,
    pub(crate) spec: &'j JobSpec,
    pub(crate) ask: Ask,
    /// Set if the job is being retried after a failure.
    pub(crate) retry: Option<&'j Retry>,
}

impl<'j> Candidate<'j> {
    /// The fewest GPUs with which the job starts. For a job with roles, `ask` describes only its largest replica.
    pub(crate) fn least_gpus(&self) -> u64 {
        if self.spec.roles().is_some() { self.spec.gpus() } else { self.ask.least_gpus() }
    }

    /// Whether `ask` describes the whole job, so that the results of searches apply to all jobs with an equal request.
    pub(crate) fn is_one_gang(&self) -> bool {
        self.ask.claim.gpus > 0 && self.spec.roles().is_none()
    }

    /// The same job with its minimum number of workers.
    pub(crate) fn smallest(&self) -> Candidate<'j> {
        Candidate { ask: self.ask.with(self.ask.least), ..*self }
    }

    /// A gang that has GPUs, or had some until a node was lost.
    pub(crate) fn placed_before(job: &'j Job, ask: Ask) -> Candidate<'j> {
        Candidate { id: job.id, spec: &job.spec, ask, retry: None }
    }
}

/// The layout constraints of a gang: groups, spread and packing.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Form {
    /// The outer groups first.
    pub(crate) groups: Vec<Group>,
    pub(crate) spread: Vec<Spread>,
    pub(crate) packing: Packing,
}

impl Form {
    /// The forms to try, strictest first. Outer preferred groups are dropped first, because the workers of inner groups
    /// communicate the most.
    pub(crate) fn variants(&self) -> impl Iterator<Item = Form> + '_ {
        let preferred = self.groups.iter().filter(|group| group.preferred).count();
        (0..=preferred).map(|given_up| self.without(given_up))
    }

    /// The form without any preferred group.
    pub(crate) fn loosest(&self) -> Form {
        self.without(self.groups.len())
    }

    fn without(&self, mut given_up: usize) -> Form {
        let mut kept = self.clone();
        kept.groups.retain(|group| {
            let goes = group.preferred && given_up > 0;
            given_up -= usize::from(goes);
            !goes
        });
        kept
    }

    /// The number of workers must be a multiple of this.
    pub(crate) fn step(&self) -> u32 {
        self.groups.first().map_or(1, |group| group.workers)
    }
}

/// The node filters and layout constraints of one cycle's requests. Indexes start at 1.
#[derive(Default)]
pub(crate) struct Catalog {
    forms: BTreeMap<Form, u32>,
    form_at: Vec<Form>,
    /// The flag is whether guest nodes are excluded.
    filters: BTreeMap<(NodeFilter, bool), u32>,
    filter_at: Vec<Filter>,
}

/// Whether each node is eligible, by position.
struct Filter {
    admits: Vec<bool>,
}

impl Catalog {
    /// A job's request. While `waits` is set, the preferred level counts as required.
    pub(crate) fn ask(&mut self, spec: &JobSpec, waits: bool, view: &Cluster) -> Ask {
        let mut ask = Ask {
            claim: Claim::new(&spec.resources, view.index()).by_sharer(Sharer::of_job(spec), view),
            workers: spec.workers,
            least: spec.workers,
            required: spec.required.unwrap_or(Level::Site),
            preferred: spec.preferred,
            waits,
            form: 0,
            prefers: 0,
        };
        let bars_guests = !view.rooms().guests().is_empty() && !planted(Bug::GuestRunsJobs);
        if spec.shape.is_plain() && !bars_guests {
            return ask;
        }
        let shape = &spec.shape;
        if waits {
            ask.required = spec.preferred.unwrap_or(ask.required);
        }
        ask.least = shape.min_workers.unwrap_or(ask.least);
        let group = |group: &Group| Group { preferred: group.preferred && !waits, ..*group };
        if !planted(Bug::GroupsForgotten) {
            ask.form = self.form(Form {
                groups: shape.groups.iter().map(group).collect(),
                spread: shape.spread.clone(),
                packing: shape.packing,
            });
        }
        ask.claim.exclusive = shape.nodes.exclusive;
        let NodeFilter { labels, preferred, .. } = &shape.nodes;
        ask.claim.filter = self.filter(&shape.nodes, labels.clone(), bars_guests, view);
        if !preferred.is_empty() {
            ask.prefers =
                self.filter(&shape.nodes, [&labels[..], preferred].concat(), bars_guests, view);
        }
        ask
    }

    /// The claim of one filler instance, in one site or in any.
    pub(crate) fn claim(&mut self, spec: &FillerSpec, site: Option<&str>, view: &Cluster) -> Claim {
        let labels =
            if planted(Bug::LabelsIgnored) { Vec::new() } else { spec.serving.labels.clone() };
        let bars_guests = !view.rooms().guests().is_empty() && !Guest::may_run(view, spec);
        let within =
            site.map(|name| Box::new(Within { level: Level::Site, name: name.to_owned() }));
        let nodes = NodeFilter { within: within.into(), ..spec.serving.node_filter() };
        let filter = self.filter(&nodes, labels, bars_guests, view);
        let claim = Claim { filter, ..Claim::new(&spec.resources, view.index()) };
        claim.by_sharer(Sharer::of_filler(spec), view)
    }

    fn form(&mut self, form: Form) -> u32 {
        if form == Form::default() {
            return 0;
        }
        if let Some(id) = self.forms.get(&form) {
            return *id;
        }
        self.form_at.push(form.clone());
        let id = self.form_at.len() as u32;
        self.forms.insert(form, id);
        id
    }

    fn filter(
        &mut self,
        nodes: &NodeFilter,
        labels: Vec<LabelRule>,
        bars_guests: bool,
        view: &Cluster,
    ) -> u32 {
        let is_confined = nodes.within.as_ref().is_some_and(|domain| {
            view.index().domains(domain.level).iter().any(|other| other.name != domain.name)
        });
        if nodes.gpu_models.is_empty()
            && labels.is_empty()
            && nodes.names().next().is_none()
            && !is_confined
            && !bars_guests
            && nodes.pod_class.is_none()
        {
            return 0;
        }
        let asked = NodeFilter { labels, preferred: Vec::new(), exclusive: None, ..nodes.clone() };
        let asked = (asked, bars_guests);
        if let Some(id) = self.filters.get(&asked) {
            return *id;
        }
        let mut admits = admitted(&asked.0, view);
        view.rooms().guests().iter().for_each(|pos| admits[pos.0 as usize] &= !bars_guests);
        self.filter_at.push(Filter { admits });
        let id = self.filter_at.len() as u32;
        self.filters.insert(asked, id);
        id
    }

    pub(crate) fn form_of(&self, ask: &Ask) -> Form {
        match ask.form.checked_sub(1) {
            Some(at) => self.form_at[at as usize].clone(),
            None => Form::default(),
        }
    }

    fn filter_of(&self, claim: &Claim) -> Option<&Filter> {
        Some(&self.filter_at[claim.filter.checked_sub(1)? as usize])
    }

    /// Whether a node's GPU model and labels satisfy a claim.
    pub(crate) fn admits(&self, claim: &Claim, pos: NodePos, index: &FlatIndex) -> bool {
        claim.admits(index.model(pos))
            && self.filter_of(claim).is_none_or(|filter| filter.admits[pos.0 as usize])
    }
}

/// Whether each node's name, GPU model and labels satisfy a filter, by position.
fn admitted(asked: &NodeFilter, view: &Cluster) -> Vec<bool> {
    let (models, index) = (&asked.gpu_models, view.index());
    let wanted: Vec<bool> = (0..index.model_count())
        .map(|model| {
            models.is_empty() || models.iter().any(|m| m == index.model_name(ModelId(model)))
        })
        .collect();
    let nodes = (0..index.node_count()).map(|pos| wanted[usize::from(index.model(NodePos(pos)).0)]);
    let mut admits: Vec<bool> = nodes.collect();
    if asked.names().next().is_some() {
        let nodes = admits.iter_mut().zip(index.domains(Level::Node));
        nodes.for_each(|(admits, node)| *admits &= asked.admits_name(&node.name));
    }
    if let Some(domain) = &*asked.within {
        (0..)
            .zip(&mut admits)
            .for_each(|(pos, admits)| *admits &= domain.contains(index, NodePos(pos)));
    }
    if let Some(class) = &*asked.pod_class {
        for (admits, node) in admits.iter_mut().zip(view.rooms().pod_nodes().iter()) {
            *admits &= node.as_ref().is_some_and(|node| node.classes.contains(class));
        }
    }
    for rule in &asked.labels {
        let (values, inside): (&[String], bool) = match &rule.test {
            LabelTest::In(values) => (values, true),
            LabelTest::NotIn(values) => (values, false),
            LabelTest::Exists => (&[], true),
            LabelTest::Missing => (&[], false),
        };
        let mut named = vec![false; admits.len()];
        let labelled = index.labelled(&rule.key);
        for (_, nodes) in labelled
            .filter(|(value, _)| values.is_empty() || values.iter().any(|wanted| wanted == value))
        {
            nodes.iter().for_each(|pos| named[*pos as usize] = true);
        }
        admits.iter_mut().zip(named).for_each(|(admits, named)| *admits &= named == inside);
    }
    admits
}
