//! Says why the archive cannot be written, for `berth status`. The texts are fixed, because the answer of a storage may quote
//! credentials. Pure.

use std::error::Error as _;
use std::{fmt, io, iter};

use berth_shared::process::cause::in_one_line;

use super::Error;

/// Precedes the HTTP status in the library's errors. The type that has the status is private.
const BEFORE_STATUS: &str = "non-2xx status code: ";
/// Error codes of S3, Google and Azure that do not come with 401 or 403, and yet mean bad credentials.
const BAD_CREDENTIALS: [&str; 5] =
    ["ExpiredToken", "InvalidToken", "InvalidIdentityToken", "invalid_grant", "invalid_client"];
const BAD_BUCKET: [&str; 3] = ["NoSuchBucket", "InvalidBucketName", "ContainerNotFound"];
const BAD_REGION: [&str; 2] = ["AuthorizationHeaderMalformed", "redirect without LOCATION"];

/// Why an attempt to write the archive has failed. Refusals come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    NoBucket,
    WrongRegion,
    Denied,
    FolderDenied,
    /// The cluster is a copy, and the archive has its original, or another cluster that is no copy.
    Copy,
    /// Another cluster has held this one's place in the archive since the restore.
    Overtaken,
    /// A cluster that was restored from this one has taken its place in the archive.
    Replaced,
    /// The storage has answered with this HTTP status, which may pass.
    Status(u16),
    Unreachable,
    Folder,
    Other,
}

impl Cause {
    /// True if the storage refuses, or the archive belongs to another cluster, so that waiting does not help.
    pub fn is_refusal(self) -> bool {
        matches!(
            self,
            Self::NoBucket
                | Self::WrongRegion
                | Self::Denied
                | Self::FolderDenied
                | Self::Copy
                | Self::Overtaken
                | Self::Replaced
        )
    }

    pub(super) fn of(error: &Error, is_folder: bool) -> Self {
        let Error::Storage { source, .. } = error else { return Self::Other };
        if is_folder {
            let mut causes = iter::successors(source.source(), |&cause| cause.source());
            return causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map_or(Self::Folder, Self::of_folder);
        }
        Self::of_text(&in_one_line(source))
    }

    pub(super) fn of_folder(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Self::FolderDenied,
            _ => Self::Folder,
        }
    }

    fn of_text(text: &str) -> Self {
        let status = text.split_once(BEFORE_STATUS).and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok());
        let names = |codes: &[&str]| codes.iter().any(|code| text.contains(code));
        match status {
            Some(401 | 403) => Self::Denied,
            Some(400) if names(&BAD_CREDENTIALS) => Self::Denied,
            Some(400 | 404) if names(&BAD_BUCKET) => Self::NoBucket,
            Some(400) | None if names(&BAD_REGION) => Self::WrongRegion,
            Some(status) => Self::Status(status),
            None => Self::Unreachable,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoBucket => "the storage has no such bucket as archive.url names",
            Self::WrongRegion => "the bucket is not in the configured region",
            Self::Denied => "the storage refuses the credentials, or denies them access to archive.url",
            Self::FolderDenied => "the node may not write to the folder that archive.url names",
            Self::Copy => "this cluster is a copy, and archive.url names the archive of its original or of another cluster",
            Self::Overtaken => "another cluster has written to archive.url since this one was restored",
            Self::Replaced => {
                "a cluster that was restored from this one has taken its place in archive.url. Stop this one if it was replaced, \
                 or move the other one's folder away if that was a drill"
            }
            Self::Status(status) => return write!(f, "the storage answers with the status {status}"),
            Self::Unreachable => "the storage cannot be reached, or gives no valid answer",
            Self::Folder => "a folder cannot be used, or its disk is full",
            Self::Other => "an object or the node's own data cannot be read",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_answers_are_refusals() {
        let cases = [
            ("404 Not Found: <Code>NoSuchBucket</Code>", Cause::NoBucket, true),
            ("403 Forbidden: <Code>InvalidAccessKeyId</Code>", Cause::Denied, true),
            ("400 Bad Request: <Code>ExpiredToken</Code>", Cause::Denied, true),
            ("400 Bad Request: <Code>AuthorizationHeaderMalformed</Code>", Cause::WrongRegion, true),
            ("400 Bad Request: <Code>RequestTimeout</Code>", Cause::Status(400), false),
            ("404 Not Found: <Code>NoSuchKey</Code>", Cause::Status(404), false),
            ("503 Service Unavailable: <Code>SlowDown</Code>", Cause::Status(503), false),
        ];
        for (answer, cause, is_refusal) in cases {
            let found = Cause::of_text(&format!("Server returned {BEFORE_STATUS}{answer}"));
            assert_eq!((found, found.is_refusal()), (cause, is_refusal), "{answer}");
        }
        assert_eq!(Cause::of_text("HTTP error: connection refused"), Cause::Unreachable);
    }
}
