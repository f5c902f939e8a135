//! Fuzz entry points for unsigned tokens and for key sets; see `loadtests/fuzz`. They panic when an invariant is violated.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{ALGORITHMS, Claims, KeySet, Rules, SUBJECT_BYTES_MAX, TENANT, choose, explain, text};
use crate::auth::Refusal;

const NOW: f64 = 1_900_000_000.0;
/// Example keys of the standards (RFC 8037, A.2, and RFC 7517, A.1).
const KEYS: &str = r#"{"keys": [
    {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"},
    {"kty": "EC", "crv": "P-256", "kid": "1", "x": "MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4",
     "y": "4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"}
]}"#;

/// Takes the data as a credential; as header, claims and signature of a token, each on a line; as claims with a valid
/// signature; and as a key set.
pub fn token(data: &[u8]) {
    let keys = KeySet::parse(KEYS.as_bytes()).expect("these are keys");
    let rules = Rules {
        trusted_tenants: Vec::new(),
        name: None,
        issuer: "i".to_owned(),
        audiences: vec!["a".to_owned()],
        algorithms: ALGORITHMS.map(|(_, algorithm)| algorithm).to_vec(),
        leeway: Duration::from_secs(60),
        roles_claim: "roles".to_owned(),
        default_roles: vec!["write:user:{name}".to_owned()],
        claims: [("groups".to_owned(), "realm.groups".to_owned())].into(),
    };
    assert!(rules.check(data, &keys, NOW).is_err(), "nobody has signed it");
    let parts: Vec<_> = data.splitn(3, |byte| *byte == b'\n').map(|part| URL_SAFE_NO_PAD.encode(part)).collect();
    let unsigned = parts.join(".").into_bytes();
    assert!(rules.check(&unsigned, &keys, NOW).is_err(), "nobody has signed it");
    let of_tenants = Rules { issuer: format!("i/{TENANT}"), ..rules.clone() };
    assert!(choose([&rules, &of_tenants].into_iter(), &unsigned).unwrap_or(0) < 2);
    let line = explain(Refusal::WrongAudience, &unsigned);
    assert!(line.len() < 4096 && !line.contains('\n'), "the line of the log is bounded");
    if let Ok(claims) = serde_json::from_slice::<Claims>(data) {
        let subject = text(&claims, "sub").unwrap_or_default();
        if let Ok(principal) = rules.check_claims(&claims, None, None, NOW) {
            assert_eq!(*principal.name, format!("jwt:{subject}"));
            assert!((1..=SUBJECT_BYTES_MAX).contains(&subject.len()));
            assert!(claims["exp"].as_f64().is_some_and(|expires| expires + 60.0 > NOW));
        }
        if let Ok(principal) = of_tenants.check_claims(&claims, None, None, NOW) {
            assert_eq!(principal.name.split_once('~').map(|(_, rest)| rest), Some(subject));
        }
    }
    if let Ok(keys) = KeySet::parse(data) {
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256"}"#);
        assert!(rules.check(format!("{header}.e30.e30").as_bytes(), &keys, NOW).is_err(), "that is no signature");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("bearer_token", super::token);
    }
}
