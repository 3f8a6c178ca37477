//! Creates, reads and rotates the cluster key. The key holds a certificate authority (CA), the secret with which
//! servers sign requests, and the first administrator's password.
//!
//! The file is in Java's properties format. A CA and a secret form a *generation*. During a rotation the file has two
//! generations. Servers accept both, but sign only with the *active* one, which the file calls `used`.

use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use minimq_client::Credentials;
use minimq_common::properties_file::{PropertiesFile, append_pair};
use minimq_common::tell;
use minimq_common::user_text;
use minimq_ops::connection::credentials::{credentials_text, password_in_file};
use minimq_protocol::hex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use ring::rand::{SecureRandom, SystemRandom};

use super::files::{Readers, WriteError, replace_file};

pub(super) const ADMIN: &str = "admin";
const VERSION: &str = "1";
const MAX_FILE_BYTES: u64 = 64 << 10;
const MODE_WORLD_READABLE: u32 = 0o004;
const FILE_HEADER: &str = "# The key of a mini-MQ cluster. Whoever has it may do everything, so keep it on the nodes \
    and in a safe place.\n";

/// The steps of a rotation, in their order. After each one, copy the file to all machines, and restart the nodes one by
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RotationStep {
    /// Add a new key, which nodes accept but do not use yet.
    Accept,
    /// Use the new key, and still accept the old one.
    Use,
    /// Remove the old key.
    Drop,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error(
        "cannot read the key {path}: {source}. Copy it from the machine where `minimq node key` has made it"
    )]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(
        "{path} is no key of a cluster, or is damaged: {reason}. Copy the whole file that `minimq node key` has made"
    )]
    Invalid { path: PathBuf, reason: String },
    #[error("the next step for {path} is `--rotate {next}`")]
    WrongStep { path: PathBuf, next: &'static str },
    #[error("{0}. A new key takes its first password from that file: correct it, or move it away")]
    AdminFile(String),
    #[error("cannot make a key: {0}")]
    Crypto(#[from] rcgen::Error),
}

pub(super) struct Generation {
    id: String,
    pub(super) secret: String,
    certificate: String,
    private_key: KeyPair,
}

impl Generation {
    fn new() -> Result<Self, KeyError> {
        let (id, private_key) = (random_hex::<4>()?, KeyPair::generate()?);
        Ok(Self {
            certificate: ca_params(&id).self_signed(&private_key)?.pem(),
            secret: random_hex::<24>()?,
            id,
            private_key,
        })
    }

    pub(super) fn account(&self) -> String {
        format!("node-{}", self.id)
    }

    pub(super) fn credentials(&self) -> Credentials {
        Credentials::new(self.account(), &self.secret)
    }

    pub(super) fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::new(ca_params(&self.id), &self.private_key)
    }

    fn read(file: &PropertiesFile, prefix: &str) -> Result<Self, String> {
        let value = |name: &str| required(file, &format!("{prefix}.{name}"));
        Ok(Self {
            id: value("id")?,
            secret: value("secret")?,
            certificate: value("certificate")? + "\n",
            private_key: KeyPair::from_pem(&value("privateKey")?)
                .map_err(|error| format!("{prefix}.privateKey: {error}"))?,
        })
    }

    fn write(&self, text: &mut String, prefix: &str) {
        let private_key = self.private_key.serialize_pem();
        for (name, value) in [
            ("id", &self.id),
            ("secret", &self.secret),
            ("certificate", &self.certificate),
            ("privateKey", &private_key),
        ] {
            append_pair(text, &format!("{prefix}.{name}"), value.trim());
        }
    }
}

fn ca_params(id: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("mini-MQ cluster {id}"));
    // The CA may sign no further CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn random_hex<const BYTES: usize>() -> Result<String, rcgen::Error> {
    let mut bytes = [0; BYTES];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| rcgen::Error::RingUnspecified)?;
    Ok(hex::encode(&bytes).to_ascii_lowercase())
}

fn required(file: &PropertiesFile, name: &str) -> Result<String, String> {
    let value = file
        .get(name)
        .map(str::trim)
        .filter(|value| !value.is_empty());
    value
        .map(str::to_owned)
        .ok_or_else(|| format!("it lacks the line `{name}`"))
}

/// The state of a rotation, with the generation that servers accept but do not sign with.
enum Rotation {
    None,
    Next(Generation),
    Previous(Generation),
}

pub(super) struct ClusterKey {
    /// Used only when the cluster creates its first user.
    pub(super) admin_password: String,
    pub(super) active: Generation,
    rotation: Rotation,
}

impl ClusterKey {
    pub(super) fn read_for_node(path: &Path) -> Result<Self, KeyError> {
        let key = Self::read(path)?;
        if std::fs::metadata(path)
            .is_ok_and(|file| file.permissions().mode() & MODE_WORLD_READABLE != 0)
        {
            tell!(
                "warning: every user of this machine can read {0}: run `chmod 600 {0}`",
                path.display()
            );
        }
        Ok(key)
    }

    fn read(path: &Path) -> Result<Self, KeyError> {
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
        read.map_err(|source| KeyError::Read {
            path: path.into(),
            source,
        })?;
        Self::parse(&bytes).map_err(|reason| KeyError::Invalid {
            path: path.into(),
            reason,
        })
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = user_text::read(bytes).map_err(|error| error.to_string())?;
        let file = PropertiesFile::parse(text.as_bytes()).map_err(|error| error.to_string())?;
        let version = required(&file, "version")?;
        if version != VERSION {
            return Err(format!(
                "it has version {version}, which needs a later release"
            ));
        }
        let has_keys_with =
            |prefix: &str| file.entries().any(|entry| entry.key.starts_with(prefix));
        let key = Self {
            admin_password: required(&file, "adminPassword")?,
            active: Generation::read(&file, "used")?,
            rotation: if has_keys_with("next.") {
                Rotation::Next(Generation::read(&file, "next")?)
            } else if has_keys_with("previous.") {
                Rotation::Previous(Generation::read(&file, "previous")?)
            } else {
                Rotation::None
            },
        };
        if required(&file, "checksum")? != checksum(&key.checksummed_text()) {
            return Err("its checksum does not match".to_owned());
        }
        Ok(key)
    }

    fn checksummed_text(&self) -> String {
        let mut text = String::new();
        append_pair(&mut text, "version", VERSION);
        append_pair(&mut text, "adminPassword", &self.admin_password);
        self.active.write(&mut text, "used");
        match &self.rotation {
            Rotation::None => {}
            Rotation::Next(next) => next.write(&mut text, "next"),
            Rotation::Previous(previous) => previous.write(&mut text, "previous"),
        }
        text
    }

    fn to_text(&self) -> String {
        let lines = self.checksummed_text();
        format!("{FILE_HEADER}{lines}checksum={}\n", checksum(&lines))
    }

    pub(super) fn accepted(&self) -> impl Iterator<Item = &Generation> {
        let other = match &self.rotation {
            Rotation::None => None,
            Rotation::Next(other) | Rotation::Previous(other) => Some(other),
        };
        std::iter::once(&self.active).chain(other)
    }

    /// The certificates of the accepted CAs, in PEM.
    pub(super) fn authorities(&self) -> String {
        self.accepted()
            .map(|generation| generation.certificate.as_str())
            .collect()
    }
}

/// Detects a truncated or edited key file, whose only other symptom would be that nodes refuse each other.
fn checksum(lines: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, lines.as_bytes());
    hex::encode(&digest.as_ref()[..8]).to_ascii_lowercase()
}

/// The file with the CA certificates, beside the key file. Clients need it to trust the cluster.
pub(super) fn authorities_file(key: &Path) -> PathBuf {
    key.with_extension("ca.pem")
}

/// The first administrator's account file, beside the key file, for `mqadmin --credentials`.
pub(super) fn admin_file(key: &Path) -> PathBuf {
    key.with_extension("admin.yml")
}

/// The administrator's password for a new cluster key: the one in `admin_file` if that exists, and otherwise a random
/// one. An existing file is never overwritten, because it may hold the only copy of a running cluster's password.
/// Reusing its password makes the file valid for the new cluster too.
fn first_password(admin_file: &Path) -> Result<String, KeyError> {
    if !admin_file.exists() {
        return Ok(random_hex::<16>()?);
    }
    let password = password_in_file(admin_file, ADMIN).map_err(KeyError::AdminFile)?;
    if password != password.trim() {
        return Err(KeyError::AdminFile(format!(
            "the password in {} begins or ends with a blank",
            admin_file.display()
        )));
    }
    Ok(password)
}

/// Creates the key file unless it exists, and the CA and administrator files beside it. Returns the text to print.
pub(super) fn create(path: &Path) -> Result<String, KeyError> {
    let (authorities, admin) = (authorities_file(path), admin_file(path));
    let (key, is_new) = match ClusterKey::read(path) {
        Ok(key) => (key, false),
        Err(KeyError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => {
            let key = ClusterKey {
                admin_password: first_password(&admin)?,
                active: Generation::new()?,
                rotation: Rotation::None,
            };
            replace_file(path, &key.to_text(), Readers::Owner)?;
            (key, true)
        }
        Err(error) => return Err(error),
    };
    replace_file(&authorities, &key.authorities(), Readers::All)?;
    let admin_file_status = if admin.exists() {
        "stays as it is, with your password"
    } else {
        let account = credentials_text(ADMIN, &key.admin_password);
        replace_file(&admin, &account, Readers::Owner)?;
        "has the first password"
    };
    let key_file_status = if is_new {
        "is the new key"
    } else {
        "exists already, and stays as it is"
    };
    let (path, authorities, admin) = (path.display(), authorities.display(), admin.display());
    Ok(format!(
        "{path} {key_file_status}. Copy it to each machine of the cluster, and to no client.\n\
         {authorities} is the certificate of its CA. Give it to mqadmin and to applications.\n\
         {admin} {admin_file_status} of the user {ADMIN}. Give it to mqadmin. A cluster that has users already keeps \
         their passwords.\nThen run this on each machine, with the names of yours:\n  minimq node --peers mq1,mq2,mq3 \
         --key {path}"
    ))
}

/// Returns the text to print.
pub(super) fn rotate(path: &Path, step: RotationStep) -> Result<String, KeyError> {
    const RESTART: &str = "Copy the key to each machine, and restart the nodes one by one, each when the one before is \
        ready.";
    let ClusterKey {
        admin_password,
        active,
        rotation,
    } = ClusterKey::read(path)?;
    let authorities = authorities_file(path);
    let wrong_step = |next| {
        Err(KeyError::WrongStep {
            path: path.into(),
            next,
        })
    };
    let (active, rotation, next_step_hint) = match (step, rotation) {
        (RotationStep::Accept, Rotation::None) => {
            let next_step_hint = format!(
                "Give {} to all clients, because it has both CAs now. Then go on with `--rotate use`.",
                authorities.display()
            );
            (active, Rotation::Next(Generation::new()?), next_step_hint)
        }
        (RotationStep::Use, Rotation::Next(next)) => (
            next,
            Rotation::Previous(active),
            "Then go on with `--rotate drop`.".to_owned(),
        ),
        (RotationStep::Drop, Rotation::Previous(_)) => {
            let next_step_hint = format!(
                "The old key is void then. Give {} to all clients, so that they stop trusting it.",
                authorities.display()
            );
            (active, Rotation::None, next_step_hint)
        }
        (_, Rotation::None) => return wrong_step("accept"),
        (_, Rotation::Next(_)) => return wrong_step("use"),
        (_, Rotation::Previous(_)) => return wrong_step("drop"),
    };
    let key = ClusterKey {
        admin_password,
        active,
        rotation,
    };
    replace_file(path, &key.to_text(), Readers::Owner)?;
    replace_file(&authorities, &key.authorities(), Readers::All)?;
    Ok(format!("{RESTART}\n{next_step_hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_key() -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.key");
        create(&path).unwrap();
        (folder, path)
    }

    #[test]
    fn a_key_is_private_and_a_second_command_does_not_replace_it() {
        let (_folder, path) = new_key();
        for secret in [&path, &admin_file(&path)] {
            assert_eq!(
                std::fs::metadata(secret).unwrap().permissions().mode() & 0o077,
                0
            );
        }
        let before = std::fs::read(&path).unwrap();
        std::fs::remove_file(authorities_file(&path)).unwrap();
        assert!(create(&path).unwrap().contains("exists already"));
        assert_eq!(std::fs::read(&path).unwrap(), before);
        assert!(authorities_file(&path).exists());
    }

    #[test]
    fn a_key_survives_an_editor_but_no_change_of_its_content() {
        let (_folder, path) = new_key();
        let text = std::fs::read_to_string(&path).unwrap();
        let on_windows = format!("\u{feff}{}", text.replace('\n', " \r\n"));
        let utf16 = Vec::from_iter(on_windows.encode_utf16().flat_map(u16::to_le_bytes));
        for saved in [on_windows.as_bytes(), &utf16, text.trim().as_bytes()] {
            assert_eq!(ClusterKey::parse(saved).unwrap().to_text(), text);
        }
        for end in 0..text.trim().len() {
            assert!(ClusterKey::parse(&text.as_bytes()[..end]).is_err(), "{end}");
        }
        let edited = text.replace("used.secret=", "used.secret=0");
        assert_eq!(
            ClusterKey::parse(edited.as_bytes()).err().unwrap(),
            "its checksum does not match"
        );
    }

    #[test]
    fn the_steps_of_a_rotation_come_in_their_order() {
        let (_folder, path) = new_key();
        let accounts = || {
            Vec::from_iter(
                ClusterKey::read(&path)
                    .unwrap()
                    .accepted()
                    .map(Generation::account),
            )
        };
        let old = accounts().remove(0);
        assert!(
            rotate(&path, RotationStep::Use)
                .unwrap_err()
                .to_string()
                .contains("--rotate accept")
        );
        rotate(&path, RotationStep::Accept).unwrap();
        let new = accounts().remove(1);
        assert_eq!(accounts(), [&*old, &*new]);
        assert!(
            rotate(&path, RotationStep::Drop)
                .unwrap_err()
                .to_string()
                .contains("--rotate use")
        );
        rotate(&path, RotationStep::Use).unwrap();
        assert_eq!(accounts(), [&*new, &*old]);
        rotate(&path, RotationStep::Drop).unwrap();
        assert_eq!(accounts(), [new]);
    }
}
