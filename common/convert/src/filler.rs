//! Converts a filler spec, including its cached files and the settings of its served model.

use rowen_api::{usual_settle_ms, v1};
use rowen_state::{
    model::{FieldError, Since},
    scheduler::{
        fillers::{Autoscale, Engine, InstanceGang, Patience, Serve, Serving},
        jobs::FillerSpec,
        secrets::SecretRefs,
    },
};
use rowen_topology::Level;

use crate::{
    cache::file_from_proto, check_values, given, or_default, probe::probe_from_proto,
    resources_from_proto, rules_from_proto,
};

/// All supported engines answer this path without a key, and only after they have loaded their model.
const ENGINE_HEALTH_PATH: &str = "/health";

/// Fills in the defaults. The caller still has to check the limits, with [`FillerSpec::validate`].
pub fn filler_spec_from_proto(spec: v1::FillerSpec) -> Result<FillerSpec, FieldError> {
    check_values("env", &spec.env)?;
    let health = || v1::Probe { http_path: ENGINE_HEALTH_PATH.into(), ..v1::Probe::default() };
    let readiness = spec.readiness.or_else(|| spec.serve.is_some().then(health));
    let patience = readiness.as_ref().map(|probe| Patience {
        failures: given(probe.failures),
        timeout_ms: given(probe.timeout_ms),
        replace_after_ms: given(probe.replace_after_ms),
        start_limit_ms: given(probe.start_limit_ms),
    });
    Ok(FillerSpec {
        serving: Box::new(Serving {
            labels: rules_from_proto("nodes.labels", spec.node_labels)?,
            spread: given(spec.spread),
            queue: given(spec.queue),
            patience: patience.unwrap_or_default(),
            cache: spec.cache.into_iter().map(file_from_proto).collect(),
            secrets: SecretRefs { owner: String::new(), names: spec.secrets },
            serve: Since(spec.serve.map(serve_from_proto).transpose()?),
            working_dir_is_default: Since(spec.working_dir_is_default),
            restarted: Since(0),
            signals_main_only: Since(spec.signals_main_only),
            pods: Since(None),
            pod_class: Since(None),
            gang: Since(gang_from_proto(spec.workers, &spec.required_level)?),
        }),
        name: spec.name,
        tenant: or_default(spec.tenant, "default"),
        model: spec.model,
        resources: resources_from_proto(spec.resources),
        min_instances: spec.min_instances,
        max_instances: spec.max_instances,
        value_micros: spec.value_micros,
        warm_up_ms: spec.warm_up_ms,
        notice_ms: spec.notice_ms,
        withdraw_ms: spec.withdraw_ms,
        settle_ms: spec.settle_ms.unwrap_or(usual_settle_ms(spec.warm_up_ms)),
        evictions_per_h: given(spec.evictions_per_h),
        ranks: spec.ranks,
        container: given(spec.container),
        readiness: readiness.map(probe_from_proto).transpose()?,
        command: spec.command,
        env: spec.env,
        working_dir: given(spec.working_dir),
    })
}

fn gang_from_proto(workers: u32, required: &str) -> Result<Option<InstanceGang>, FieldError> {
    let required = crate::job::level("topology.required", required)?.unwrap_or(Level::Site);
    if workers > 1 && required == Level::Node {
        let problem = "each worker of an instance runs on a different node";
        return Err(FieldError::new(
            "topology.required",
            problem,
            "use site, pod, block or nvlink",
        ));
    }
    Ok((workers > 1).then_some(InstanceGang { workers, required }))
}

fn serve_from_proto(serve: v1::Serve) -> Result<Serve, FieldError> {
    let engine = Engine::ALL.into_iter().find(|engine| engine.as_str() == serve.engine);
    let engine = engine.ok_or_else(|| {
        let problem = format!("unknown engine {:?}", serve.engine);
        FieldError::new("serve.engine", problem, "use llama.cpp, vllm or sglang")
    })?;
    let autoscale = |settings: v1::Autoscale| Autoscale {
        idle_ms: given(settings.idle_ms).unwrap_or(Autoscale::USUAL_IDLE_MS),
        keep_warm: settings.keep_warm.into(),
    };
    Ok(Serve {
        model: serve.model,
        engine,
        autoscale: serve.autoscale.map(autoscale),
        concurrency: given(serve.concurrency).unwrap_or(engine.usual_concurrency()),
        tenant: given(serve.tenant),
        teams: serve.teams.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(change: impl FnOnce(&mut v1::FillerSpec)) -> Result<FillerSpec, FieldError> {
        let serve =
            v1::Serve { model: "org/m".into(), engine: "llama.cpp".into(), ..Default::default() };
        let mut spec = v1::FillerSpec {
            name: "chat".into(),
            command: vec!["serve".into()],
            resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
            max_instances: 1,
            serve: Some(serve),
            cache: vec![v1::CachedFile {
                from: "hf://org/m@refs/pr/1".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        change(&mut spec);
        let spec = filler_spec_from_proto(spec)?;
        spec.validate().map(|()| spec)
    }

    fn serve(spec: &mut v1::FillerSpec) -> &mut v1::Serve {
        spec.serve.as_mut().unwrap()
    }

    #[test]
    fn a_served_filler_gets_its_defaults() {
        let spec = convert(|spec| serve(spec).autoscale = Some(Default::default())).unwrap();
        let served = spec.serving.serve.as_ref().unwrap();
        assert_eq!(
            (served.concurrency, served.autoscale),
            (4, Some(Autoscale { idle_ms: 300_000, keep_warm: None.into() }))
        );
        assert_eq!(spec.readiness.unwrap().http_path.as_deref(), Some("/health"));
        assert_eq!(spec.serving.cache[0].name, "m");
        assert_eq!(convert(|spec| spec.serve = None).unwrap().readiness, None);
    }

    #[test]
    fn an_invalid_setting_is_named() {
        let check = |change: fn(&mut v1::FillerSpec), field: &str| {
            assert_eq!(convert(change).unwrap_err().field, field);
        };
        check(|spec| spec.workers = 129, "workers");
        check(|spec| (spec.workers, spec.required_level) = (2, "node".into()), "topology.required");
        check(|spec| serve(spec).engine = "tgi".into(), "serve.engine");
        check(|spec| serve(spec).model = "a\r\nb".into(), "serve.model");
        check(|spec| spec.env = [("VLLM_API_KEY".into(), "x".into())].into(), "env.VLLM_API_KEY");
        check(|spec| spec.cache[0].from = "hf://m".into(), "cache[0].from");
        check(|spec| spec.cache[0].from = "hf://org/m/file.gguf".into(), "cache[0].from");
        check(|spec| spec.cache[0].from = "hf://org/m@../x".into(), "cache[0].from");
        check(|spec| spec.cache[0].sha256 = "a".repeat(64), "cache[0].sha256");
        check(|spec| spec.cache[0].include = vec![String::new()], "cache[0].include");
        check(
            |spec| (spec.cache[0].from, spec.cache[0].include) = ("/m".into(), vec!["*".into()]),
            "cache[0].include",
        );
    }

    #[test]
    fn the_cache_key_depends_on_the_selected_files_and_the_token_but_not_on_privacy() {
        let key = |change: fn(&mut v1::CachedFile)| {
            convert(|spec| change(&mut spec.cache[0])).unwrap().serving.cache[0].key()
        };
        let plain = key(|_| {});
        assert_ne!(key(|file| file.token_secret = "hub".into()), plain);
        assert_eq!(key(|file| file.private = true), plain);
        assert_ne!(key(|file| file.include = vec!["*.json".into()]), plain);
    }
}
