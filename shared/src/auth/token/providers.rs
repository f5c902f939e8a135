//! Tokens with the layouts of common identity providers, and the settings that the manual gives for each.

use serde_json::{Value, json};

use super::tests::{Issuer, NOW, rules};
use super::{Principal, Refusal, Rules, explain};
use crate::auth::{Role, Target};
use crate::key::EntityKey;

const ENTRA: &str = "https://login.test/{tenantid}/v2.0";
const TENANT: &str = "3c1d7b90-52ae-4f68-b0d4-91e6a8f27c35";

fn check(issuer: &str, audience: &str, claims: &[(&str, &str)], mut token: Value) -> Result<Principal, Refusal> {
    let rules = Rules {
        issuer: issuer.to_owned(),
        audiences: vec![audience.to_owned()],
        default_roles: vec!["use".to_owned(), "write:user:{name}".to_owned()],
        claims: claims.iter().map(|(name, path)| ((*name).to_owned(), (*path).to_owned())).collect(),
        ..rules()
    };
    let issuer = issuer.replace("{tenantid}", TENANT);
    (token["iss"], token["iat"], token["exp"]) = (json!(issuer), json!(NOW as i64), json!(NOW as i64 + 300));
    let signer = Issuer::new();
    rules.check(
        signer.sign(&json!({"alg": "ES256", "typ": "JWT", "kid": "ec"}), &token).as_bytes(),
        &signer.key_set(),
        NOW,
    )
}

/// The user has the default roles alone, whatever its claims say, and kinds see only the named claims.
#[track_caller]
fn assert_user(user: &Principal, subject: &str, claims: &Value) {
    let may_write = |id: &str| user.grants.allow(Role::Write, Target::Entity(&EntityKey::new("user", id).unwrap()));
    assert_eq!(*user.name, format!("jwt:{subject}"));
    assert!(may_write(subject) && !may_write(&format!("{subject}2")));
    assert!(user.grants.roles(&EntityKey::new("room", "a").unwrap()).contains("use"));
    assert!(user.is_end_user && !user.grants.allow(Role::Read, Target::Kind("room")));
    assert_eq!(&serde_json::from_str::<Value>(user.claims.as_json()).unwrap(), claims);
}

#[test]
fn auth0_tokens_work() {
    let token = json!({
        "sub": "auth0|64f1c2", "aud": ["https://api.shop.test", "https://shop.eu.auth0.test/userinfo"], "azp": "a1B2",
        "scope": "openid read:orders write", "permissions": ["refund:orders"], "https://shop.test/roles": ["admin"],
    });
    let claims = [("roles", "https://shop.test/roles"), ("permissions", "permissions")];
    let user = check("https://shop.eu.auth0.test/", "https://api.shop.test", &claims, token).unwrap();
    assert_user(&user, "auth0|64f1c2", &json!({"roles": ["admin"], "permissions": ["refund:orders"]}));
}

#[test]
fn keycloak_tokens_work() {
    let subject = "8d3f6a52-1c0e-4b7d-9a41-5e2f0c7b9d13";
    let token = json!({
        "sub": subject, "aud": ["shop", "account"], "typ": "Bearer", "azp": "shop-web", "acr": "1",
        "realm_access": {"roles": ["offline_access", "staff"]}, "resource_access": {"account": {"roles": ["view-profile"]}},
        "scope": "email profile", "email_verified": true, "preferred_username": "alice",
    });
    let claims =
        [("roles", "realm_access.roles"), ("verified", "email_verified"), ("team", "resource_access.shop.roles")];
    let user = check("https://id.test/realms/shop", "shop", &claims, token).unwrap();
    assert_user(&user, subject, &json!({"roles": ["offline_access", "staff"], "verified": true}));
}

#[test]
fn unverified_addresses_are_withheld() {
    let paths = [("email", "email"), ("login", "preferred_username"), ("phone", "phone_number"), ("work", "job.email")];
    let shown = |flag: Option<Value>| {
        let mut token = json!({
            "sub": "s", "aud": "a", "email": "Bob@shop.test", "preferred_username": "bob@shop.test", "phone_number": "+15550100",
            "job": {"email": "bob@work.test"},
        });
        if let Some(flag) = flag {
            token["email_verified"] = flag.clone();
            token["phone_number_verified"] = flag.clone();
            token["job"]["email_verified"] = flag;
        }
        let claims = check("i", "a", &paths, token).unwrap().claims;
        paths.map(|(name, _)| claims.get(name).is_some())
    };

    for flag in [None, Some(json!(true)), Some(json!("true"))] {
        assert_eq!(shown(flag.clone()), [true; 4], "{flag:?}");
    }
    for flag in [json!(false), json!("false"), Value::Null] {
        assert_eq!(shown(Some(flag.clone())), [false; 4], "{flag}");
    }
}

#[test]
fn firebase_tokens_work() {
    let subject = "Zk3qT9bXw2RrYp7LmN0aVc5sHd81";
    let token = json!({
        "sub": subject, "user_id": subject, "aud": "shop-1a2b3", "auth_time": 1_899_999_000, "admin": true,
        "firebase": {"identities": {"email": ["alice@shop.test"]}, "sign_in_provider": "password"},
    });
    let claims = [("admin", "admin"), ("provider", "firebase.sign_in_provider")];
    let user = check("https://securetoken.google.com/shop-1a2b3", "shop-1a2b3", &claims, token).unwrap();
    assert_user(&user, subject, &json!({"admin": true, "provider": "password"}));
}

#[test]
fn supabase_tokens_work() {
    let subject = "0b1f4c7e-6a2d-4e95-8c30-d7a9e1f25b64";
    let token = json!({
        "sub": subject, "aud": "authenticated", "role": "authenticated", "aal": "aal1", "is_anonymous": false,
        "app_metadata": {"provider": "email", "roles": ["staff"]}, "user_metadata": {"roles": ["admin"]},
        "amr": [{"method": "password", "timestamp": 1_899_999_000}],
    });
    let user = check("https://abcd.supabase.test/auth/v1", "authenticated", &[("roles", "app_metadata.roles")], token);
    assert_user(&user.unwrap(), subject, &json!({"roles": ["staff"]}));
}

#[test]
fn clerk_tokens_work() {
    let of = |origin: &str| {
        let token = json!({"sub": "user_2x9", "azp": origin, "sid": "sess_2y1", "fva": [7, -1], "v": 2});
        check("https://clerk.shop.test", "https://shop.test", &[], token)
    };
    assert_eq!(&*of("https://shop.test").unwrap().name, "jwt:user_2x9");
    assert_eq!(of("https://other.test"), Err(Refusal::WrongAudience));
}

#[test]
fn cognito_tokens_work() {
    let of = |client: &str| {
        let token = json!({"sub": "5e0c", "client_id": client, "token_use": "access", "cognito:groups": ["staff"]});
        check("https://cognito.test/eu-west-1_a1", "7k2m", &[("roles", "cognito:groups")], token)
    };
    assert_user(&of("7k2m").unwrap(), "5e0c", &json!({"roles": ["staff"]}));
    assert_eq!(of("other"), Err(Refusal::WrongAudience));
}

#[test]
fn entra_tokens_name_their_tenant() {
    let groups = vec![TENANT; 200];
    let of = |tenant: Value| {
        let token =
            json!({"sub": "Qx4", "aud": "app", "azp": "page", "tid": tenant, "groups": groups, "berth": ["admin"]});
        check(ENTRA, "app", &[("groups", "groups"), ("tenant", "tid")], token)
    };
    assert_user(&of(json!(TENANT)).unwrap(), &format!("{TENANT}~Qx4"), &json!({"tenant": TENANT}));
    for other in [json!(TENANT.replace('3', "4")), json!(""), Value::Null] {
        assert_eq!(of(other), Err(Refusal::WrongIssuer));
    }
}

#[test]
fn a_trusted_tenant_grants_roles_and_keeps_its_names() {
    let rules = Rules { issuer: ENTRA.to_owned(), trusted_tenants: vec![TENANT.to_uppercase()], ..rules() };
    for (tenant, is_admin) in [(TENANT.to_owned(), true), (TENANT.replace('3', "4"), false)] {
        let issuer = ENTRA.replace("{tenantid}", &tenant);
        let claims = json!({"iss": issuer, "tid": tenant, "sub": "s", "aud": "berth", "exp": NOW, "berth": ["admin"]});
        let user = rules.check_claims(claims.as_object().unwrap(), None, None, NOW).unwrap();
        let may_write = user.grants.allow(Role::Write, Target::Entity(&EntityKey::new("cart", "a").unwrap()));
        assert_eq!((&*user.name, may_write), (&*format!("jwt:{tenant}~s"), is_admin));
    }
}

#[test]
fn foreign_organizations_cannot_claim_staff() {
    let paths = [("roles", "roles"), ("email", "email"), ("user", "oid"), ("local", "{tenantid}~roles")];
    let rules = Rules {
        issuer: ENTRA.to_owned(),
        trusted_tenants: vec![TENANT.to_owned()],
        claims: paths.map(|(name, path)| (name.to_owned(), path.to_owned())).into(),
        ..rules()
    };
    let shown = |tenant: &str| {
        let claims = json!({
            "iss": ENTRA.replace("{tenantid}", tenant), "tid": tenant, "sub": "s", "oid": "o", "aud": "berth", "exp": NOW,
            "roles": ["staff"], "email": "ann@shop.test",
        });
        let user = rules.check_claims(claims.as_object().unwrap(), None, None, NOW).unwrap();
        serde_json::from_str::<Value>(user.claims.as_json()).unwrap()
    };

    let own = json!({"roles": ["staff"], "email": "ann@shop.test", "user": "o", "local": [format!("{TENANT}~staff")]});
    assert_eq!(shown(TENANT), own);
    let foreign = TENANT.replace('3', "4");
    assert_eq!(shown(&foreign), json!({"user": "o", "local": [format!("{foreign}~staff")]}));
}

#[test]
fn a_tenant_is_a_guid_and_has_its_own_keys() {
    let rules = Rules { issuer: ENTRA.to_owned(), ..rules() };
    let refusal = |tenant: &str, key_issuer| {
        let issuer = ENTRA.replace("{tenantid}", tenant);
        let claims = json!({"iss": issuer, "tid": tenant, "sub": "s", "aud": "berth", "exp": NOW});
        rules.check_claims(claims.as_object().unwrap(), key_issuer, None, NOW).err()
    };
    let own = ENTRA.replace("{tenantid}", TENANT);
    assert_eq!([None, Some(ENTRA), Some(&*own)].map(|key_issuer| refusal(TENANT, key_issuer)), [None; 3]);
    assert_eq!(refusal(&TENANT.replace('3', "4"), Some(&*own)), Some(Refusal::ForeignSigner));
    for tenant in ["common", "{tenantid}", &TENANT.replace('3', "~")] {
        assert_eq!(refusal(tenant, None), Some(Refusal::WrongIssuer), "{tenant}");
    }
}

#[test]
fn the_log_has_the_claims_that_differ() {
    let token =
        Issuer::new().sign(&json!({"alg": "EdDSA"}), &json!({"iss": "x\n".repeat(999), "azp": "a", "sub": "s"}));
    let line = |refusal| explain(refusal, token.as_bytes());
    assert_eq!(line(Refusal::WrongAudience), r#"the token is for another audience; it has azp "a""#);
    let long = line(Refusal::WrongIssuer);
    assert!(long.contains(r#"it has iss "x\nx"#) && long.len() < 300, "{long}");
    assert_eq!(line(Refusal::BadClaim("exp")), "the token's claim exp is missing or malformed");
}

#[test]
fn only_listed_roles_make_a_server() {
    let is_end_user =
        |roles| check("i", "a", &[], json!({"sub": "s", "aud": "a", "berth": roles})).unwrap().is_end_user;
    assert_eq!([&["use:room", "customer"][..], &["read:order"], &["admin"]].map(is_end_user), [true, false, false]);
}

#[test]
fn default_roles_yield_to_access_rules() {
    let may_write = |roles: Value| {
        let user = check("i", "a", &[], json!({"sub": "s", "aud": "a", "berth": roles})).unwrap();
        let grants = user.grants.under_rules(std::sync::Arc::new(["user".to_owned()].into()));
        grants.allow(Role::Write, Target::Entity(&EntityKey::new("user", "s").unwrap()))
    };
    assert!(!may_write(json!([])) && may_write(json!(["write:user"])));
}

#[test]
fn oversized_claims_refuse_the_token() {
    let token = json!({"sub": "s", "aud": "a", "groups": "g".repeat(12 * 1024)});
    assert!(check("i", "a", &[("email", "email")], token.clone()).unwrap().claims.is_empty());
    assert_eq!(check("i", "a", &[("groups", "groups")], token).unwrap_err(), Refusal::LargeClaims);
}
