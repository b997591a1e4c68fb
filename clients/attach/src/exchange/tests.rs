//! Plays the workers of a step against an [`Exchange`].

use rowen_api::v1::{Fence, Step, StepRequest};

use super::*;

struct Scene {
    exchange: Exchange,
    links: [Link; 2],
}

impl Scene {
    /// A step with two tasks on each of the workers 3 and 5.
    fn new(keeps_going: bool) -> Scene {
        let request = Request::step("1", StepRequest::default(), Launch::default(), keeps_going);
        let exchange = Exchange::new(request, String::new());
        let mut scene = Scene { exchange, links: [Link::new(2), Link::new(2)] };
        scene.connect(0);
        scene
    }

    fn launched(keeps_going: bool) -> Scene {
        let mut scene = Scene::new(keeps_going);
        scene.say(0, Body::Ready(7));
        scene.say(1, Body::Ready(8));
        scene.heard();
        assert!(matches!(scene.exchange.next_event(), Some(Event::Started { tasks: 4, .. })));
        scene
    }

    fn connect(&mut self, ended_ms: u64) {
        self.exchange.open();
        let worker = |rank| SessionWorker {
            rank,
            node: format!("n{rank}"),
            addr: format!("h{rank}"),
            tasks: 2,
        };
        let step = Some(Step { started_ms: 1, ended_ms, ..Step::default() });
        let opened =
            SessionOpened { workers: [3, 5].map(worker).into(), step, ..Default::default() };
        self.exchange.receive(enter_response::Kind::Opened(opened));
        for at in 0..2 {
            self.deliver(at, Frame { body: Some(Body::Hello(true)), ..Frame::default() });
            self.links[at].rewind();
            self.flush(at);
        }
    }

    fn say(&mut self, at: usize, body: Body) {
        self.links[at].send(body);
        self.flush(at);
    }

    fn flush(&mut self, at: usize) {
        while let Some(frame) = self.links[at].next_frame() {
            self.deliver(at, frame);
        }
    }

    fn deliver(&mut self, at: usize, frame: Frame) {
        self.exchange.receive(enter_response::Kind::Frame(Frame { rank: [3, 5][at], ..frame }));
    }

    /// The new frames that the workers receive, each with its worker's position.
    fn heard(&mut self) -> Vec<(usize, Body)> {
        let mut heard = Vec::new();
        while let Some(enter_request::Kind::Frame(frame)) = self.exchange.next_request() {
            let at = usize::from(frame.rank == 5);
            heard.extend(self.links[at].receive(frame).map(|body| (at, body)));
        }
        heard
    }
}

fn exit(code: i32) -> Exit {
    Exit { code, ..Exit::default() }
}

#[test]
fn a_step_is_launched_when_all_workers_are_ready_with_the_first_workers_port() {
    let mut scene = Scene::new(false);
    scene.say(1, Body::Ready(8));
    assert!(scene.heard().is_empty() && !scene.exchange.has_room());
    scene.say(0, Body::Ready(7));
    let launch = |node| {
        let (hosts, master_addr) = ("h[3,5]".into(), "h3".into());
        let layout = StepLayout {
            tasks_per_node: vec![2, 2],
            node,
            hosts,
            master_addr,
            master_port: 7,
            ranks: vec![3, 5],
        };
        Body::Launch(Launch { layout: Some(layout), ..Launch::default() })
    };
    assert_eq!(scene.heard(), [(0, launch(0)), (1, launch(1))]);
}

#[test]
fn a_step_is_not_launched_without_one_of_its_workers() {
    let mut scene = Scene::new(true);
    scene.say(0, Body::Ready(7));
    scene.deliver(1, Frame { body: Some(Body::Gone("lost".into())), ..Frame::default() });
    assert_eq!(scene.heard(), [(0, Body::Terminate(true))]);
    scene.say(0, Body::Exit(exit(0)));
    scene.connect(2);
    assert_eq!(scene.exchange.ending(), Some(Ending::Interrupted));
}

#[test]
fn a_failed_task_stops_the_others_unless_the_step_keeps_going() {
    let check = |keeps_going, abort, expect: usize| {
        let mut scene = Scene::launched(keeps_going);
        scene.say(1, Body::TaskExit(Exit { abort, ..exit(3) }));
        assert_eq!(scene.heard().len(), expect);
    };
    check(false, false, 2);
    check(true, false, 0);
    check(true, true, 2);
}

#[test]
fn a_barrier_that_waits_for_a_finished_worker_aborts_the_step() {
    let (fence, finish) = ((0, Body::Fence(Fence::default())), (1, Body::Exit(exit(0))));
    for [first, second] in [[fence.clone(), finish.clone()], [finish, fence]] {
        let mut scene = Scene::launched(true);
        scene.say(first.0, first.1);
        assert!(scene.heard().is_empty());
        scene.say(second.0, second.1);
        let abort = Body::TaskExit(Exit { abort: true, ..exit(1) });
        assert_eq!(scene.heard(), [(0, abort), (0, Body::Terminate(true))]);
        let notice = Event::Notice(format!("n5: {}", pmi::describe_missing(2)));
        assert_eq!(scene.exchange.next_event(), Some(notice));
        scene.say(0, Body::Exit(exit(0)));
        scene.connect(2);
        assert_eq!(scene.exchange.ending(), Some(Ending::Exited(1)));
    }
}

#[test]
fn output_is_acknowledged_only_when_it_was_taken_and_is_never_repeated() {
    let mut scene = Scene::launched(false);
    scene.say(1, Body::Data(Data { bytes: b"a".into(), task: 1, stderr: false }));
    scene.heard();
    assert!(!scene.links[1].is_delivered());
    scene.connect(0);
    let output = Event::Output { task: 3, stderr: false, bytes: b"a".into() };
    assert_eq!([scene.exchange.next_event(), scene.exchange.next_event()], [Some(output), None]);
    scene.heard();
    assert!(scene.links[1].is_delivered());
}

#[test]
fn a_step_ends_with_the_highest_code_once_its_end_is_recorded() {
    let mut scene = Scene::launched(true);
    scene.say(0, Body::Exit(exit(9)));
    scene.say(1, Body::Exit(exit(2)));
    assert_eq!(scene.exchange.ending(), None);
    scene.connect(2);
    assert_eq!(scene.exchange.ending(), Some(Ending::Exited(9)));
}
