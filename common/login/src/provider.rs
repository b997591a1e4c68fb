//! Reads an identity provider's discovery document and verifies the tokens that it signs.

use std::{
    fmt::Display,
    str::FromStr as _,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, Validation, decode, decode_header,
    errors::ErrorKind,
    get_current_timestamp,
    jwk::{Jwk, JwkSet, PublicKeyUse},
};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{ProviderTokens, http::Http};

/// How long the provider's keys are kept. A key that the provider has withdrawn is accepted for
/// that long.
const STALE: Duration = Duration::from_secs(3_600);
/// The provider is asked for new keys at most this often. Otherwise every token with a forged
/// signature would cause a request.
const REFRESH: Duration = Duration::from_secs(30);
/// The greatest age of an ID token, which is meant to be used at once. Entra dates its tokens five
/// minutes back.
const FRESH_S: u64 = 600;

/// The provider, and what it has to be asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The URL below which its discovery document lies.
    pub issuer: String,
    /// Rowen's id at the provider, where it is a public client that may use the device flow.
    pub client_id: String,
    /// The scopes that are asked for beside `openid`.
    pub scopes: Vec<String>,
    /// The claim that lists a person's groups.
    pub groups_claim: String,
    /// The claim that names a person's user. If it is set, a login without this claim is rejected.
    pub user_claim: Option<String>,
}

/// Who signed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Person {
    /// The `sub` claim. Only this claim and the issuer identify a person; names can change.
    pub subject: String,
    /// The user name at the provider, else the email address, else the subject.
    pub name: String,
    /// The value of [`Settings::user_claim`], if that is set.
    pub claimed_user: Option<String>,
    /// The person's groups at the provider. `None`: the provider does not name any.
    pub groups: Option<Vec<String>>,
}

/// Why a login failed.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The provider does not answer, or its answer cannot be used.
    #[error("the login provider {issuer}: {why}")]
    Provider {
        /// Its URL.
        issuer: String,
        /// What went wrong.
        why: String,
    },
    /// The login itself is not good: a forged or old token, for example, or a code that was typed
    /// in too late.
    #[error("the login was refused: {0}")]
    Refused(String),
}

/// The discovery document: what is used of it.
#[derive(Debug, Deserialize)]
pub(crate) struct Document {
    issuer: String,
    pub(crate) token_endpoint: String,
    pub(crate) device_authorization_endpoint: Option<String>,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    id_token_signing_alg_values_supported: Vec<String>,
    #[serde(default)]
    pub(crate) code_challenge_methods_supported: Vec<String>,
}

/// The provider's discovery document and keys, as they were last fetched.
#[derive(Debug)]
struct Found {
    at: Instant,
    document: Arc<Document>,
    keys: JwkSet,
}

/// What a token says of a person.
#[derive(Deserialize)]
struct Claims {
    sub: String,
    #[serde(rename = "aud")]
    audience: Audience,
    #[serde(rename = "iat")]
    issued_s: f64,
    #[serde(rename = "azp")]
    party: Option<String>,
    #[serde(flatten)]
    about: About,
}

/// What an ID token says of a person, or what the provider says when it is asked with an access
/// token.
#[derive(Deserialize)]
struct About {
    #[serde(flatten)]
    claims: Map<String, Value>,
}

#[derive(Deserialize)]
struct UserInfo {
    sub: String,
    #[serde(flatten)]
    about: About,
}

impl About {
    fn groups(&self, claim: &str) -> Option<Vec<String>> {
        match self.claims.get(claim)? {
            Value::Array(all) => {
                Some(all.iter().filter_map(Value::as_str).map(str::to_owned).collect())
            }
            Value::String(one) => Some(vec![one.clone()]),
            _ => None,
        }
    }

    fn name(&self) -> Option<String> {
        let email = || self.text("email").filter(|_| self.is_email_verified() != Some(false));
        self.text("preferred_username").or_else(email)
    }

    /// `None` if the provider does not say. Entra has its own claim for this, and Amazon Cognito
    /// sends the Boolean as a string.
    fn is_email_verified(&self) -> Option<bool> {
        let claim = self.claims.get("email_verified").or(self.claims.get("xms_edov"))?;
        Some(*claim == true || *claim == "true")
    }

    fn text(&self, claim: &str) -> Option<String> {
        self.claims.get(claim)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    /// The value of the claim that names the user. An email address counts only if the provider
    /// marks it as verified, because the person could have entered any address.
    fn user(&self, claim: &str, subject: &str) -> Option<String> {
        match claim {
            "sub" => Some(subject.to_owned()),
            "email" if self.is_email_verified() != Some(true) => None,
            claim => self.text(claim),
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

/// A provider of OpenID Connect.
#[derive(Debug)]
pub struct Provider {
    pub(crate) settings: Settings,
    pub(crate) http: Http,
    found: Mutex<Option<Arc<Found>>>,
    /// When the provider was last asked. The lock is held meanwhile, so that there is one request
    /// at a time.
    asked: tokio::sync::Mutex<Option<Instant>>,
}

impl Provider {
    /// A provider that was not asked anything yet.
    pub fn new(settings: Settings) -> Result<Provider, LoginError> {
        let http = Http::new(&settings.issuer).map_err(|error| settings.failed(error))?;
        Ok(Provider {
            settings,
            http,
            found: Mutex::default(),
            asked: tokio::sync::Mutex::default(),
        })
    }

    /// Checks an ID token with the provider's keys and says whom it names. If the token lacks the
    /// groups or the user claim, they are requested from the provider with the access token.
    pub async fn verify(&self, tokens: &ProviderTokens) -> Result<Person, LoginError> {
        let ProviderTokens { id_token: token, access_token } = tokens;
        let refused = |error: jsonwebtoken::errors::Error| LoginError::Refused(error.to_string());
        // Without this, text that is no token at all would be a reason to ask for keys.
        decode_header(token).map_err(refused)?;
        let mut claims = self.claims(token, &*self.find(STALE).await?);
        if matches!(&claims, Err(error) if *error.kind() == ErrorKind::InvalidSignature) {
            claims = self.claims(token, &*self.find(REFRESH).await?); // perhaps a newer key has signed it
        }
        let Claims { sub, about, .. } = self.checked(claims.map_err(refused)?)?;
        if sub.is_empty() {
            return Err(LoginError::Refused("the provider sent an empty `sub` claim".into()));
        }
        let Settings { groups_claim, user_claim, .. } = &self.settings;
        let user = |about: &About| about.user(user_claim.as_ref()?, &sub);
        let lacks_groups = about.groups(groups_claim).is_none();
        let lacks_user = user_claim.is_some() && user(&about).is_none();
        let info = match (lacks_groups || lacks_user) && !access_token.is_empty() {
            true => self.user_info(access_token, &sub).await?,
            false => None,
        };
        let sources = || [&about].into_iter().chain(&info);
        let claimed_user = sources().find_map(user);
        if let (Some(claim), None) = (user_claim, &claimed_user) {
            return Err(LoginError::Refused(format!(
                "the provider sent no verified `{claim}` claim; ask an operator to check \
                 `login.user_claim` and `login.scopes`"
            )));
        }
        Ok(Person {
            name: sources().find_map(About::name).unwrap_or_else(|| sub.clone()),
            groups: sources().find_map(|about| about.groups(groups_claim)),
            claimed_user,
            subject: sub,
        })
    }

    /// What the provider says of a person at its own endpoint, if it has one.
    async fn user_info(&self, access_token: &str, sub: &str) -> Result<Option<About>, LoginError> {
        let document = self.document().await?;
        let Some(url) = &document.userinfo_endpoint else { return Ok(None) };
        let info = self.http.get(url, Some(access_token)).await;
        let info: UserInfo = info.map_err(|error| self.failed(error))?;
        match info.sub == sub {
            true => Ok(Some(info.about)),
            false => Err(LoginError::Refused("the access token belongs to another person".into())),
        }
    }

    /// What the token says, if one of the provider's keys has signed it for Rowen.
    fn claims(&self, token: &str, found: &Found) -> jsonwebtoken::errors::Result<Claims> {
        let header = decode_header(token)?;
        let supported = &found.document.id_token_signing_alg_values_supported;
        let is_supported = supported.iter().any(|name| Algorithm::from_str(name) == Ok(header.alg));
        // HMAC needs a secret that both sides share, and a public client has none.
        if !is_supported || header.alg.family() == AlgorithmFamily::Hmac {
            return Err(ErrorKind::InvalidAlgorithm.into());
        }
        let mut validation = Validation::new(header.alg);
        validation.leeway = 0;
        validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
        validation.set_issuer(&[&found.document.issuer]);
        validation.set_audience(&[&self.settings.client_id]);
        let keys = found.keys.keys.iter();
        let keys = keys.filter(|key| may_have_signed(key, header.kid.as_deref(), header.alg));
        for key in keys.filter_map(|key| DecodingKey::from_jwk(key).ok()) {
            match decode(token, &key, &validation) {
                Err(error) if is_about_the_key(error.kind()) => {}
                decoded => return Ok(decoded?.claims),
            }
        }
        Err(ErrorKind::InvalidSignature.into())
    }

    fn checked(&self, claims: Claims) -> Result<Claims, LoginError> {
        let refused = |why: &str| Err(LoginError::Refused(why.into()));
        let own = &self.settings.client_id;
        let is_for_others = match &claims.audience {
            Audience::One(one) => one != own,
            Audience::Several(all) => all.iter().any(|one| one != own),
        };
        if is_for_others || claims.party.as_ref().is_some_and(|party| party != own) {
            return refused("the ID token is also intended for another application");
        }
        if claims.issued_s as u64 + FRESH_S <= get_current_timestamp() {
            return refused("the ID token is too old; run `rowen login` again");
        }
        Ok(claims)
    }

    /// The provider's discovery document.
    pub(crate) async fn document(&self) -> Result<Arc<Document>, LoginError> {
        Ok(self.find(STALE).await?.document.clone())
    }

    /// The provider and its keys, asked for again if they are older than `at_most`.
    async fn find(&self, at_most: Duration) -> Result<Arc<Found>, LoginError> {
        if let Some(found) = self.found(at_most) {
            return Ok(found);
        }
        let mut asked = self.asked.lock().await;
        let was_asked = asked.is_some_and(|at| at.elapsed() < REFRESH);
        if let Some(found) = self.found(if was_asked { STALE } else { at_most }) {
            return Ok(found);
        }
        *asked = Some(Instant::now());
        let found = Arc::new(self.discover().await?);
        let mut kept = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        *kept = Some(found.clone());
        Ok(found)
    }

    fn found(&self, at_most: Duration) -> Option<Arc<Found>> {
        let found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        found.clone().filter(|found| found.at.elapsed() < at_most)
    }

    async fn discover(&self) -> Result<Found, LoginError> {
        let issuer = &self.settings.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let document: Document =
            self.http.get(&url, None).await.map_err(|error| self.failed(error))?;
        if document.issuer != *issuer {
            return Err(self.failed(format_args!(
                "the discovery document names the issuer {}; set `login.issuer` to that value",
                document.issuer
            )));
        }
        let keys = self.http.get(&document.jwks_uri, None).await;
        let keys = keys.map_err(|error| self.failed(error))?;
        Ok(Found { at: Instant::now(), document: Arc::new(document), keys })
    }

    pub(crate) fn failed(&self, why: impl Display) -> LoginError {
        self.settings.failed(why)
    }
}

impl Settings {
    fn failed(&self, why: impl Display) -> LoginError {
        LoginError::Provider { issuer: self.issuer.clone(), why: why.to_string() }
    }
}

fn may_have_signed(key: &Jwk, id: Option<&str>, algorithm: Algorithm) -> bool {
    let common = &key.common;
    let other_algorithm = common.key_algorithm.is_some_and(|own| own != algorithm.into());
    let is_other = id.is_some_and(|id| common.key_id.as_deref().is_some_and(|own| own != id));
    !is_other && !other_algorithm && common.public_key_use != Some(PublicKeyUse::Encryption)
}

/// Whether another key may succeed where this one failed.
fn is_about_the_key(error: &ErrorKind) -> bool {
    matches!(
        error,
        ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm | ErrorKind::InvalidKeyFormat
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_email_address_names_a_user_only_if_it_is_verified() {
        for (claim, value, is_accepted) in [
            ("email_verified", json!(true), true),
            ("email_verified", json!("true"), true),
            ("xms_edov", json!(true), true),
            ("email_verified", json!(false), false),
            ("email_verified", json!("false"), false),
            ("other", json!(true), false),
        ] {
            let claims = json!({ "email": "ann@example.com", claim: value });
            let about: About = serde_json::from_value(claims).unwrap();
            assert_eq!(about.user("email", "4711").is_some(), is_accepted, "{claim}: {value}");
            assert_eq!(about.name().is_some(), is_accepted || claim == "other", "{claim}: {value}");
        }
    }
}
