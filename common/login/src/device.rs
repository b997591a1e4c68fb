//! The CLI's side of the device authorization flow (RFC 8628). The provider issues a code, the user enters it in a
//! browser, and the provider returns a token. This module does not inspect the token.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use crate::{LoginError, Provider, provider::Document};

const GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";
/// The PKCE challenge method (RFC 7636). Some providers require PKCE in the device flow too.
const S256: &str = "S256";
/// What the standard adds to the pause when the provider finds the client too quick.
const SLOWER: Duration = Duration::from_secs(5);
/// Each failed poll doubles the interval, until it has reached this length.
const MAX_INTERVAL_S: u64 = 40;

/// What has to be typed into a browser.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeviceCode {
    device_code: String,
    user_code: String,
    #[serde(alias = "verification_url")]
    verification_uri: String,
    #[serde(alias = "verification_url_complete")]
    verification_uri_complete: Option<String>,
    #[serde(rename = "expires_in")]
    expires_in_s: u64,
    #[serde(rename = "interval", default = "five")]
    interval_s: u64,
    /// The PKCE code verifier. `None` if the provider does not support PKCE.
    verifier: Option<String>,
}

fn five() -> u64 {
    5
}

/// What the provider answers to a form.
#[derive(Deserialize)]
#[serde(untagged)]
enum Answer<T> {
    Error {
        error: String,
        #[serde(default)]
        error_description: String,
    },
    Good(T),
}

#[derive(Deserialize)]
struct Tokens {
    id_token: Option<String>,
    access_token: Option<String>,
}

/// What the provider signed for a person who has typed the code in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProviderTokens {
    /// The ID token, which says who the person is.
    pub id_token: String,
    /// The access token, with which the provider can be asked for more. Empty: the provider gave
    /// none.
    pub access_token: String,
}

/// The result of asking the provider once.
#[derive(Debug)]
pub enum Poll {
    /// The person has not confirmed the code yet.
    Pending,
    /// The person has signed in.
    Done(ProviderTokens),
}

impl DeviceCode {
    /// The time that the provider requires between two polls, in seconds.
    pub fn interval_s(&self) -> u64 {
        self.interval_s
    }

    /// The URL where the code is typed in.
    pub fn url(&self) -> &str {
        &self.verification_uri
    }

    /// The code.
    pub fn code(&self) -> &str {
        &self.user_code
    }

    /// A URL that has the code in it already, if the provider gives one.
    pub fn direct_url(&self) -> Option<&str> {
        self.verification_uri_complete.as_deref()
    }
}

impl Provider {
    /// Asks for a code that a person has to type in.
    pub async fn begin(&self) -> Result<DeviceCode, LoginError> {
        let document = self.document().await?;
        let none = || {
            self.failed(
                "the device flow is not supported; enable it for Rowen's client at the provider",
            )
        };
        let url = document.device_authorization_endpoint.as_ref().ok_or_else(none)?;
        let scopes = ["openid"].into_iter().chain(self.settings.scopes.iter().map(String::as_str));
        let scopes = scopes.collect::<Vec<_>>().join(" ");
        let mut form = vec![("client_id", self.settings.client_id.as_str()), ("scope", &scopes)];
        let has_pkce = document.code_challenge_methods_supported.iter().any(|one| one == S256);
        let verifier = has_pkce.then(verifier).transpose().map_err(|error| self.failed(error))?;
        let challenge = verifier.as_deref().map(challenge);
        if let Some(challenge) = &challenge {
            form.extend([("code_challenge", challenge.as_str()), ("code_challenge_method", S256)]);
        }
        match self.http.post(url, &form).await.map_err(|error| self.failed(error))? {
            Answer::Good(code) => Ok(DeviceCode { verifier, ..code }),
            Answer::Error { error, error_description } => {
                Err(self.failed(format_args!("{error}: {error_description}")))
            }
        }
    }

    /// Waits until the person has typed it in, and gives what the provider signed.
    pub async fn finish(&self, code: &DeviceCode) -> Result<ProviderTokens, LoginError> {
        let document = self.document().await?;
        let expires_at = Instant::now() + Duration::from_secs(code.expires_in_s);
        let mut interval_s = code.interval_s;
        while Instant::now() < expires_at {
            sleep(Duration::from_secs(interval_s)).await;
            match self.ask_for_token(&document, code).await {
                Ok(answer) => {
                    if let Poll::Done(tokens) = self.interpret(answer, &mut interval_s)? {
                        return Ok(tokens);
                    }
                }
                // The standard wants longer pauses for a provider that does not answer.
                Err(error) => {
                    interval_s *= 2;
                    if Instant::now() + Duration::from_secs(interval_s) > expires_at {
                        return Err(self.failed(error));
                    }
                }
            }
        }
        Err(expired())
    }

    /// Asks once whether the person has confirmed the code.
    pub async fn poll(&self, code: &mut DeviceCode) -> Result<Poll, LoginError> {
        let document = self.document().await?;
        match self.ask_for_token(&document, code).await {
            Ok(answer) => self.interpret(answer, &mut code.interval_s),
            Err(_) if code.interval_s < MAX_INTERVAL_S => {
                code.interval_s = code.interval_s.max(1) * 2;
                Ok(Poll::Pending)
            }
            Err(error) => Err(self.failed(error)),
        }
    }

    fn interpret(&self, answer: Answer<Tokens>, interval_s: &mut u64) -> Result<Poll, LoginError> {
        match answer {
            Answer::Good(Tokens { id_token: Some(id_token), access_token }) => {
                Ok(Poll::Done(ProviderTokens {
                    id_token,
                    access_token: access_token.unwrap_or_default(),
                }))
            }
            Answer::Good(Tokens { id_token: None, .. }) => Err(LoginError::Refused(
                "the provider sent no ID token to identify the user".into(),
            )),
            Answer::Error { error, error_description } => match error.as_str() {
                "authorization_pending" => Ok(Poll::Pending),
                "slow_down" => {
                    *interval_s = interval_s.saturating_add(SLOWER.as_secs());
                    Ok(Poll::Pending)
                }
                "expired_token" => Err(expired()),
                _ => Err(self.failed(format_args!("{error}: {error_description}"))),
            },
        }
    }

    async fn ask_for_token(
        &self,
        document: &Document,
        code: &DeviceCode,
    ) -> Result<Answer<Tokens>, crate::http::HttpError> {
        let client = self.settings.client_id.as_str();
        let mut form =
            vec![("grant_type", GRANT), ("device_code", &code.device_code), ("client_id", client)];
        form.extend(code.verifier.as_deref().map(|verifier| ("code_verifier", verifier)));
        self.http.post(&document.token_endpoint, &form).await
    }
}

fn expired() -> LoginError {
    LoginError::Refused("the code has expired; sign in again".into())
}

fn verifier() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

pub(crate) fn challenge(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(verifier))
}
