//! Tells what the URL of an archive names: a bucket of a cloud, or a folder. A mistyped URL is refused, because as a folder it
//! would quietly keep the backups on the disk that they are to protect. Pure.

use std::path::PathBuf;

use object_store::{ObjectStoreScheme, path};
use url::Url;

/// Schemes that people write, each with the one that is meant.
const SCHEMES: [(&str, &str); 15] = [
    ("s3", "s3"),
    ("s3a", "s3"),
    ("s3n", "s3"),
    ("r2", "s3"),
    ("minio", "s3"),
    ("gs", "gs"),
    ("gcs", "gs"),
    ("az", "az"),
    ("azure", "az"),
    ("azblob", "az"),
    ("abfs", "abfs"),
    ("abfss", "abfss"),
    ("http", "http"),
    ("https", "https"),
    ("file", "file"),
];
/// Domains of the storage services, which begin a URL whose scheme was left out.
const DOMAINS: [&str; 4] = [".amazonaws.com", ".googleapis.com", ".core.windows.net", ".cloudflarestorage.com"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address {
    Folder(PathBuf),
    Bucket { cloud: Cloud, url: Url, folder: path::Path },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cloud {
    /// S3, and every server that speaks like it.
    Amazon,
    Google,
    Azure,
}

/// A text that names no storage.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("it must be s3://BUCKET/FOLDER, gs://BUCKET/FOLDER, az://CONTAINER/FOLDER, or the path of a folder")]
    Unknown,
    #[error("its beginning is mistyped; write {0}")]
    Mistyped(String),
    #[error(
        "`~` and variables are not expanded here; write the whole path, or ./ before a folder that has such a name"
    )]
    Unexpanded,
    #[error(
        "it names a server; write s3://BUCKET/FOLDER and set AWS_ENDPOINT_URL to the server's address, or az://CONTAINER/FOLDER \
         and AZURE_STORAGE_ENDPOINT, or gs://BUCKET/FOLDER; for a folder that has such a name, write ./ before it"
    )]
    Server,
    #[error(
        "it cannot have options after ? or #; set them as environment variables, such as AWS_ENDPOINT_URL, AWS_REGION or \
         AZURE_STORAGE_SAS_TOKEN"
    )]
    Options,
    #[error("it cannot hold credentials; set them as environment variables, such as AWS_ACCESS_KEY_ID")]
    Credentials,
    #[error("its folder has an empty part or a character that is not allowed")]
    Path,
}

impl Address {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        if !text.contains("://") {
            return check_folder(text).map(|()| Self::Folder(text.into()));
        }
        let url = Url::parse(text).map_err(|_| Error::Unknown)?;
        if url.query().is_some() || url.fragment().is_some() {
            return Err(Error::Options);
        }
        let (cloud, folder) = match ObjectStoreScheme::parse(&url) {
            Ok((ObjectStoreScheme::Local, _)) => return url.to_file_path().map(Self::Folder).or(Err(Error::Unknown)),
            Ok((ObjectStoreScheme::AmazonS3, folder)) => (Cloud::Amazon, folder),
            Ok((ObjectStoreScheme::GoogleCloudStorage, folder)) => (Cloud::Google, folder),
            Ok((ObjectStoreScheme::MicrosoftAzure, folder)) => (Cloud::Azure, folder),
            Ok((ObjectStoreScheme::Http, _)) => return Err(Error::Server),
            Err(_) if path::Path::from_url_path(url.path()).is_err() => return Err(Error::Path),
            _ => return Err(respelt(text).map_or(Error::Unknown, Error::Mistyped)),
        };
        // Azure's long form has the container in the place of a user.
        if url.password().is_some() || (cloud != Cloud::Azure && !url.username().is_empty()) {
            return Err(Error::Credentials);
        }
        if url.port().is_some() {
            return Err(Error::Server);
        }
        Ok(Self::Bucket { cloud, url, folder })
    }
}

/// Returns `text` for a message: without the credentials and options that a refused URL may have.
pub(crate) fn without_secrets(text: &str) -> String {
    let text = text.split_once('?').map_or_else(|| text.to_owned(), |(address, _)| format!("{address}?…"));
    let Some((scheme, rest)) = text.split_once("://") else { return text };
    match rest.rsplit_once('@') {
        Some((user, host)) if user.contains(':') => format!("{scheme}://…@{host}"),
        _ => text,
    }
}

/// Refuses a path that was meant as something else. One that begins with `/` or `./` is always a folder.
fn check_folder(text: &str) -> Result<(), Error> {
    let text = text.trim_start_matches([' ', '"', '\'']);
    let first = text.split('/').next().unwrap_or_default();
    let after_colon = first.split_once(':').map(|(_, rest)| rest);
    let is_port = |text: &str| text.len() >= 3 && text.parse::<u16>().is_ok();
    if first.starts_with(['~', '$']) {
        Err(Error::Unexpanded)
    } else if after_colon.is_some_and(is_port) || DOMAINS.iter().any(|domain| first.ends_with(domain)) {
        Err(Error::Server)
    } else if let Some(url) = respelt(text) {
        Err(Error::Mistyped(url))
    } else if text.is_empty()
        || first.starts_with("arn:")
        // A drive of Windows, or the path on another machine as in `host:/backups`.
        || after_colon.is_some_and(|rest| rest.is_empty() || rest.starts_with('\\'))
    {
        Err(Error::Unknown)
    } else {
        Ok(())
    }
}

/// The URL that is meant, if `text` begins with a scheme and then with `:` or `//`.
fn respelt(text: &str) -> Option<String> {
    let (name, rest) = text.split_at(text.find([':', ';', '/'])?);
    let (_, scheme) = SCHEMES.iter().find(|(written, _)| written.eq_ignore_ascii_case(name))?;
    let is_folder = rest.starts_with('/') && !rest.starts_with("//");
    let rest = rest.trim_start_matches([':', ';', '/', '\\']);
    let rest = if rest.is_empty() { "BUCKET/FOLDER" } else { rest };
    let slashes = if *scheme == "file" { "///" } else { "//" };
    (!is_folder).then(|| without_secrets(&format!("{scheme}:{slashes}{rest}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn buckets_and_folders_are_told_apart() {
        for (text, expected, inside) in [
            ("s3://backups/berth/eu/", Cloud::Amazon, "berth/eu"),
            ("S3://backups", Cloud::Amazon, ""),
            ("https://account.r2.cloudflarestorage.com/backups/berth", Cloud::Amazon, "berth"),
            ("gs://backups/berth", Cloud::Google, "berth"),
            ("az://backups/berth", Cloud::Azure, "berth"),
            ("abfss://backups@account.dfs.core.windows.net/berth", Cloud::Azure, "berth"),
        ] {
            let Ok(Address::Bucket { cloud, folder, .. }) = Address::parse(text) else { panic!("{text}") };
            assert_eq!((cloud, folder.as_ref()), (expected, inside), "{text}");
        }
        for text in ["archive", "/mnt/s3:/a", "s3/backups", "./s3:/backups", "./~/a", "../a", "2026-01-31T12:00/a"] {
            assert_eq!(Address::parse(text), Ok(Address::Folder(text.into())));
        }
        assert_eq!(Address::parse("file:///mnt/a%20b"), Ok(Address::Folder("/mnt/a b".into())));
    }

    #[test]
    fn a_mistyped_url_is_refused_with_its_remedy() {
        let meant = |url: &str| Error::Mistyped(url.to_owned());
        for (text, error) in [
            ("s3:/backups/berth", meant("s3://backups/berth")),
            ("s3:backups", meant("s3://backups")),
            ("s3//backups", meant("s3://backups")),
            ("s3;//backups", meant("s3://backups")),
            ("s3:\\\\backups", meant("s3://backups")),
            ("s3:///backups", meant("s3://backups")),
            ("s3://", meant("s3://BUCKET/FOLDER")),
            ("gcs://backups", meant("gs://backups")),
            ("file://mnt/backups", meant("file:///mnt/backups")),
            ("~/backups", Error::Unexpanded),
            ("${HOME}/backups", Error::Unexpanded),
            ("s3://backups?endpoint=http://minio:9000", Error::Options),
            ("s3://backups/a#b", Error::Options),
            ("s3://key:secret@backups", Error::Credentials),
            ("s3://minio:9000/backups", Error::Server),
            ("http://minio:9000/backups", Error::Server),
            ("minio:9000/backups", Error::Server),
            ("10.0.0.1:9000/backups", Error::Server),
            ("backups.s3.amazonaws.com/berth", Error::Server),
            ("s3://backups/a//b", Error::Path),
            ("arn:aws:s3:::backups", Error::Unknown),
            ("nas:/backups", Error::Unknown),
            ("C:\\backups", Error::Unknown),
            ("\"s3://backups\"", Error::Unknown),
            ("memory:///", Error::Unknown),
            ("", Error::Unknown),
        ] {
            assert_eq!(Address::parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn messages_show_no_secret_of_a_url() {
        assert_eq!(without_secrets("az://backups/berth?sig=hunter2"), "az://backups/berth?…");
        assert_eq!(without_secrets("s3://key:hunter/2@backups"), "s3://…@backups");
        assert_eq!(without_secrets("abfs://backups@account/berth"), "abfs://backups@account/berth");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn nothing_that_begins_like_s3_is_a_folder(rest in "[:/@?#a.é\\\\]{0,12}") {
            let text = format!("s3:{rest}");
            prop_assert!(!matches!(Address::parse(&text), Ok(Address::Folder(_))));
        }
    }
}
