//! Tests of the table of streams.

use futures::{FutureExt as _, StreamExt as _};
use rowen_api::v1::{self, ReadLog, StopLog};

use super::{logs::AHEAD, *};

const NODE: NodeId = NodeId(1);

fn stream(came: u64, number: u64, folder: &str) -> (Arc<Connection>, mpsc::Receiver<Item>) {
    let (sender, outgoing) = mpsc::channel(QUEUE);
    let machine = Machine { folder: folder.into(), ..Machine::default() };
    let (view, timing) = (Cluster::default(), crate::config::Timing::default().initial());
    (Connection::new(&view, (NODE, number, came), timing, machine, sender), outgoing)
}

fn is_closed(connection: &Connection) -> bool {
    connection.closed.notified().now_or_never().is_some()
}

#[test]
fn the_newest_stream_of_a_node_replaces_the_others() {
    let sessions = Sessions::new(1);
    let [older, first, resumed, late] =
        [(8, 3), (9, 2), (9, 4), (13, 5)].map(|(came, number)| stream(came, number, "").0);
    assert!(sessions.attach(&first) && !sessions.attach(&older));
    sessions.detach(&older);
    assert!(sessions.get(NODE).is_some() && !is_closed(&first));
    assert!(sessions.attach(&resumed) && is_closed(&first) && !is_closed(&resumed));
    sessions.close();
    assert!(is_closed(&resumed) && !sessions.attach(&late), "the term is over");
}

#[test]
fn a_delayed_hello_is_not_logged_after_a_newer_one() {
    let hello = |boot_id: &str, said_ms| {
        let hello = v1::Hello { boot_id: boot_id.into(), said_ms, ..Default::default() };
        convert::node_report(NODE, &hello).unwrap()
    };
    let sessions = Sessions::new(1);
    assert_eq!(sessions.number_hello(&hello("a", 20)), Some(1));
    assert_eq!(sessions.number_hello(&hello("a", 10)), None);
    assert_eq!(sessions.if_newest(hello("a", 20), drop), Some(()));
    assert_eq!(sessions.number_hello(&hello("a", 30)), Some(2));
    assert_eq!(sessions.if_newest(hello("a", 20), drop), None);
    assert_eq!(sessions.number_hello(&hello("b", 5)), Some(3), "the machine has restarted");
}

#[test]
fn two_machines_with_one_name_are_told_apart() {
    let (sessions, (first, _outgoing)) = (Sessions::new(1), stream(4, 1, "first"));
    assert!(!sessions.is_anothers(NODE, "first"), "none is connected");
    assert!(sessions.attach(&first));
    assert!(!sessions.is_anothers(NODE, "first") && sessions.is_anothers(NODE, "second"));
    sessions.detach(&first);
    assert!(!sessions.is_anothers(NODE, "second"));
}

#[tokio::test]
async fn a_log_on_its_own_connection_waits_for_its_reader() {
    const PIECES: usize = 1_000;
    let (sessions, (connection, _outgoing)) = (Sessions::new(7), stream(4, 1, ""));
    assert!(sessions.attach(&connection));
    let mut log = sessions.read_log(NODE, ReadLog::default()).unwrap();
    assert_eq!((sessions.node_of(log.read), sessions.node_of(1)), (Some(NODE), None));
    let taken = std::cell::Cell::new(0);
    let pieces = (0..PIECES).map(|_| Ok(LogChunk::default()));
    let pieces = futures::stream::iter(pieces).inspect(|_| taken.set(taken.get() + 1));
    let sending = sessions.log_chunks(NODE, log.read, pieces);
    tokio::pin!(sending);
    assert!(futures::poll!(sending.as_mut()).is_pending());
    assert_eq!(taken.get(), AHEAD + 2, "some wait here, and the others with the agent");
    let reading = async {
        let mut read = 0;
        while log.chunks.recv().await.is_some() {
            read += 1;
        }
        read
    };
    assert_eq!(tokio::join!(sending, reading).1, PIECES);
}

#[tokio::test]
async fn an_agent_that_does_not_read_is_disconnected_and_its_logs_end() {
    let (sessions, (connection, _outgoing)) = (Sessions::new(1), stream(4, 1, ""));
    assert!(sessions.attach(&connection));
    let mut log = sessions.read_log(NODE, ReadLog::default()).unwrap();
    (0..2 * QUEUE).for_each(|_| connection.update());
    assert!(!is_closed(&connection), "updates share one slot");
    while connection.send(Kind::StopLog(StopLog { read: 0 })) {}
    assert!(is_closed(&connection));
    assert_eq!(log.chunks.recv().await, None);
    assert!(sessions.read_log(NODE, ReadLog::default()).is_none());
}
