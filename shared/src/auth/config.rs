//! Authentication settings of a port. Public and admin ports share the same table.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::fetch::{Source, Url, address_of};
use super::grants::Grants;
use super::keys::ApiKey;
use super::token::shown::{IDENTIFYING_CLAIMS, strip_tenant};
use super::token::{ALGORITHMS, TENANT, is_guid};
use crate::process::config::{self, HumanDuration, Validate, allow, nested, within};

/// Maximum length of an issuer's name, which is a part of its users' names.
const NAME_BYTES_MAX: usize = 32;

/// Credentials that a port accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// API keys if any are configured, tokens if an issuer is, both if both are, and `Off` if neither is.
    #[default]
    Auto,
    /// Everybody may do everything.
    Off,
    ApiKeys,
    Jwt,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub mode: Mode,
    /// Permits an open port on an address that other machines can reach.
    pub allow_anonymous: bool,
    /// Roles of callers without a credential, on a port that accepts credentials.
    pub anonymous_roles: Vec<String>,
    pub keys: Vec<ApiKey>,
    /// A file with more keys, read again when it changes.
    pub keys_file: Option<PathBuf>,
    pub jwt: JwtConfig,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JwtConfig {
    /// Required value of the claim `iss`. `{tenantid}` in it stands for the claim `tid`.
    pub issuer: Option<String>,
    /// The issuer that the cluster remembers, if its subjects are the same people at the new one.
    pub replaces: Option<String>,
    /// Required value, or one of the values, of the claim `aud`. In a token without it, of `client_id`, or else of `azp`.
    pub audience: Option<String>,
    /// Values that are accepted in place of `audience`.
    pub other_audiences: Vec<String>,
    /// File with the issuer's public keys (RFC 7517), read again when it changes. Excludes `jwks_url`.
    pub jwks_file: Option<PathBuf>,
    /// Address from which the public keys are fetched. Without it and a file, the issuer's own description names it.
    pub jwks_url: Option<String>,
    /// PEM file with the authorities to trust for these requests. Without it, those of the system.
    pub jwks_ca_file: Option<PathBuf>,
    /// Interval at which the keys are fetched. A token signed with an unknown key triggers a fetch sooner, at most twice a minute.
    pub jwks_refresh: HumanDuration,
    /// Accepted signature algorithms.
    pub algorithms: Vec<String>,
    /// Tolerated difference between clocks.
    pub leeway: HumanDuration,
    /// The claim that lists roles.
    pub roles_claim: String,
    /// With `{tenantid}`: the tenants whose tokens may list roles, and whose claims kinds see as they are.
    pub trusted_tenants: Vec<String>,
    /// Roles that every valid token has, besides those that it lists.
    pub default_roles: Vec<String>,
    /// The claims that kinds may see: for each name, the claim of the token, or the path to it.
    pub claims: BTreeMap<String, String>,
    /// Several issuers by name, in place of all other settings. Each has those for itself.
    pub issuers: BTreeMap<String, JwtConfig>,
}

impl Default for JwtConfig {
    fn default() -> Self {
        Self {
            issuer: None,
            replaces: None,
            audience: None,
            other_audiences: Vec::new(),
            jwks_file: None,
            jwks_url: None,
            jwks_ca_file: None,
            jwks_refresh: HumanDuration::from_secs(300),
            algorithms: ["RS256", "ES256", "EdDSA"].map(str::to_owned).to_vec(),
            leeway: HumanDuration::from_secs(30),
            roles_claim: "berth".to_owned(),
            trusted_tenants: Vec::new(),
            default_roles: Vec::new(),
            claims: BTreeMap::new(),
            issuers: BTreeMap::new(),
        }
    }
}

impl JwtConfig {
    /// The settings of each issuer, with its name unless it is the single one. Never empty.
    pub fn each_issuer(&self) -> impl Iterator<Item = (Option<&str>, &Self)> {
        let named = self.issuers.iter().map(|(name, config)| (Some(name.as_str()), config));
        named.chain(self.issuers.is_empty().then_some((None, self)))
    }

    /// The address at which clients find the issuer's description.
    pub fn issuer_address(&self) -> Option<String> {
        self.issuer.as_deref().map(address_of)
    }

    /// The claim that grants roles. An issuer with `{tenantid}` has one only for its trusted tenants.
    pub fn granting_claim(&self) -> Option<&str> {
        let has_tenants = self.issuer.as_ref().is_some_and(|issuer| issuer.contains(TENANT));
        (!has_tenants || !self.trusted_tenants.is_empty()).then_some(&self.roles_claim)
    }

    /// True if any setting names an issuer or its keys.
    fn is_configured(&self) -> bool {
        self.issuer.is_some() || self.jwks_file.is_some() || self.jwks_url.is_some() || !self.issuers.is_empty()
    }
}

impl Config {
    fn has_keys(&self) -> bool {
        !self.keys.is_empty() || self.keys_file.is_some()
    }

    pub(super) fn takes_keys(&self) -> bool {
        self.mode == Mode::ApiKeys || (self.mode == Mode::Auto && self.has_keys())
    }

    /// True if the port accepts the tokens of an issuer.
    pub fn takes_tokens(&self) -> bool {
        self.mode == Mode::Jwt || (self.mode == Mode::Auto && self.jwt.is_configured())
    }

    /// True if everybody may do everything.
    pub fn is_open(&self) -> bool {
        !self.takes_keys() && !self.takes_tokens()
    }

    /// True if every token, or every anonymous caller, has a role whose reach depends on which kinds have access rules.
    pub fn depends_on_rules(&self) -> bool {
        let mut grants = Grants::parse_anonymous(&self.anonymous_roles).unwrap_or_default();
        for (_, jwt) in self.jwt.each_issuer() {
            // Any subject will do in place of `{name}`.
            grants.add_common(jwt.default_roles.iter().map(String::as_str), "subject");
        }
        !self.is_open() && grants.depends_on_rules()
    }

    /// Settings without effect, each with the reason.
    pub(super) fn without_effect(&self) -> Vec<(&'static str, String)> {
        let why = || match self.mode {
            Mode::Off => "mode is \"off\"".to_owned(),
            Mode::ApiKeys => "mode is \"api-keys\"".to_owned(),
            Mode::Jwt => "mode is \"jwt\"".to_owned(),
            Mode::Auto if self.is_open() => "nobody is asked for a credential".to_owned(),
            Mode::Auto => "there are keys or an issuer".to_owned(),
        };
        let settings = [
            (self.has_keys() && !self.takes_keys(), "the list of API keys"),
            (self.jwt.is_configured() && !self.takes_tokens(), "the table jwt"),
            (self.jwt.audience.is_some() && !self.jwt.is_configured(), "jwt.audience without jwt.issuer"),
            (!self.anonymous_roles.is_empty() && self.is_open(), "anonymous_roles"),
            (self.allow_anonymous && !self.is_open(), "allow_anonymous"),
        ];
        let by_mode = settings.into_iter().filter(|(is_void, _)| *is_void).map(|(_, setting)| (setting, why()));
        let of_any = |holds: fn(&JwtConfig) -> bool| self.jwt.each_issuer().any(|(_, jwt)| holds(jwt));
        let is_not_fetched = of_any(|jwt| jwt.jwks_ca_file.is_some() && jwt.jwks_file.is_some());
        let is_not_read =
            of_any(|jwt| jwt.granting_claim().is_none() && jwt.roles_claim != JwtConfig::default().roles_claim);
        let of_tenants = "with {tenantid}, any organization could assign the roles; list your own in trusted_tenants";
        let claims = self.jwt.check_claims().err().filter(|_| self.takes_tokens());
        let claims = claims.map(|error| ("the table jwt", format!("no token can match: {error}")));
        by_mode
            .chain(claims)
            .chain(is_not_fetched.then(|| ("jwt.jwks_ca_file", "the keys are in jwks_file".to_owned())))
            .chain(is_not_read.then(|| ("jwt.roles_claim", of_tenants.to_owned())))
            .collect()
    }

    /// Refuses an open port on an address that other machines can reach, unless `allow_anonymous` permits it. `key` is the name
    /// of this table and `listen` that of the address.
    pub fn check_exposure(&self, key: &str, listen: &str, address: &str) -> Result<(), config::Error> {
        let anonymous = self.is_open() && !self.allow_anonymous && !config::is_loopback(address);
        let allowed = format!(
            "\"api-keys\" and \"jwt\" where {listen} ({address}) is not a loopback address (set {key}.keys_file or {key}.jwt.issuer), \
             unless {key}.allow_anonymous = true says that everybody who reaches the port may use it"
        );
        allow(!anonymous, &format!("{key}.mode"), "\"off\"", allowed)
    }
}

impl Validate for Config {
    fn validate(&self) -> Result<(), config::Error> {
        let is_admin = self.anonymous_roles.iter().any(|role| role == "admin");
        allow(!is_admin, "anonymous_roles", "\"admin\"", "all roles but admin, which needs a credential")?;
        // With API keys the port works without tokens, so this is only a warning there.
        if self.takes_tokens() && !self.takes_keys() {
            self.jwt.check_claims()?;
        }
        match self.mode {
            Mode::Auto if self.takes_tokens() => nested("jwt", &self.jwt),
            Mode::Auto | Mode::Off => Ok(()),
            Mode::ApiKeys => {
                // The keys themselves are checked when they are loaded, together with those of the file.
                let some = !self.keys.is_empty() || self.keys_file.is_some();
                allow(some, "keys", "[]", "lists of at least one key, or a keys_file, because mode is \"api-keys\"")
            }
            Mode::Jwt => nested("jwt", &self.jwt),
        }
    }
}

impl JwtConfig {
    /// Refuses claims that no token has.
    fn check_claims(&self) -> Result<(), config::Error> {
        for (name, jwt) in self.each_issuer() {
            let key = |key: &str| name.map_or_else(|| format!("jwt.{key}"), |name| format!("jwt.issuers.{name}.{key}"));
            let issuer = jwt.issuer.as_deref().unwrap_or_default();
            let audience = jwt.audience.as_deref().unwrap_or_default();
            let others = jwt.other_audiences.iter().map(|other| ("other_audiences", other.as_str()));
            let texts = [("issuer", issuer), ("audience", audience), ("roles_claim", &jwt.roles_claim)];
            for (setting, text) in texts.into_iter().chain(others) {
                let is_bare = text.trim().trim_matches(['"', '\'']) == text;
                let allowed = "texts as tokens have them, without blanks or quotes around them";
                allow(is_bare, &key(setting), format!("{text:?}"), allowed)?;
            }
            for tenant in &jwt.trusted_tenants {
                let allowed = "values of the claim tid, which are GUIDs, for an issuer with {tenantid}";
                allow(
                    is_guid(tenant) && issuer.contains(TENANT),
                    &key("trusted_tenants"),
                    format!("{tenant:?}"),
                    allowed,
                )?;
            }
            let (key, shown) = (key("issuer"), format!("{issuer:?}"));
            let is_issuer = !issuer.ends_with("/.well-known/openid-configuration");
            allow(is_issuer, &key, &shown, "values of the claim iss, which end before /.well-known/")?;
            let is_whole = !issuer.replace(TENANT, "").contains('{');
            allow(is_whole, &key, &shown, "values of the claim iss, with no other placeholder than {tenantid}")?;
        }
        Ok(())
    }

    /// Refuses a path of `claims` for which kinds would never see a value.
    fn check_tenants_of_claim(&self, name: &str, path: &str) -> Result<(), config::Error> {
        let key = format!("claims.{name}");
        let shown = format!("{path:?}");
        let is_qualified = strip_tenant(path).is_some();
        if !self.issuer.as_ref().is_some_and(|issuer| issuer.contains(TENANT)) {
            return allow(!is_qualified, &key, shown, "paths without {tenantid}, because the issuer has none");
        }

        let is_supplied = is_qualified || !self.trusted_tenants.is_empty() || IDENTIFYING_CLAIMS.contains(&path);
        let allowed = format!(
            "{}, because anybody can found an organization and choose its other claims. List the organizations that may state \
             this claim in trusted_tenants, or write \"{TENANT}~{path}\" for values that begin with their organization",
            IDENTIFYING_CLAIMS.join(", ")
        );
        allow(is_supplied, &key, shown, allowed)
    }

    fn validate_several(&self) -> Result<(), config::Error> {
        let has_no_others = *self == Self { issuers: self.issuers.clone(), ..Self::default() };
        let allowed = "either the settings of a single issuer, or only issuers, where each has all its own settings. Moving an \
                       issuer there changes the names of its users from SUBJECT to NAME~SUBJECT";
        allow(has_no_others, "issuers", "a table beside other settings", allowed)?;
        for (name, jwt) in &self.issuers {
            let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
            let is_name = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain);
            let allowed = format!("names of 1 to {NAME_BYTES_MAX} lowercase letters, digits and underscores");
            allow(is_name, "issuers", format!("{name:?}"), allowed)?;
            let key = format!("issuers.{name}");
            allow(jwt.issuers.is_empty(), &format!("{key}.issuers"), "a table", "the settings of one issuer")?;
            nested(&key, jwt)?;
            let is_alone = self.issuers.values().filter(|other| other.issuer == jwt.issuer).count() == 1;
            let shown = format!("{:?}", jwt.issuer.as_deref().unwrap_or_default());
            let allowed = "issuers that appear once; list further applications in other_audiences";
            allow(is_alone, &format!("{key}.issuer"), shown, allowed)?;
        }
        Ok(())
    }
}

impl Validate for JwtConfig {
    fn validate(&self) -> Result<(), config::Error> {
        if !self.issuers.is_empty() {
            return self.validate_several();
        }
        for (key, value) in [("issuer", &self.issuer), ("audience", &self.audience)] {
            let given = value.as_ref().is_some_and(|value| !value.is_empty());
            allow(given, key, "no value", "texts that are not empty, because tokens are to be taken")?;
        }
        let has_empty = self.other_audiences.iter().any(String::is_empty);
        allow(!has_empty, "other_audiences", "\"\"", "texts that are not empty")?;
        let is_found = self.issuer.as_deref().is_some_and(|issuer| Source::of_issuer(issuer).is_some());
        let (fits, value) = match (&self.jwks_file, &self.jwks_url) {
            (Some(_), Some(_)) => (false, "a value beside jwks_file"),
            (None, None) => (is_found, "no value"),
            _ => (true, ""),
        };
        let allowed = "the address of the key set if there is no jwks_file and the issuer is no https:// address, and no value beside \
                       a jwks_file";
        allow(fits, "jwks_url", value, allowed)?;
        if let Some(url) = &self.jwks_url {
            let allowed = "https:// addresses without a user or password, and http:// ones of this machine alone";
            let shown = if url.contains('@') { "an address with a user".to_owned() } else { format!("{url:?}") };
            allow(Url::parse(url).is_some(), "jwks_url", shown, allowed)?;
        }
        let unknown = self.algorithms.iter().find(|name| !ALGORITHMS.iter().any(|(known, _)| known == name));
        let known = ALGORITHMS.map(|(known, _)| known).join(", ");
        allow(unknown.is_none(), "algorithms", format!("{:?}", self.algorithms), format!("lists of {known}"))?;
        allow(!self.algorithms.is_empty(), "algorithms", "[]", format!("lists of one or more of {known}"))?;
        allow(!self.roles_claim.is_empty(), "roles_claim", "\"\"", "names of claims")?;
        for role in &self.default_roles {
            // Any subject will do in place of `{name}`.
            let is_role = role != "admin" && Grants::parse([role.as_str()], "subject").is_ok();
            let allowed = "all roles but admin, such as \"use\", \"read:product\" and \"write:user:{name}\"";
            allow(is_role, "default_roles", format!("{role:?}"), allowed)?;
        }
        for (name, path) in &self.claims {
            let allowed = "names of claims and paths to them, such as \"realm_access.roles\"";
            allow(!path.is_empty() && path.trim() == path, &format!("claims.{name}"), format!("{path:?}"), allowed)?;
            self.check_tenants_of_claim(name, path)?;
        }
        let seconds = HumanDuration::from_secs;
        within("jwks_refresh", self.jwks_refresh, seconds(30)..=seconds(24 * 3600))?;
        within("leeway", self.leeway, seconds(0)..=seconds(300))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jwt(issuer: &str, audience: &str) -> JwtConfig {
        JwtConfig { issuer: Some(issuer.into()), audience: Some(audience.into()), ..JwtConfig::default() }
    }

    fn several<const N: usize>(issuers: [(&str, JwtConfig); N]) -> JwtConfig {
        JwtConfig { issuers: issuers.map(|(name, jwt)| (name.to_owned(), jwt)).into(), ..JwtConfig::default() }
    }

    #[test]
    fn claims_that_no_token_has_are_refused() {
        let good = jwt("https://id.test/", "shop api");
        good.validate().unwrap();
        for (config, key) in [
            (jwt("https://id.test/.well-known/openid-configuration", "shop"), "issuer"),
            (jwt("https://id.test ", "shop"), "issuer"),
            (jwt("https://id.test/{tenantId}/v2.0", "shop"), "issuer"),
            (JwtConfig { trusted_tenants: vec!["own".into()], ..jwt("{tenantid}", "shop") }, "trusted_tenants"),
            (JwtConfig { other_audiences: vec![String::new()], ..good.clone() }, "other_audiences"),
            (several([("a", jwt("https://id.test", "shop "))]), "issuers.a.audience"),
            (several([("a", JwtConfig { audience: None, ..good.clone() })]), "issuers.a.audience"),
            (several([("a", good.clone()), ("b", good.clone())]), "issuers.a.issuer"),
            (several([("a", several([("b", good.clone())]))]), "issuers.a.issuers"),
            (several([("a~b", good.clone())]), "issuers"),
            (JwtConfig { default_roles: vec!["use".into()], ..several([("a", good.clone())]) }, "issuers"),
            (jwt("https://id.test", "\"shop\""), "audience"),
            (JwtConfig { roles_claim: " roles".into(), ..good.clone() }, "roles_claim"),
            (JwtConfig { default_roles: vec!["admin".into()], ..good.clone() }, "default_roles"),
            (JwtConfig { default_roles: vec!["customer".into()], ..good.clone() }, "default_roles"),
            (JwtConfig { claims: [("roles".into(), String::new())].into(), ..good.clone() }, "claims.roles"),
            (JwtConfig { jwks_url: Some("https://u:hunter2@id.test".into()), ..good }, "jwks_url"),
        ] {
            let error = Config { jwt: config, ..Config::default() }.validate().unwrap_err().to_string();
            assert!(error.starts_with(&format!("jwt.{key}")) && !error.contains("hunter2"), "{error}");
        }
        let beside_keys =
            Config { jwt: jwt("https://id.test", "shop "), keys_file: Some("keys".into()), ..Config::default() };
        assert!(beside_keys.validate().is_ok() && beside_keys.without_effect()[0].1.contains("no token can match"));
    }

    #[test]
    fn claims_of_all_organizations_need_a_declaration() {
        let is_valid = |issuer: &str, path: &str, trusted: &[&str]| {
            let claims = [("claim".to_owned(), path.to_owned())].into();
            let trusted_tenants = trusted.iter().map(|tenant| (*tenant).to_owned()).collect();
            JwtConfig { trusted_tenants, claims, ..jwt(issuer, "shop") }.validate().is_ok()
        };
        let all = "https://id.test/{tenantid}/v2.0";

        assert!(!is_valid(all, "roles", &[]) && !is_valid("https://id.test", "{tenantid}~roles", &[]));
        assert!(is_valid(all, "tid", &[]) && is_valid(all, "{tenantid}~roles", &[]));
        assert!(is_valid(all, "roles", &["3c1d7b90-52ae-4f68-b0d4-91e6a8f27c35"]));
    }

    #[test]
    fn token_settings_without_effect_are_named() {
        let files = JwtConfig { jwks_file: Some("a".into()), jwks_ca_file: Some("b".into()), ..jwt("i", "a") };
        let roles = JwtConfig { roles_claim: "roles".into(), ..jwt("{tenantid}", "a") };
        for (jwt, setting) in [
            (JwtConfig { issuer: None, ..jwt("", "a") }, "jwt.audience"),
            (files, "jwt.jwks_ca_file"),
            (several([("a", roles)]), "jwt.roles_claim"),
        ] {
            let named = Config { jwt, ..Config::default() }.without_effect();
            assert!(named.len() == 1 && named[0].0.starts_with(setting), "{named:?}");
        }
    }
}
