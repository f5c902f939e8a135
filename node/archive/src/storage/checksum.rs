//! Adds `Content-MD5` to uploads to S3, because a bucket with Object Lock refuses those without a checksum. `object_store` offers
//! only the `x-amz-checksum-*` headers, which several other servers that speak S3 refuse. A request is signed again afterwards,
//! because its signature must cover the new header.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, header};
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredential};

/// True for a signed upload without a checksum. The sessions of S3 Express have other credentials, and no Object Lock.
pub(super) fn is_missing(request: &Request<Bytes>) -> bool {
    let excludes = |name: &str| name.starts_with("x-amz-checksum-") || name == "x-amz-s3session-token";
    request.method() == Method::PUT
        && region(request).is_some()
        && !request.headers().keys().any(|name| excludes(name.as_str()))
}

/// Returns the request with a checksum and a new signature. Hashes the whole body, and blocks meanwhile.
pub(super) fn add(request: Request<Bytes>, credential: &AwsCredential) -> object_store::Result<Request<Bytes>> {
    let Some(region) = region(&request).map(str::to_owned) else { return Ok(request) };
    let body = request.body().clone();
    let mut request = request.map(Into::into);
    let checksum = HeaderValue::try_from(STANDARD.encode(Md5::digest(&body))).expect("Base64 is valid in a header");
    request.headers_mut().insert("content-md5", checksum);
    let signs_body = request.headers().get("x-amz-content-sha256").is_none_or(|hash| hash != "UNSIGNED-PAYLOAD");
    AwsAuthorizer::new(credential, "s3", &region).with_sign_payload(signs_body).try_authorize(&mut request, None)?;
    Ok(request.map(|_| body))
}

/// The region that a request was signed for, from `Credential=KEY/DATE/REGION/s3/aws4_request`.
fn region(request: &Request<Bytes>) -> Option<&str> {
    let authorization = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?;
    authorization.split_once("/s3/aws4_request")?.0.rsplit('/').next()
}
