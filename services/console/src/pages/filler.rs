//! One filler: its instances and events, and the form that scales it.

use maud::{Markup, html};
use rowen_api::v1::{self, guarded_request::Kind};
use rowen_spec::duration_text;
use rowen_views::words;

use crate::{
    form::{Field, Form, review},
    visit::{Page, Reply, Result, Visit, url},
    widgets::{
        badge, card, command, exact_time, facts, link_button, money, more, node_link, number,
        prose, sentence, table, time,
    },
};

const SHOWN: usize = 50;

pub(super) fn rollout(filler: &v1::Filler) -> &'static str {
    match filler.stage.as_str() {
        _ if filler.rolled_back => "rolled back",
        "proven" => "complete",
        "canary" => "canary",
        _ => "in progress",
    }
}

async fn fetch(visit: &Visit, name: &str) -> Result<v1::Filler> {
    let request = v1::GetFillerRequest { name: name.to_owned() };
    Ok(visit.call.fillers().get_filler(request).await?.into_inner())
}

pub(super) async fn show(visit: &Visit, name: &str) -> Result<Page> {
    let filler = fetch(visit, name).await?;
    let request = v1::ReadFillerStoryRequest {
        name: name.to_owned(),
        lines: SHOWN as u32,
        ..Default::default()
    };
    let story = visit.call.fillers().read_filler_story(request).await?.into_inner();
    let instances = filler.instances.iter().take(SHOWN).map(|one| html! {
        td.number { (one.id) } td { (badge(&one.state)) @if one.guaranteed { " guaranteed" } }
        td { (node_link(&one.node)) @if one.worker_nodes.len() > 1 { " and " (one.worker_nodes.len() - 1) " more" } }
        td { (words::ordinals(&one.gpus)) } td { (time(one.since_ms)) } td.wrap { (words::shortened(&one.reason, 240)) }
    });
    let events = story.events.iter().rev().map(|one| html! {
        td { (exact_time(one.at_unix_ms)) } td.number { @if let Some(instance) = one.instance { (instance) } }
        td.wrap.rest { (prose(&words::shortened(&one.what, 400))) }
    });
    let body = html! {
        div #state .heading data-live {
            h1 { "Filler " (name) " " (badge(&filler.state)) }
            @if visit.may("operate") { (link_button("Scale", &["fillers", name, "scale"])) }
        }
        (card("about", "Summary", about(visit, &filler)))
        (card("instances", "Instances", html! {
            (table("Instances", &[">Instance", "State", "Node", "GPUs", "Since", "Note"], instances, "No instance is running."))
            (more(SHOWN, filler.instances.len(), &format!("rowen filler show {name}")))
        }))
        (card("events", "Events", table("Events", &["Time", ">Instance", "Event"], events, "The filler has no events.")))
    };
    Ok(Page::live(format!("Filler {name}"), body))
}

fn about(visit: &Visit, filler: &v1::Filler) -> Markup {
    let spec = filler.spec.clone().unwrap_or_default();
    let each = spec.resources.unwrap_or_default();
    let value = filler
        .measured_value_micros
        .map_or((spec.value_micros, "declared"), |micros| (micros, "measured"));
    html! {
        @if let Some(failure) = &filler.failure {
            p.notice.bad[failure.in_a_row > 0] {
                "Instance " (failure.instance) " on " (failure.node) " exited with code " (failure.exit_code) " at " (time(failure.at_ms)) ". "
                (words::shortened(&failure.message, 400)) " See " code { "rowen filler logs " (spec.name) } "."
            }
        }
        @if !filler.reason.is_empty() { p.notice { (prose(&sentence(&filler.reason))) } }
        (facts(&[
            ("Model", html! { @if let Some(serve) = &spec.serve {
                a href=[visit.may("read-market").then(|| url(&["model"], &[("name", &serve.model)]))] { (serve.model) } " on " (serve.engine)
            } }),
            ("Instances", html! { (spec.min_instances) " to " (spec.max_instances) @if let Some(wanted) = filler.wanted_instances { ", " (wanted) " wanted" } @if let Some(warm) = filler.warm_instances { ", " (warm) " kept warm" } }),
            ("Each instance", html! { @if spec.workers > 1 { (spec.workers) " × " } (words::gpu_count((each.gpus * 1_000 + each.gpu_milli).into())) " " (each.gpu_model) }),
            ("Rollout", html! { (rollout(filler)) }),
            ("Value per GPU-hour", html! { (money(value.0)) ", " (value.1) }),
            ("GPU time", html! { (words::gpu_hours(filler.gpu_ms)) }),
            ("Warm-up", html! { (words::span(filler.measured_warm_up_ms.unwrap_or(spec.warm_up_ms))) }),
            ("Grace period", html! { (duration_text(spec.notice_ms)) }),
            ("Preemptions", html! { (number(filler.evictions)) }),
            ("Restarts", html! { (number(filler.restarts)) }),
        ]))
        p { (command(&spec.command)) }
    }
}

pub(super) async fn scale(visit: &Visit, name: &str) -> Result<Reply> {
    let spec = fetch(visit, name).await?.spec.unwrap_or_default();
    let fields = vec![
        Field::line("Minimum instances", "min", "").editing(Some(spec.min_instances), ""),
        Field::line("Maximum instances", "max", "").editing(Some(spec.max_instances), ""),
    ];
    let form = Form::new(format!("Scale filler {name}"), &["fillers", name], fields);
    form.run(
        visit,
        Box::pin(async {
            let changed = |name| {
                visit
                    .count(name)
                    .map(|count| count.filter(|_| !form.change(visit, name).is_empty()))
            };
            let scale = v1::change_filler_request::Scale {
                min_instances: changed("min")?,
                max_instances: changed("max")?.unwrap_or(spec.max_instances),
            };
            let request = v1::ChangeFillerRequest {
                request: visit.call.request.clone(),
                name: name.to_owned(),
                change: Some(v1::change_filler_request::Change::Scale(scale)),
            };
            review(visit, Kind::ChangeFiller(request.clone()), Vec::new()).await?;
            visit.call.fillers().change_filler(request).await?;
            form.done(&[])
        }),
    )
    .await
}
