use super::*;
use primacy_core::Incarnation;
use primacy_core::policy::reclone_space::Consent;
use primacy_member::settings::Settings;
use primacy_store::peer::client::Credentials;
use std::sync::mpsc::channel;

fn start() -> (AgentIo, Node) {
    let file = "{scope: x, name: a, restapi: {listen: localhost}, etcd3: {host: localhost}, \
                postgresql: {listen: localhost, data_dir: /d}}";
    let settings = Settings::parse(file).expect("a valid file");
    let node = Node::new(Arc::new(settings.core.clone()), Incarnation(1), Default::default(), None);
    let peers = PeerClient::new("x", watch::channel(Credentials::load(&settings.rest)).1);
    let (status, commands) = StatusHandle::new();
    let channels = Channels {
        commands,
        config_changes: tokio::sync::mpsc::unbounded_channel().1,
        clone_request: CloneRequest::default(),
        poolers: Poolers::default(),
        published: watch::Sender::default(),
    };
    let live = LiveSettings::new(settings);
    (AgentIo::new(status, Directory::default(), live, peers, channels, None, None), node)
}

#[tokio::test]
async fn a_stalled_reader_or_writer_does_not_delay_the_event_loop() {
    let (io, node) = start();
    let status = io.status.clone();
    let directory = io.directory.clone();
    let (stalled, is_stalled) = channel();
    let (stepped, has_stepped) = channel();
    let other = std::thread::spawn(move || {
        let _reading = (status.node.get(), status.notes.get(), directory.get());
        status.disk.writer().update(|_| {
            stalled.send(()).expect("the test waits");
            has_stepped.recv_timeout(Duration::from_secs(20))
        })
    });
    is_stalled.recv().expect("the thread runs");
    io.directory.update(|contents| contents.update_member("b", b"{}"));
    io.stepped(Time(1), &Input::Wake, &node);
    io.tell(Time(1), &Event::EnteredFailsafe);
    let _ = stepped.send(());
    assert_eq!(other.join().expect("no panic"), Ok(()), "the step has waited for the other thread");
    assert!(io.status.node().is_some() && io.published.borrow().member.state == "unknown");
}

#[tokio::test]
async fn only_the_program_announces_procedures() {
    let (io, node) = start();
    io.stepped(Time(1), &Input::Wake, &node);
    assert_eq!(io.published.borrow().member.more["procedures"], true);
    let key = primacy_api::patroni::member(&io.status.overview(), &io.settings.get(), Time(1));
    assert!(!key.more.contains_key("procedures"));
}

#[tokio::test]
async fn clone_options_apply_only_to_an_accepted_request() {
    let (io, _) = start();
    let options = CloneOptions { from_leader: true, delete_for_space: Consent::Always };
    let reinit = |options| io.status.request(Command::Reinit { consent: true }, Some(options));
    for (reply, expected) in [(Reply::Busy, CloneOptions::default()), (Reply::Reinitializes, options)] {
        let node = async {
            let (request, _) = io.next_command().await;
            assert_eq!(io.clone_request.options(), CloneOptions::default());
            io.reply(request, reply.clone());
        };
        assert_eq!(tokio::join!(reinit(options), node).0, Some(reply));
        assert_eq!(io.clone_request.options(), expected);
    }
    io.status.space_wait.writer().set(Some("no space".to_owned()));
    tokio::select! {
        reply = reinit(CloneOptions::default()) => assert_eq!(reply, Some(Reply::Reinitializes)),
        _ = io.next_command() => panic!("the node would refuse this request, because the clone is running"),
    }
    assert_eq!(io.clone_request.options(), CloneOptions { from_leader: false, ..options });
}
