//! Signs in to an endpoint by OAuth 2 client credentials (RFC 6749, section 4.4). Tokens stay in this node's memory, and no error
//! or `Debug` shows one.

use std::fmt;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, header};
use parking_lot::Mutex;
use serde_json::Value;
use url::form_urlencoded::{Serializer, byte_serialize};

use berth_shared::net::outgoing::Client;
use berth_shared::process::config::Environment;
use berth_shared::seam::{BootInstant, Seams};

use super::secret::Secret;
use crate::config::{ClientAuth, OauthConfig};

/// Limits on a request for a token.
const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Least time between two requests for a token, whether it was refused or the endpoint refuses it.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The lifetime of a token whose server names none, and the longest one that is believed.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(300);
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// The codes of RFC 6749, section 5.2. Other text of the server is not logged, because it may quote the secret.
const ERRORS: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

pub(super) struct Tokens {
    config: OauthConfig,
    secret: Secret,
    client: Client,
    /// Held during a request, so that all attempts without a token wait for the same one.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    seams: Seams,
}

#[derive(Default)]
struct State {
    token: Option<Token>,
    /// The token before it, which a stored response may still quote.
    previous: Option<String>,
    /// The end of the last request, and why it has failed.
    asked: Option<(BootInstant, Option<String>)>,
}

struct Token {
    text: String,
    renew_at: BootInstant,
    expires_at: BootInstant,
}

/// A token as its server grants it.
pub(super) struct Granted {
    text: String,
    lifetime: Duration,
}

impl Tokens {
    pub(super) async fn start(
        config: &OauthConfig,
        client: Client,
        environment: &Environment,
        seams: &Seams,
    ) -> Result<Self, String> {
        let secret = Secret::start(&config.client_secret, environment, seams).await;
        let secret = secret.map_err(|cause| format!("oauth.client_secret: {cause}"))?;
        let (turn, state) = Default::default();
        Ok(Self { config: config.clone(), secret, client, turn, state, seams: seams.clone() })
    }

    /// Gets a token, unless there is a fresh one. If that fails, the present one serves until it expires.
    pub(super) async fn renew(&self) -> Result<(), String> {
        let _turn = match self.turn.try_lock() {
            Ok(turn) => turn,
            Err(_) if self.has_token() => return Ok(()),
            Err(_) => self.turn.lock().await,
        };
        let began = self.seams.clock.now();
        if self.state.lock().is_due(began) {
            let granted = self.seams.spawner.timeout(TIMEOUT, self.ask()).await;
            let granted = granted.unwrap_or_else(|| Err(format!("no response within {TIMEOUT:?}")));
            let mut state = self.state.lock();
            state.asked = Some((self.seams.clock.now(), granted.as_ref().err().cloned()));
            if let Ok(Granted { text, lifetime }) = granted {
                let token = Token { text, renew_at: began + lifetime * 3 / 4, expires_at: began + lifetime };
                state.previous = state.token.replace(token).map(|token| token.text);
            }
        }
        let failure = self.state.lock().asked.as_ref().and_then(|(_, failure)| failure.clone());
        match failure.filter(|_| !self.has_token()) {
            Some(cause) => Err(format!("cannot get a token from oauth.token_url: {cause}")),
            None => Ok(()),
        }
    }

    /// The value of the header `Authorization`.
    pub(super) fn authorization(&self) -> Option<HeaderValue> {
        sensitive(&format!("Bearer {}", self.state.lock().token.as_ref()?.text))
    }

    /// Has the token renewed, because the endpoint has refused a request with this header.
    pub(super) fn note_refusal(&self, authorization: &HeaderValue) {
        let is_meant = |token: &&mut Token| authorization.as_bytes().ends_with(token.text.as_bytes());
        if let Some(token) = self.state.lock().token.as_mut().filter(is_meant) {
            (token.renew_at, token.expires_at) = (BootInstant(0), BootInstant(0));
        }
    }

    pub(super) fn secrets(&self) -> Vec<String> {
        let state = self.state.lock();
        let tokens = state.token.iter().map(|token| token.text.clone()).chain(state.previous.clone());
        tokens.chain([self.secret.text()]).collect()
    }

    fn has_token(&self) -> bool {
        self.state.lock().token.as_ref().is_some_and(|token| self.seams.clock.now() < token.expires_at)
    }

    async fn ask(&self) -> Result<Granted, String> {
        let request = self.request().ok_or("the request cannot be built")?;
        let response = self.client.send(request, RESPONSE_BYTES_MAX).await.map_err(|error| error.to_string())?;
        Granted::read(response.status().as_u16(), response.body())
    }

    fn request(&self) -> Option<http::Request<Bytes>> {
        let OauthConfig { token_url, client_id, scope, parameters, client_auth, .. } = &self.config;
        let (mut form, secret) = (Serializer::new(String::new()), self.secret.text());
        form.append_pair("grant_type", "client_credentials").extend_pairs(parameters);
        form.extend_pairs(scope.iter().map(|scope| ("scope", scope)));
        let mut request = http::Request::post(token_url)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::ACCEPT, "application/json");
        match client_auth {
            ClientAuth::Basic => {
                // Section 2.3.1 has both escaped first.
                let [id, secret] = [client_id, &secret].map(|text| byte_serialize(text.as_bytes()).collect::<String>());
                let basic = sensitive(&format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))))?;
                request = request.header(header::AUTHORIZATION, basic);
            }
            ClientAuth::Body => {
                form.append_pair("client_id", client_id).append_pair("client_secret", &secret);
            }
        }
        request.body(form.finish().into()).ok()
    }
}

impl State {
    fn is_due(&self, now: BootInstant) -> bool {
        self.token.as_ref().is_none_or(|token| now >= token.renew_at)
            && self.asked.as_ref().is_none_or(|(at, _)| now.since(*at) >= REQUEST_INTERVAL)
    }
}

impl Granted {
    pub(super) fn read(status: u16, body: &[u8]) -> Result<Self, String> {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        if !(200..300).contains(&status) {
            let code = ERRORS.into_iter().find(|code| json["error"] == *code);
            return Err(format!("status {status}{}", code.map_or_default(|code| format!(", {code}"))));
        }
        let is_token = |text: &&str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let text = json["access_token"].as_str().filter(is_token).ok_or("the response has no access_token")?;
        if json["token_type"].as_str().is_some_and(|name| !name.eq_ignore_ascii_case("bearer")) {
            return Err("the token_type is not Bearer".to_owned());
        }
        // Some servers write the number as a string.
        let seconds = json["expires_in"].as_f64().or_else(|| json["expires_in"].as_str()?.parse().ok());
        let lifetime = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        Ok(Self { text: text.to_owned(), lifetime: lifetime.unwrap_or(LIFETIME_DEFAULT).min(LIFETIME_MAX) })
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

fn sensitive(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some(value)
}
