//! Cordons the GPUs when their monitor has stopped reporting. NVML calls have no timeout, and hang after firmware faults.

use std::time::Duration;

use rowen_api::v1;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

use crate::events::Event;

/// Three polls of the monitor.
const LIMIT: Duration = Duration::from_secs(90);

/// The latest health of the GPUs, or `None` while no report is due. Each change restarts the clock.
pub(super) type Heard = watch::Sender<Option<v1::GpuHealth>>;

/// Never returns. The monitor's next report ends the cordon.
pub(super) async fn guard<T>(heard: &Heard, events: &mpsc::Sender<Event>) -> T {
    let mut heard = heard.subscribe();
    loop {
        if timeout(LIMIT, heard.changed()).await.is_ok() {
            continue;
        }
        let Some(mut health) = heard.borrow().clone() else { continue };
        for gpu in health.gpus.iter_mut().filter(|gpu| gpu.trouble.is_empty()) {
            gpu.trouble = format!(
                "the driver has not answered for {} s; check `nvidia-smi`, and restart the machine if it hangs",
                LIMIT.as_secs()
            );
            gpu.lets_tasks_finish = true;
        }
        let _ = events.send(Event::GpuHealth(health)).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_monitor_cordons_the_healthy_gpus() {
        let (heard, (events, mut received)) = (Heard::default(), crate::events::queue());
        let gpu = |trouble: &str| v1::GpuTrouble { trouble: trouble.into(), ..Default::default() };
        let check = async {
            sleep(3 * LIMIT).await; // The monitor is paused.
            for _ in 0..5 {
                sleep(LIMIT / 3).await;
                heard.send_replace(Some(v1::GpuHealth { gpus: vec![gpu(""), gpu("XID 79")] }));
            }
            let last = Instant::now();
            let Some(Event::GpuHealth(health)) = received.recv().await else { panic!("no report") };
            assert_eq!((last.elapsed(), &health.gpus[1]), (LIMIT, &gpu("XID 79")));
            assert!(
                health.gpus[0].lets_tasks_finish && health.gpus[0].trouble.contains("not answered")
            );
        };
        tokio::select! {
            () = guard(&heard, &events) => {}
            () = check => {}
        }
    }
}
