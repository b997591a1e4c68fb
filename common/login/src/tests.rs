//! Tests logins with tokens signed by a test key. An in-process server provides the provider's documents.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use jsonwebtoken::{
    Algorithm, EncodingKey, Header, encode, get_current_timestamp,
    jwk::{Jwk, JwkSet},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::{LoginError, Person, Provider, ProviderTokens, Settings, device::challenge};

/// The provider's first or second key, an Ed25519 key in PKCS #8. It is of no use anywhere else.
fn key(at: usize) -> EncodingKey {
    let head = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    EncodingKey::from_ed_der(&[&head[..], &[at as u8 + 1; 32]].concat())
}

fn name(at: usize) -> String {
    format!("key-{at}")
}

/// How providers differ, set up as docs/guides/access.md says.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Names groups with their path, knows no scope `groups`, and requires PKCE.
    Keycloak,
    /// Dates what it signs five minutes back, names roles in place of groups, and knows no scope
    /// `groups`.
    Entra,
    /// Names groups only when it is asked with the access token.
    Okta,
}

impl Kind {
    fn settings(self, issuer: &str) -> Settings {
        let (scopes, claim) = match self {
            Kind::Keycloak => (vec!["profile"], "groups"),
            Kind::Entra => (vec!["profile"], "roles"),
            Kind::Okta => (vec!["profile", "groups"], "groups"),
        };
        Settings {
            issuer: issuer.into(),
            client_id: "rowen".into(),
            scopes: scopes.into_iter().map(str::to_owned).collect(),
            groups_claim: claim.into(),
            user_claim: None,
        }
    }

    /// The ID token of ann, who is in the group `lab`.
    fn signs(self, issuer: &str, audience: &str, at: usize, good_for_s: i64) -> String {
        let now_s = get_current_timestamp() as i64;
        let mut claims = json!({
            "iss": issuer,
            "aud": [audience],
            "exp": now_s + good_for_s,
            "iat": if self == Kind::Entra { now_s - 300 } else { now_s },
            "sub": "4711",
            "preferred_username": "ann",
            "email": "boss@example.com",
            "email_verified": false,
        });
        match self {
            Kind::Keycloak => claims["groups"] = json!(["/lab", "/chess"]),
            Kind::Entra => claims["roles"] = json!(["lab"]),
            Kind::Okta => {}
        }
        let header = Header { kid: Some(name(at)), ..Header::new(Algorithm::EdDSA) };
        encode(&header, &claims, &key(at)).unwrap()
    }
}

/// Starts a provider and returns its URL. The first request for its keys gets the first key, and
/// all later ones get the second. The code counts as typed in when the token is asked for the
/// second time.
async fn provider(kind: Kind, asked: Arc<AtomicUsize>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let (url, mut asked_for_token) = (issuer.clone(), 0);
    tokio::spawn(async move {
        let mut sent_challenge = None;
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4_096];
            let length = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..length]).into_owned();
            let field = |name: &str| {
                let mut form = form_urlencoded::parse(request.lines().last()?.as_bytes());
                form.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
            };
            let is_waiting = request.starts_with("POST /token") && asked_for_token == 0;
            let status = if is_waiting { "400 Bad Request" } else { "200 OK" };
            let answer = match request.split(' ').nth(1).unwrap() {
                "/keys" => {
                    let newest = asked.fetch_add(1, Ordering::Relaxed).min(1);
                    let mut key = Jwk::from_encoding_key(&key(newest), Algorithm::EdDSA).unwrap();
                    key.common.key_id = Some(name(newest));
                    serde_json::to_value(JwkSet { keys: vec![key] }).unwrap()
                }
                "/device" => {
                    let scope = if kind == Kind::Okta { "profile+groups" } else { "profile" };
                    let form = format!("client_id=rowen&scope=openid+{scope}");
                    assert!(request.contains(&form), "{request}");
                    let method = field("code_challenge_method");
                    assert_eq!(method.as_deref(), (kind == Kind::Keycloak).then_some("S256"));
                    sent_challenge = field("code_challenge");
                    assert_eq!(sent_challenge.is_some(), method.is_some());
                    json!({
                        "device_code": "a secret",
                        "user_code": "ABCD-EFGH",
                        "verification_uri": format!("{url}/type"),
                        "expires_in": 60,
                        "interval": 0,
                    })
                }
                "/token" if is_waiting => {
                    asked_for_token += 1;
                    json!({ "error": "authorization_pending" })
                }
                "/token" => {
                    assert!(request.contains("device_code=a+secret"), "{request}");
                    assert_eq!(field("code_verifier").as_deref().map(challenge), sent_challenge);
                    let id_token = kind.signs(&url, "rowen", 0, 600);
                    json!({ "id_token": id_token, "access_token": "of-ann", "token_type": "Bearer" })
                }
                "/userinfo" => {
                    let is_ann = request.contains("authorization: Bearer of-ann\r\n");
                    let sub = if is_ann { "4711" } else { "1147" };
                    json!({ "sub": sub, "groups": ["lab"], "uid": "alee" })
                }
                _ => json!({
                    "issuer": url,
                    "token_endpoint": format!("{url}/token"),
                    "device_authorization_endpoint": format!("{url}/device"),
                    "jwks_uri": format!("{url}/keys"),
                    "userinfo_endpoint": format!("{url}/userinfo"),
                    "id_token_signing_alg_values_supported": ["none", "HS256", "EdDSA"],
                    "code_challenge_methods_supported":
                        [if kind == Kind::Keycloak { "S256" } else { "plain" }],
                }),
            };
            let body = answer.to_string();
            let head = "content-type: application/json\r\nconnection: close";
            let length = body.len();
            let answer =
                format!("HTTP/1.1 {status}\r\n{head}\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    issuer
}

/// What Keycloak signs, without an access token.
fn signed(issuer: &str, audience: &str, at: usize, good_for_s: i64) -> ProviderTokens {
    let id_token = Kind::Keycloak.signs(issuer, audience, at, good_for_s);
    ProviderTokens { id_token, access_token: String::new() }
}

fn ann(groups: &[&str]) -> Person {
    let groups = Some(groups.iter().map(|group| (*group).to_owned()).collect());
    Person { subject: "4711".into(), name: "ann".into(), claimed_user: None, groups }
}

fn settings(issuer: &str) -> Settings {
    Kind::Keycloak.settings(issuer)
}

#[tokio::test]
async fn only_what_the_provider_signed_for_rowen_is_good() {
    let asked = Arc::new(AtomicUsize::new(0));
    let issuer = provider(Kind::Keycloak, asked.clone()).await;
    let rowen = Provider::new(settings(&issuer)).unwrap();
    let ann = ann(&["/lab", "/chess"]);
    let good = signed(&issuer, "rowen", 0, 600);
    assert_eq!(rowen.verify(&good).await.unwrap(), ann);

    let mut forged = good.clone();
    let last = forged.id_token.pop().unwrap();
    forged.id_token.extend([if last == 'A' { 'Q' } else { 'A' }]);
    for (what, token) in [
        ("signature", forged),
        ("audience", signed(&issuer, "another", 0, 600)),
        ("issuer", signed("http://127.0.0.1:1", "rowen", 0, 600)),
        ("time", signed(&issuer, "rowen", 0, -600)),
        ("form", ProviderTokens { id_token: "rowen_0123".into(), ..good.clone() }),
    ] {
        let refused = rowen.verify(&token).await;
        assert!(matches!(refused, Err(LoginError::Refused(_))), "{what}: {refused:?}");
    }
    assert_eq!(asked.load(Ordering::Relaxed), 1, "its keys are fetched once");

    // The provider has changed its key. Tokens that name an unknown key do not cause a request each
    // time.
    let changed = signed(&issuer, "rowen", 1, 600);
    assert!(rowen.verify(&changed).await.is_err());
    assert_eq!(asked.load(Ordering::Relaxed), 1);
    let fresh = Provider::new(settings(&issuer)).unwrap();
    assert_eq!(fresh.verify(&changed).await.unwrap(), ann);
}

#[tokio::test]
async fn a_code_that_is_typed_in_gives_a_person_with_groups() {
    for (kind, groups) in [
        (Kind::Keycloak, vec!["/lab", "/chess"]),
        (Kind::Entra, vec!["lab"]),
        (Kind::Okta, vec!["lab"]),
    ] {
        let issuer = provider(kind, Arc::default()).await;
        let rowen = Provider::new(kind.settings(&issuer)).unwrap();
        let code = rowen.begin().await.unwrap();
        assert_eq!((code.code(), code.url()), ("ABCD-EFGH", &*format!("{issuer}/type")));
        let tokens = rowen.finish(&code).await.unwrap();
        assert_eq!(rowen.verify(&tokens).await.unwrap(), ann(&groups));
    }
}

#[tokio::test]
async fn groups_are_asked_for_with_ones_own_access_token() {
    let issuer = provider(Kind::Okta, Arc::default()).await;
    let rowen = Provider::new(Kind::Okta.settings(&issuer)).unwrap();
    let with = |access_token: &str| ProviderTokens {
        id_token: Kind::Okta.signs(&issuer, "rowen", 0, 600),
        access_token: access_token.into(),
    };
    assert_eq!(rowen.verify(&with("")).await.unwrap().groups, None, "as older clients send it");
    let refused = rowen.verify(&with("of-ben")).await.unwrap_err();
    assert!(refused.to_string().contains("another person"), "{refused}");
}

#[tokio::test]
async fn a_provider_that_is_not_there_is_named() {
    let gone = Provider::new(settings("http://127.0.0.1:1")).unwrap();
    let error = gone.verify(&signed("http://127.0.0.1:1", "rowen", 0, 600)).await.unwrap_err();
    assert!(error.to_string().starts_with("the login provider http://127.0.0.1:1: "), "{error}");
    assert!(error.to_string().to_lowercase().contains("refused"), "{error}");
}

#[tokio::test]
async fn the_user_claim_is_required_if_it_is_configured() {
    let issuer = provider(Kind::Keycloak, Arc::new(AtomicUsize::new(1))).await;
    let tokens =
        ProviderTokens { access_token: "of-ann".into(), ..signed(&issuer, "rowen", 1, 600) };
    for (claim, expected) in [
        ("preferred_username", Some("ann")),
        ("sub", Some("4711")),
        ("uid", Some("alee")), // only in the UserInfo response
        ("email", None),       // not verified
        ("upn", None),
    ] {
        let settings = Settings { user_claim: Some(claim.into()), ..settings(&issuer) };
        let user = match Provider::new(settings).unwrap().verify(&tokens).await {
            Ok(person) => Some(person.claimed_user.unwrap()),
            Err(LoginError::Refused(_)) => None,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(user.as_deref(), expected, "{claim}");
    }
}

/// The example in RFC 7636, appendix B.
#[test]
fn the_pkce_challenge_matches_the_standard() {
    let verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    assert_eq!(challenge(verifier), "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM");
}
