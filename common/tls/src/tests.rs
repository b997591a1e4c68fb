//! Tests which certificates each side of a connection accepts or rejects.

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use crate::{Authority, Certificate, Connector, Credentials, Identity, Role, keep_valid};

fn identity(role: Role, name: &str) -> Identity {
    Identity::new(role, name).unwrap()
}

/// Connects a client that sends one byte. Returns the certificate that the server sees, or its
/// error, and the error that the client sees.
async fn meet(
    server: &Credentials,
    client: &Path,
) -> (Result<Option<Certificate>, String>, Option<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let connector = Connector::open(Some(client)).unwrap();
    let accept = async {
        let (stream, _) = listener.accept().await.unwrap();
        let acceptor = TlsAcceptor::from(server.server().unwrap());
        let mut stream = acceptor.accept(stream).await?;
        stream.read_u8().await?;
        let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let peer = peer.map(|der| Certificate::read(der).unwrap());
        stream.write_all(b"x").await?;
        Ok(peer)
    };
    let speak = async {
        let mut stream = connector.stream(&addr).await?;
        stream.write_all(b"x").await?;
        stream.read_u8().await
    };
    let (found, heard): (io::Result<_>, io::Result<u8>) = tokio::join!(accept, speak);
    let found = found.map_err(|error| error.to_string());
    (found, connector.take_refusal().or(heard.err().map(|error| error.to_string())))
}

#[tokio::test]
async fn who_is_let_in() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let authority = Authority::create(&at("ca")).unwrap();
    assert!(Authority::create(&at("ca")).is_err(), "it would void every certificate");
    authority.issue(&identity(Role::Replica, "r1"), 1, &at("replica")).unwrap();
    authority.issue(&identity(Role::Agent, "n1"), 1, &at("agent")).unwrap();
    let replica = Credentials::open(&at("replica")).unwrap();

    let (found, heard) = meet(&replica, &at("agent")).await;
    assert_eq!(found.unwrap().unwrap().identity, identity(Role::Agent, "n1"));
    assert_eq!(heard, None);

    // This folder has only the authority that is trusted. Without a certificate, the client is let
    // in without an identity.
    std::fs::create_dir(at("trust")).unwrap();
    std::fs::copy(at("ca/ca.crt"), at("trust/ca.crt")).unwrap();
    assert_eq!(meet(&replica, &at("trust")).await, (Ok(None), None));

    // This certificate is valid for no time at all.
    authority.issue(&identity(Role::Agent, "n2"), 0, &at("expired")).unwrap();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let (found, heard) = meet(&replica, &at("expired")).await;
    assert!(found.unwrap_err().contains("expired"));
    assert!(heard.unwrap().contains("Expired"));

    // These were issued a moment ago on a machine whose clock is ahead, by a little and by too
    // much.
    for (ahead_s, is_taken) in [(20, true), (600, false)] {
        let theirs = SystemTime::now() + Duration::from_secs(ahead_s);
        authority.issue_at(theirs, &identity(Role::Agent, "n3"), 1, &at("ahead")).unwrap();
        authority.issue_at(theirs, &identity(Role::Replica, "r2"), 1, &at("ahead-r")).unwrap();
        let (found, heard) = meet(&replica, &at("ahead")).await;
        assert_eq!((found.is_ok(), heard.is_none()), (is_taken, is_taken), "{found:?} {heard:?}");
        assert!(is_taken || heard.unwrap().contains("compare the clocks"));
        let (_, heard) = meet(&Credentials::open(&at("ahead-r")).unwrap(), &at("agent")).await;
        assert_eq!(heard.is_none(), is_taken, "{heard:?}");
    }

    // An agent that poses as a replica is not believed, so it learns no operator's secrets.
    let impostor = Credentials::open(&at("agent")).unwrap();
    let (_, heard) = meet(&impostor, &at("agent")).await;
    assert!(heard.unwrap().contains("invalid peer certificate"));

    // This certificate is of another authority with the same name.
    let other = Authority::create(&at("other")).unwrap();
    other.issue(&identity(Role::Agent, "n1"), 1, &at("stranger")).unwrap();
    std::fs::copy(at("ca/ca.crt"), at("stranger/ca.crt")).unwrap();
    let (found, _) = meet(&replica, &at("stranger")).await;
    assert!(found.unwrap_err().contains("invalid peer certificate"));
}

/// A thief of a replica's key cannot pose as the replica to clients that know of the revocation.
#[tokio::test]
async fn a_replica_that_was_revoked_is_left() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::create(&dir.path().join("ca")).unwrap();
    let own = dir.path().join("r1");
    authority.issue(&identity(Role::Replica, "r1"), 1, &own).unwrap();
    let acceptor = TlsAcceptor::from(Credentials::open(&own).unwrap().server().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.unwrap();
            tokio::spawn(async move { while stream.read_u8().await.is_ok() {} });
        }
    });
    let connector = Connector::open(Some(&own)).unwrap();
    let mut stream = connector.stream(&addr).await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let issued_s = Certificate::of_folder(&own).unwrap().issued_s;
    let others = [("replica/r1".into(), issued_s - 1), ("replica/r2".into(), issued_s)].into();
    assert!(connector.distrust(&others) && !connector.distrust(&others));
    stream.write_all(b"x").await.unwrap();
    connector.distrust(&[("replica/r1".into(), issued_s)].into());
    let said = "the certificate of replica/r1 was revoked";
    assert_eq!(stream.write_all(b"x").await.unwrap_err().to_string(), said);
    assert_eq!(connector.stream(&addr).await.err().unwrap().to_string(), said);
}

#[tokio::test]
async fn new_files_are_taken_and_bad_ones_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let authority = Authority::create(&at("ca")).unwrap();
    authority.issue(&identity(Role::Replica, "old"), 1, &at("own")).unwrap();
    let own = Arc::new(Credentials::open(&at("own")).unwrap());
    let before = own.server().unwrap();
    let look = Duration::from_millis(1_050);

    std::fs::write(at("own/tls.crt"), "half a certific").unwrap();
    tokio::time::sleep(look).await;
    assert!(Arc::ptr_eq(&before, &own.server().unwrap()));

    authority.issue(&identity(Role::Replica, "new"), 1, &at("own")).unwrap();
    tokio::time::sleep(look).await;
    assert!(!Arc::ptr_eq(&before, &own.server().unwrap()));
}

#[tokio::test]
async fn a_command_renews_a_certificate_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let authority = Authority::create(&at("ca")).unwrap();
    let agent = identity(Role::Agent, "n1");
    let yesterday = SystemTime::now() - Duration::from_secs(80_000);
    authority.issue_at(yesterday, &agent, 1, &at("own")).unwrap();
    authority.issue(&agent, 365, &at("new")).unwrap();
    let credentials = Arc::new(Credentials::open(&at("own")).unwrap());
    let now_s = yesterday.duration_since(UNIX_EPOCH).unwrap().as_secs() + 80_000;
    let old = credentials.certificate().unwrap();
    assert!(old.is_ending(now_s) && !old.is_ending(now_s - 40_000));
    assert_eq!(old.end(now_s), "the certificate of agent/n1 expires in 6400 s");
    let renew = format!("cp {}/* \"$ROWEN_TLS\"", at("new").display());
    tokio::select! {
        () = keep_valid(credentials.clone(), Some(renew)) => {}
        () = tokio::time::sleep(Duration::from_secs(5)) => {}
    }
    let new = credentials.certificate().unwrap();
    assert_eq!(new.end(now_s), "the certificate of agent/n1 expires in 365 days");
}

#[test]
fn a_secret_replaces_a_readable_file_and_is_private() {
    use std::{fs, os::unix::fs::PermissionsExt};

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    fs::write(&path, "old").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    crate::write_secret(&path, "new").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn expired_certificates_are_recorded_only_if_the_authority_has_signed_them() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let (own, other) =
        (Authority::create(&at("ca")).unwrap(), Authority::create(&at("x")).unwrap());
    let issue = |authority: &Authority, role, name: &str, days| {
        own.issue(&identity(role, name), 1, &at(name)).unwrap();
        let keys = crate::KeyDir(&at(name)).signing_request().unwrap();
        let request = crate::SigningRequest::from_pem(&keys).unwrap();
        let signed = authority.sign(&request, &identity(role, name), 1_000, days).unwrap();
        crate::KeyDir(&at(name)).save_certificate(&signed).unwrap();
    };
    issue(&own, Role::Replica, "r1", 1);
    issue(&own, Role::Replica, "r2", 0);
    issue(&own, Role::Operator, "ann", 1);
    issue(&own, Role::Agent, "expired", 0);
    issue(&other, Role::Agent, "foreign", 0);
    issue(&own, Role::Agent, "valid", 1);
    tokio::time::sleep(Duration::from_millis(1_050)).await; // A certificate is valid during its last second.
    let replica = Credentials::open(&at("r1")).unwrap();
    for (name, is_accepted) in
        [("ann", true), ("expired", false), ("foreign", false), ("valid", true)]
    {
        assert_eq!(meet(&replica, &at(name)).await.0.is_ok(), is_accepted, "{name}");
    }
    let names =
        replica.callers(&|_| true).into_iter().map(|one| one.certificate.identity.to_string());
    assert_eq!(names.collect::<Vec<_>>(), ["agent/expired", "agent/valid", "operator/ann"]);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let connector = Connector::open(Some(&at("ann"))).unwrap();
    for (name, is_expired) in [("r2", true), ("r1", false)] {
        let acceptor = TlsAcceptor::from(Credentials::open(&at(name)).unwrap().server().unwrap());
        let accept = async { acceptor.accept(listener.accept().await.unwrap().0).await.map(drop) };
        let _ = tokio::join!(accept, async { connector.stream(&addr).await?.read_u8().await });
        assert_eq!(connector.failure(&addr), is_expired.then_some(crate::Failure::Expired));
    }
}

#[test]
fn the_key_selects_the_issuer_among_several_cas() {
    let root = tempfile::tempdir().unwrap();
    let [old, new, out] = ["old", "new", "out"].map(|name| root.path().join(name));
    let [old_pem, new_pem] =
        [&old, &new].map(|dir| Authority::create(dir).unwrap().certificate_pem().to_owned());
    let both = format!("{old_pem}\n# The new CA\n{new_pem}").replace('\n', "\r\n");
    crate::KeyDir(&new).save_authority(&both).unwrap();
    Authority::open(&new).unwrap().issue(&identity(Role::Agent, "n1"), 1, &out).unwrap();
    let trust = Credentials::open(&out).unwrap().trust();
    assert_eq!(trust.trusted.iter().position(|ca| Some(*ca) == trust.issuer), Some(1));

    crate::KeyDir(&new).save_authority(&old_pem).unwrap();
    assert!(
        Authority::open(&new)
            .is_err_and(|error| error.to_string().contains("belongs to no certificate"))
    );
}

#[test]
fn a_ca_that_would_lock_clients_out_fails_its_checks() {
    use rcgen::{
        BasicConstraints, CertificateParams, GeneralSubtree, IsCa, KeyPair, NameConstraints,
    };
    let check = |change: fn(&mut CertificateParams), expect: &str| {
        let (dir, key, mut params) = (
            tempfile::tempdir().unwrap(),
            KeyPair::generate().unwrap(),
            CertificateParams::default(),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let files = crate::KeyDir(dir.path());
        files.save_authority(&params.self_signed(&key).unwrap().pem()).unwrap();
        files.save_authority_key(&key.serialize_pem()).unwrap();
        let result = Authority::open(dir.path()).unwrap().verified().and_then(|ca| ca.check());
        assert!(format!("{result:?}").contains(expect), "{result:?}");
    };
    check(|_| {}, "Ok");
    check(|ca| ca.is_ca = IsCa::ExplicitNoCa, "CA:TRUE");
    check(|ca| ca.not_after = rcgen::date_time_ymd(2020, 1, 1), "expired");
    let constrain = |ca: &mut CertificateParams| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example.com".into())];
        ca.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
    };
    check(constrain, "would reject");
}
