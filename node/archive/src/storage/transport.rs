//! Carries the requests of `object_store` over our own HTTP client. The library retries a request by the kind of its failure.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::{BodyExt, Full};
use object_store::ClientOptions;
use object_store::aws::AwsCredentialProvider;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use berth_shared::net::outgoing::{self, Client};
use berth_shared::seam::Spawner;

use super::checksum;

/// Time limit for the head of a response, and for each further piece of it. An upload has some megabytes at most.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Size limit of a response.
const RESPONSE_BYTES_MAX: usize = 512 << 20;

/// The HTTP client of one storage. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Client,
    spawner: Spawner,
    /// Set for S3, whose uploads get a checksum and are then signed again.
    credentials: Option<AwsCredentialProvider>,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("no answer within {} s", SILENCE_MAX.as_secs())]
    Late,
    #[error(
        "{0}; the machine's identity was asked for, because no environment variable has credentials for the storage"
    )]
    Identity(outgoing::Error),
}

impl Transport {
    pub(super) fn new(client: Client, spawner: Spawner) -> Self {
        Self { client, spawner, credentials: None }
    }

    /// The same transport, which gives uploads to S3 a checksum and signs them with these credentials.
    pub(super) fn with_checksums(self, credentials: AwsCredentialProvider) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    async fn add_checksum(&self, request: Request<Bytes>) -> object_store::Result<Request<Bytes>> {
        let Some(credentials) = self.credentials.as_ref().filter(|_| checksum::is_missing(&request)) else {
            return Ok(request);
        };
        let credential = credentials.get_credential().await?;
        self.spawner.blocking(move || checksum::add(request, &credential)).await
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let uri = head.uri.clone();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let request =
            self.add_checksum(request).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let answer = self.client.send_until_silent(request, RESPONSE_BYTES_MAX, SILENCE_MAX, self.spawner).await;
        let answer = answer.ok_or_else(|| HttpError::new(HttpErrorKind::Timeout, Failure::Late))?;
        let answer = answer.map_err(|error| failure(&uri, error))?;
        Ok(answer.map(|body| HttpResponseBody::new(Full::new(body).map_err(|never| match never {}))))
    }
}

fn failure(uri: &Uri, error: outgoing::Error) -> HttpError {
    match error {
        outgoing::Error::Connect { .. } if outgoing::is_metadata_service(uri) => {
            HttpError::new(HttpErrorKind::Connect, Failure::Identity(error))
        }
        outgoing::Error::Connect { .. } => HttpError::new(HttpErrorKind::Connect, error),
        outgoing::Error::Interrupted(_) => HttpError::new(HttpErrorKind::Interrupted, error),
        outgoing::Error::Address | outgoing::Error::Refused { .. } | outgoing::Error::Long(_) => {
            HttpError::new(HttpErrorKind::Unknown, error)
        }
    }
}
