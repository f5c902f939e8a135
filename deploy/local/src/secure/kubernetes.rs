//! The command `secrets`: writes all Secrets that deploy/chart/production.yaml names. It never contacts Kubernetes. Keys and
//! certificates are files of the folder, and each is made only if it is missing, so a second run changes no credential.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use berth_shared::seam::{Random, Seams};
use clap::Args;
use serde_json::{Value, json};
use toml_edit::DocumentMut;

use super::certificates::{Authority, Certificate};
use super::files::{self, File};

const OUTPUT: &str = "secrets.json";

/// Writes the Kubernetes Secrets for the chart's production.yaml: API keys, certificates, and the key and credentials of backups.
///
/// A second run with the same folder keeps all keys, and takes up the files that you have edited or replaced.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// Folder to write to. Only you can read the secrets in it.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// The Kubernetes namespace of the cluster.
    #[arg(long, value_name = "NAME", value_parser = namespace)]
    namespace: String,
    /// The host name under which clients reach the cluster, such as api.example.com.
    #[arg(long, value_name = "NAME", value_parser = host)]
    host: String,
    /// TOML file with the variables for the bucket, such as `AWS_ACCESS_KEY_ID = "…"`. It may be empty if pods have an identity.
    #[arg(long, value_name = "FILE")]
    storage: PathBuf,
}

/// The files of the folder, and those that this run adds.
struct Folder<'a> {
    path: &'a Path,
    /// True if an earlier run has finished, so that a cluster may depend on its keys.
    is_used: bool,
    new: Vec<File>,
}

fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}

fn namespace(text: &str) -> Result<String, &'static str> {
    is_dns_label(text)
        .then(|| text.to_owned())
        .ok_or("a namespace has up to 63 lowercase letters, digits and inner hyphens")
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_name = text.contains('.') && text.split('.').all(is_dns_label) && text.parse::<std::net::IpAddr>().is_err();
    is_name
        .then(|| text.to_owned())
        .ok_or("give a DNS name in lower case, without scheme or port, such as api.example.com")
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let (path, shown) = (&arguments.folder, arguments.folder.display());
    let mut folder = Folder { path, is_used: path.join(OUTPUT).exists(), new: Vec::new() };
    let items = secrets(arguments, &mut folder, &*Seams::system().random);
    let items = items.with_context(|| format!("nothing is written to {shown}"))?;
    let text = format!("{:#}\n", json!({ "apiVersion": "v1", "kind": "List", "items": items }));
    folder.new.push(File { path: OUTPUT.into(), text });
    for file in &folder.new {
        super::write(path, file).with_context(|| format!("cannot write {}", path.join(&file.path).display()))?;
    }
    let output = path.join(OUTPUT);
    let (output, count) = (output.display(), items.len());
    let again = if folder.is_used { "If they exist already, use `replace` in place of `create`.\n" } else { "" };
    crate::output::write(&format!(
        "Wrote {count} Secrets. Give them to Kubernetes:\n  kubectl create --filename {output}\n{again}\n\
         Keep a copy of {shown} in a safe place. No backup can be restored without its archive.key.\n"
    ))
    .context("the files are written")?;
    Ok(())
}

fn secrets(arguments: &Arguments, folder: &mut Folder<'_>, random: &dyn Random) -> anyhow::Result<Vec<Value>> {
    let Arguments { namespace, host, .. } = arguments;
    let storage = variables(&arguments.storage)?;
    if !folder.is_used {
        folder.lasting(".gitignore", "*".to_owned())?;
    }
    let mut key = |name: &str| folder.lasting(name, files::random_key(random));
    let (application, operator, metrics) =
        (key(files::APPLICATION_KEY)?, key(files::OPERATOR_KEY)?, key("metrics.key")?);
    let (id, peer, archive) = (key("cluster-id")?, key("peer-secret")?, key("archive.key")?);
    let keys = folder.keys(files::KEYS, &[("application", &application, "write")])?;
    let admin_keys =
        folder.keys("admin-keys.toml", &[("operator", &operator, "admin"), ("metrics", &metrics, "read")])?;
    let authority = folder.lasting(files::AUTHORITY_KEY, Authority::new()?.key)?;
    let authority = Authority::of_key(&authority).context("the authority's key cannot be read")?;
    let trusted = folder.lasting(files::AUTHORITY, authority.certificate.clone())? + "\n";
    let [admin_host, deploy_host] = ["admin", "deploy"].map(|service| format!("berth-{service}.{namespace}.svc"));
    let pod = folder.certificate("pod", authority.issue("berth-nodes")?)?;
    let admin = folder
        .certificate(&admin_host, authority.issue_to_server(&[&admin_host, &deploy_host, "localhost", "127.0.0.1"])?)?;
    let public = folder.certificate(host, authority.issue_to_server(&[host])?)?;

    let secret = |name: &str, entries: Value| {
        let kind = if entries.get("tls.crt").is_some() { "kubernetes.io/tls" } else { "Opaque" };
        // Kubernetes then refuses the key of another folder, with which the backups could not be read.
        let is_fixed = entries.get("archive-key").is_some();
        let metadata = json!({ "name": name, "namespace": namespace });
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": kind, "immutable": is_fixed, "stringData": entries })
    };
    Ok(vec![
        secret(
            "berth-secrets",
            json!({ "cluster-id": id, "peer-secret": peer, "keys.toml": keys, "admin-keys.toml": admin_keys }),
        ),
        secret("berth-keys", json!({ "api-key": application, "admin-key": operator, "metrics-key": metrics })),
        secret("berth-peers", json!({ "tls.crt": pod.certificate, "tls.key": pod.key, "ca.crt": trusted })),
        secret("berth-admin-tls", json!({ "tls.crt": admin.certificate, "tls.key": admin.key, "ca.crt": trusted })),
        secret("berth-ingress", json!({ "tls.crt": public.certificate, "tls.key": public.key })),
        secret("berth-archive", json!({ "archive-key": archive })),
        secret("berth-storage", json!(storage)),
    ])
}

/// Reads the file of `--storage`.
fn variables(path: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    const FORM: &str = "each line needs a name and a text in quotes, as in AWS_REGION = \"eu-west-1\"";
    let shown = path.display();
    let text = super::read(path)?.with_context(|| format!("{shown} does not exist"))?;
    let document = toml(&text).map_err(|line| anyhow!("{shown}, line {line}: {FORM}"))?;
    let mut variables = BTreeMap::new();
    for (name, value) in document.iter() {
        let is_name = name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
        ensure!(is_name, "{shown}: {name} is not the name of a variable, which has capital letters, digits and _");
        let value = value.as_str().with_context(|| format!("{shown}: {name}: {FORM}"))?;
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(variables)
}

/// The error is only the number of a line, because the library's message would quote a secret.
fn toml(text: &str) -> Result<DocumentMut, usize> {
    text.parse().map_err(|error: toml_edit::TomlError| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        before.filter(|byte| *byte == b'\n').count() + 1
    })
}

impl Folder<'_> {
    /// The contents of a file that only the first run may create, without white space around them.
    fn lasting(&mut self, name: &str, first: String) -> anyhow::Result<String> {
        if let Some(text) = super::read(&self.path.join(name))? {
            ensure!(!text.trim().is_empty(), "{name} is empty; put its contents back");
            return Ok(text.trim().to_owned());
        }
        ensure!(!self.is_used, "{name} is missing, and a new one would not fit the cluster; put it back");
        let trimmed = first.trim().to_owned();
        self.new.push(File { path: name.into(), text: if first.ends_with('\n') { first } else { first + "\n" } });
        Ok(trimmed)
    }

    /// A file of API keys, to which the user may add more. It begins with these names, keys and roles.
    fn keys(&mut self, name: &str, keys: &[(&str, &str, &str)]) -> anyhow::Result<String> {
        let entries = keys.iter().map(|(name, key, role)| files::key_entry(name, &files::hash(key), role));
        let text = self.lasting(name, entries.collect())?;
        // Running pods read the new file too, and none would start again with a wrong one.
        berth_shared::auth::check_keys_file(text.as_bytes()).map_err(|why| anyhow!("{name}: {why}"))?;
        Ok(text + "\n")
    }

    /// The files `NAME.crt` and `NAME.key`, or `fresh` if both are missing.
    fn certificate(&mut self, name: &str, fresh: Certificate) -> anyhow::Result<Certificate> {
        let (certificate_file, key_file) = (format!("{name}.crt"), format!("{name}.key"));
        match (super::read(&self.path.join(&certificate_file))?, super::read(&self.path.join(&key_file))?) {
            (Some(certificate), Some(key)) => {
                let checked = berth_shared::net::tls::check_pair(certificate.as_bytes(), key.as_bytes());
                checked.map_err(|why| anyhow!("{certificate_file} and {key_file}: {why}"))?;
                Ok(Certificate { certificate, key })
            }
            (None, None) => {
                self.new.push(File { path: certificate_file.into(), text: fresh.certificate.clone() });
                self.new.push(File { path: key_file.into(), text: fresh.key.clone() });
                Ok(fresh)
            }
            _ => Err(anyhow!(
                "one of {certificate_file} and {key_file} is missing; put it back, or delete both for new ones"
            )),
        }
    }
}
