//! Writes the files that a node derives from the cluster key: its TLS certificate, the trusted CAs, and the accounts
//! with which servers sign requests. Also renews the certificate.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use minimq_common::acl::SERVER_ACCOUNTS_FILE;
use minimq_common::properties_file::append_pair;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};

use super::files::{Readers, replace_file};
use super::key::{Generation, KeyError};
use super::settings::Settings;

/// A host name in every node's certificate. A gRPC client verifies a single host name even if it has several endpoints,
/// so all nodes share this name. An operator can put it into DNS.
const COMMON_HOST: &str = "minimq";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// A certificate is backdated by this time, for machines whose clocks are behind. It is also renewed at this age.
const MARGIN: Duration = DAY;
const LIFETIME: Duration = DAY.saturating_mul(90);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Issues and renews this node's certificate. Does nothing without a cluster key.
pub(super) struct Certificate<'s> {
    settings: &'s Settings<'s>,
    issued_at: SystemTime,
}

impl<'s> Certificate<'s> {
    pub(super) fn install(settings: &'s Settings<'s>) -> Result<Self, KeyError> {
        let mut certificate = Self {
            settings,
            issued_at: SystemTime::now(),
        };
        let Some(key) = &settings.key else {
            return Ok(certificate);
        };
        // While the cluster key is being rotated, both its old and its new secret are accepted.
        let mut accounts = String::new();
        for generation in key.accepted() {
            append_pair(&mut accounts, &generation.account(), &generation.secret);
        }
        let folder = &settings.folder;
        replace_file(
            &folder.users_folder().join(SERVER_ACCOUNTS_FILE),
            &accounts,
            Readers::Owner,
        )?;
        replace_file(&folder.ca_certificates(), &key.authorities(), Readers::All)?;
        match certificate.issue(&key.active, certificate.issued_at) {
            // The disk is full, and the node has to run to free space. So start with the previous certificate, and mark
            // it as old to make `keep_valid` renew it as soon as possible.
            Err(KeyError::Write(error)) if error.lacks_space() && folder.certificate().exists() => {
                certificate.issued_at = UNIX_EPOCH;
            }
            issued => issued?,
        }
        Ok(certificate)
    }

    /// Issues a certificate and writes its file, which the servers reload when it changes. The file includes the
    /// private key, so that the certificate and its key change together.
    fn issue(&self, authority: &Generation, now: SystemTime) -> Result<(), KeyError> {
        let topology = &self.settings.topology;
        let names = [
            &topology.local_peer().host,
            self.settings.advertised_host(),
            COMMON_HOST,
            "localhost",
            "127.0.0.1",
        ];
        let mut names = Vec::from(names.map(str::to_owned));
        names.extend(self.settings.options.cert_names.iter().cloned());
        names.extend(
            self.settings
                .options
                .advertise
                .iter()
                .map(|address| address.host().to_owned()),
        );
        names.sort();
        names.dedup();
        let mut params = CertificateParams::new(names)?;
        params
            .distinguished_name
            .push(DnType::CommonName, "mini-MQ node");
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let now =
            rcgen::date_time_ymd(1970, 1, 1) + now.duration_since(UNIX_EPOCH).unwrap_or_default();
        (params.not_before, params.not_after) = (now - MARGIN, now + LIFETIME);
        let private_key = KeyPair::generate()?;
        let text = params.signed_by(&private_key, &authority.issuer())?.pem()
            + &private_key.serialize_pem();
        Ok(replace_file(
            &self.settings.folder.certificate(),
            &text,
            Readers::Owner,
        )?)
    }

    /// Renews the certificate daily, and when the clock jumps by more than a day.
    pub(super) async fn keep_valid(&mut self) -> Infallible {
        let Some(key) = &self.settings.key else {
            return std::future::pending().await;
        };
        let mut has_failed = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = SystemTime::now();
            // If the clock was set back to before `issued_at`, that distance counts as the age.
            let age = now
                .duration_since(self.issued_at)
                .unwrap_or_else(|negative| negative.duration());
            if age < MARGIN {
                continue;
            }
            let renewal = self.issue(&key.active, now);
            match &renewal {
                Ok(()) => self.issued_at = now,
                // Log only the first failure. Each server's health check reports an expired certificate.
                Err(error) if !has_failed => {
                    tracing::error!("this node's certificate cannot be renewed: {error}")
                }
                Err(_) => {}
            }
            has_failed = renewal.is_err();
        }
    }
}
