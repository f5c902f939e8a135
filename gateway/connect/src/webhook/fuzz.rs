//! The fuzz entry point for the headers, bodies and templates of incoming webhooks; see `loadtests/fuzz`.

use std::time::Duration;

use http::{HeaderMap, HeaderValue};

use super::sender::{Layout, Sender};
use super::signature::{
    Claim, GITHUB_EVENT, GITHUB_ID, GITHUB_SIGNATURE, ID, Keys, SIGNATURE, STRIPE_SIGNATURE, Scheme, TIMESTAMP,
};

/// Takes the lines of the data as id, timestamp, signature and body. Panics if they pass without our signature, or fail with it.
pub fn headers(data: &[u8]) {
    let keys = Keys::parse("whsec_ZnV6emluZyBmdXp6aW5nIGZ1enppbmcg").expect("the key is well-formed");
    described(data, &keys);
    let mut lines = data.splitn(4, |byte| *byte == b'\n');
    let mut headers = HeaderMap::new();
    let names: [&[&str]; 3] =
        [&[ID, GITHUB_ID], &[TIMESTAMP, GITHUB_EVENT], &[SIGNATURE, STRIPE_SIGNATURE, GITHUB_SIGNATURE]];
    for (names, line) in names.into_iter().zip(&mut lines) {
        if let Ok(value) = HeaderValue::from_bytes(line) {
            names.iter().for_each(|name| drop(headers.insert(*name, value.clone())));
        }
    }
    let (body, tolerance) = (lines.next().unwrap_or_default(), Duration::from_secs(300));
    for scheme in [Scheme::Standard, Scheme::Stripe, Scheme::GitHub] {
        let claim = Claim::parse(scheme, &headers, 0, tolerance);
        assert!(!claim.is_ok_and(|claim| keys.verify(&claim, body)), "a signature was guessed");
    }
    let Ok(Claim { id: Some(id), .. }) = Claim::parse(Scheme::Standard, &headers, 0, tolerance) else { return };
    let signature = keys.sign(id, headers[TIMESTAMP].to_str().expect("it was parsed"), body);
    headers.insert(SIGNATURE, signature.parse().expect("a signature is a header"));
    assert!(Claim::parse(Scheme::Standard, &headers, 0, tolerance).is_ok_and(|claim| keys.verify(&claim, body)));
}

/// Takes the lines of the data as template, content type, credential and body. Panics if they pass.
fn described(data: &[u8], keys: &Keys) {
    let mut lines = data.splitn(4, |byte| *byte == b'\n');
    let [template, media, credential, body] = [(); 4].map(|()| lines.next().unwrap_or_default());
    let media = if media.len().is_multiple_of(2) { &b"application/x-www-form-urlencoded"[..] } else { media };
    let request = http::Request::post("/").header("content-type", media).header("authorization", credential).body(());
    let Ok((head, ())) = request.map(http::Request::into_parts) else { return };
    let settings = serde_json::json!({
        "algorithm": "sha1", "encoding": "base64", "header": "authorization", "signed": String::from_utf8_lossy(template),
    });
    let hmac = serde_json::from_value(settings).ok().map(|hmac| Sender::Hmac(hmac, Layout::default()));
    for sender in hmac.into_iter().chain([Sender::Basic(Layout::default())]) {
        let record = sender.admit(keys, &head, 0).and_then(|admitted| admitted.record(keys, &head, body));
        assert!(record.is_err(), "a credential was guessed");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("webhook_headers", super::headers);
    }

    #[test]
    fn odd_headers_never_pass() {
        for timestamp in ["0", "-300", "+7", "-9223372036854775808", "99999999999999999999", ""] {
            for signature in ["v1,", "v1", " v1,AAAA  v1,=", "v1,\u{e9}", "t=0,v1=,v1=zz,t", "sha256=0"] {
                super::headers(format!("a.b\n{timestamp}\n{signature}\n{{}}").as_bytes());
            }
        }
    }
}
