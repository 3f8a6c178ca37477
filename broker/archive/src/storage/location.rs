//! Parses the user's setting for where an archive or a backup is stored: a folder path or `s3://BUCKET/PATH`.

use std::io;
use std::path::Path;

/// A relative path that begins with one of these is refused as a mistyped URL.
const URL_PREFIXES: [&str; 8] = [
    "s3:", "s3a:", "s3;", "s3//", "gs:", "arn:", "http:", "https:",
];

/// The storage backend and the address within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location<'a> {
    /// A folder, which need not exist.
    Folder(&'a Path),
    /// `s3://BUCKET/PATH`.
    S3 {
        /// The bucket's name, never empty.
        bucket: &'a str,
        /// The path within the bucket, exactly as the user wrote it.
        path: &'a str,
    },
}

impl<'a> Location<'a> {
    /// Parses a location. Refuses a folder path that looks like a mistyped URL, since data meant for remote storage
    /// would end up on the local disk.
    pub fn parse(input: &'a str) -> io::Result<Self> {
        let unrecognized_reason = "it is neither a folder nor s3://BUCKET/PATH";
        if let Some(rest) = input.strip_prefix("s3://") {
            return match rest.split_once('/').unwrap_or((rest, "")) {
                ("", _) => Err(invalid_location(input, "it names no bucket")),
                (bucket, path) => Ok(Self::S3 { bucket, path }),
            };
        }
        if input.is_empty() || input.contains("://") {
            return Err(invalid_location(input, unrecognized_reason));
        }
        if resembles_url(&input.trim_start().to_ascii_lowercase()) {
            let why = format!(
                "{unrecognized_reason}. If you mean a folder of this name, write ./{input}"
            );
            return Err(invalid_location(input, &why));
        }
        Ok(Self::Folder(Path::new(input)))
    }

    /// This location as a URL with a percent-encoded path, which is where earlier releases wrote backups. `None` for a
    /// folder, or if no character needs encoding.
    #[must_use]
    pub fn percent_encoded(self) -> Option<String> {
        #[cfg(feature = "s3")]
        if let Self::S3 { bucket, path } = self {
            let encoded = object_store::path::Path::from(path).to_string();
            return encoded
                .contains('%')
                .then(|| format!("s3://{bucket}/{encoded}"));
        }
        None
    }
}

fn resembles_url(path: &str) -> bool {
    let first_segment = path.split('/').next().unwrap_or_default();
    first_segment.ends_with(':')
        || first_segment.ends_with(".amazonaws.com")
        || URL_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

pub(super) fn invalid_location(input: &str, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("{input}: {why}"))
}
