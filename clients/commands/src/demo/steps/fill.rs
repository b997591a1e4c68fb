//! Demo step: two fillers occupy every idle GPU.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rowen_api::v1::{FillerSpec, OwnerKind, Probe, Resources, Serve};
use rowen_experiment::Figure;

use super::tokens::MODEL;
use crate::demo::stage::{Demo, until};

/// The notice that the demo's fillers get before they are killed.
pub(super) const NOTICE_MS: u64 = 2000;
const WITHDRAW_MS: u64 = 200;

pub(super) async fn play(demo: &mut Demo<'_>) -> Result<()> {
    let gpus = demo.cluster.gpu_count();
    demo.screen.step("fillers take every idle GPU");
    let begun = Instant::now();
    // Together they want more than there is: `chat` goes first. They earn the same, so `chat` takes no GPUs from `embed`
    // when a gang evicts it, and every instance that leaves does so for a gang.
    // Smaller instances would be so many that their starts keep two slow cores from renewing the node leases.
    let mut chat = filler(demo, "chat", 4, gpus as u32 * 3 / 16);
    chat.command.extend(["--token-ms", "40"].map(str::to_string));
    chat.serve = Some(Serve { model: MODEL.into(), engine: "vllm".into(), ..Default::default() });
    demo.rpc.deploy(chat).await?;
    demo.rpc.deploy(filler(demo, "embed", 2, gpus as u32)).await?;
    filled(demo, "fillers take every idle GPU").await?;
    let seconds = begun.elapsed().as_secs_f64();
    demo.figure(Figure::new("fill_time", format!("gpus={gpus}"), seconds, "s"));
    serve(demo).await
}

/// Waits until the fillers have taken GPUs that came free.
pub(super) async fn again(demo: &mut Demo<'_>, title: &str) -> Result<()> {
    demo.screen.step(title);
    filled(demo, title).await
}

async fn filled(demo: &mut Demo<'_>, check: &str) -> Result<()> {
    let gpus = demo.cluster.gpu_count();
    demo.wait_filled(gpus).await?;
    let instances = demo.instances().await?;
    // The picture is pushed; it may come a moment later.
    let owned = until("the occupancy view to update", Duration::from_secs(30), async || {
        let occupancy = demo.screen.occupancy()?;
        let slots = occupancy.nodes.iter().flat_map(|node| &node.gpus);
        let filler = |kind: OwnerKind| kind == OwnerKind::Filler;
        let owned =
            slots.filter(|slot| slot.owner.as_ref().is_some_and(|o| filler(o.kind()))).count();
        (owned as u64 == gpus).then_some(owned)
    })
    .await?;
    let detail = format!("{} instances are ready on {owned} GPUs", instances.len());
    demo.check(check, true, detail);
    demo.screen.draw().await;
    Ok(())
}

/// `embed` responds at its listed address. `chat` is a hosted model, so it responds only to gateways.
async fn serve(demo: &mut Demo<'_>) -> Result<()> {
    let instances = demo.instances().await?;
    let ready = |name: &str| {
        let found = instances.iter().find(|(n, i)| n == name && i.state == "ready");
        found.map(|(_, instance)| instance).with_context(|| format!("{name} has no ready instance"))
    };
    let (embed, chat) = (ready("embed")?, ready("chat")?);
    let answer = get(&embed.address, "/").await;
    let expected = format!("embed instance {}\n", embed.id);
    let ok = answer.as_ref().is_ok_and(|answer| *answer == (200, expected));
    let detail = match answer {
        Ok((status, body)) => format!("answered {:?} with status {status}", body.trim_end()),
        Err(error) => format!("did not answer: {error:#}"),
    };
    demo.check("an instance of embed serves", ok, format!("{} {detail}", embed.address));
    let (status, _) = get(&chat.address, "/v1/models").await?;
    let detail = format!("{} answered with status {status}", chat.address);
    demo.check("an instance of chat rejects a request without its key", status == 401, detail);
    Ok(())
}

/// Status code and body of a page.
async fn get(address: &str, path: &str) -> Result<(u16, String)> {
    let response =
        crate::http_client::local()?.get(format!("http://{address}{path}")).send().await?;
    let status = response.status().as_u16();
    Ok((status, String::from_utf8(response.bytes().await?.into())?))
}

fn filler(demo: &Demo<'_>, name: &str, gpus: u32, max: u32) -> FillerSpec {
    let readiness = Probe { http_path: "/health".into(), period_ms: 300, ..Default::default() };
    FillerSpec {
        name: name.to_string(),
        model: format!("demo-{name}"),
        resources: Some(Resources { gpus, ..Default::default() }),
        max_instances: max,
        value_micros: 1_800_000,
        warm_up_ms: 100,
        notice_ms: NOTICE_MS,
        withdraw_ms: WITHDRAW_MS,
        settle_ms: Some(0),
        evictions_per_h: 0,
        readiness: Some(readiness),
        command: [&demo.exe, "demo-filler", "--warm-ms", "100"].map(str::to_string).to_vec(),
        env: demo.env(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::filler::answer;

    #[tokio::test]
    async fn an_instance_answers_a_request() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move { answer(listener.accept().await.unwrap().0).await });
        assert_eq!(get(&address, "/health").await.unwrap(), (200, "ok\n".to_owned()));
    }
}
