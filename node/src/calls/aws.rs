//! Signs requests by AWS Signature Version 4, with the code that also signs those to the archive.

use bytes::Bytes;
use http::Request;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use percent_encoding::{AsciiSet, utf8_percent_encode};

use berth_shared::process::config::Environment;
use berth_shared::seam::Seams;

use super::secret::Secret;
use crate::config::AwsConfig;
use crate::entity::call::ESCAPED;

/// S3 checks a signature against the path with all these escaped, whereas the library signs it as it is.
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/').remove(b'%');

#[derive(Debug)]
pub(super) struct Signer {
    region: String,
    service: String,
    key_id: Secret,
    secret_key: Secret,
    token: Option<Secret>,
}

impl Signer {
    pub(super) async fn start(config: &AwsConfig, environment: &Environment, seams: &Seams) -> Result<Self, String> {
        let named = |name: &'static str| move |cause: String| format!("aws.{name}: {cause}");
        let key_id = Secret::start(&config.access_key_id, environment, seams).await.map_err(named("access_key_id"))?;
        let secret_key = Secret::start(&config.secret_access_key, environment, seams).await;
        let secret_key = secret_key.map_err(named("secret_access_key"))?;
        let token = match &config.session_token {
            Some(token) => Some(Secret::start(token, environment, seams).await.map_err(named("session_token"))?),
            None => None,
        };
        Ok(Self { region: config.region.clone(), service: config.service.clone(), key_id, secret_key, token })
    }

    /// Signs the method, the address, the body, and all headers that the request has so far.
    pub(super) fn sign(&self, mut request: Request<Bytes>) -> Option<Request<Bytes>> {
        if self.service == "s3" {
            let path = utf8_percent_encode(request.uri().path(), ESCAPED_IN_PATH);
            let target = format!("{path}{}", request.uri().query().map_or_default(|query| format!("?{query}")));
            let mut parts = request.uri().clone().into_parts();
            parts.path_and_query = Some(target.parse().ok()?);
            *request.uri_mut() = parts.try_into().ok()?;
        }
        // The library panics on an address that it cannot parse, and on a header that is not UTF-8.
        url::Url::parse(&request.uri().to_string()).ok()?;
        request.headers().values().all(|value| value.to_str().is_ok()).then_some(())?;
        let token = self.token.as_ref().map(Secret::text);
        let credential = AwsCredential { key_id: self.key_id.text(), secret_key: self.secret_key.text(), token };
        let body = request.body().clone();
        let mut request = request.map(Into::into);
        AwsAuthorizer::new(&credential, &self.service, &self.region).try_authorize(&mut request, None).ok()?;
        Some(request.map(|_| body))
    }

    /// S3 quotes the key's id and the session token in its errors.
    pub(super) fn secrets(&self) -> Vec<String> {
        [&self.key_id, &self.secret_key].into_iter().chain(&self.token).map(Secret::text).collect()
    }
}
