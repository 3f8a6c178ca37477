//! What a client needs to use a running cluster, and to measure it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::json;

#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) name_server: SocketAddr,
    pub(crate) proxy: SocketAddr,
    /// `None` for a cluster without TLS and users.
    pub(crate) login: Option<Login>,
    pub(crate) pids: Vec<u32>,
}

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: String,
    /// A file with the user and the password.
    pub(crate) credentials: PathBuf,
    /// A PEM file with the CAs of the servers' certificates.
    pub(crate) authorities: PathBuf,
}

impl Access {
    pub(crate) fn mqadmin(&self, programs: &Path, words: &[&str]) -> Command {
        let mut command = Command::new(programs.join("mqadmin"));
        command
            .args(words)
            .arg("-n")
            .arg(self.name_server.to_string());
        if let Some(login) = &self.login {
            command.arg("--credentials").arg(&login.credentials);
            command.arg("--tls-ca").arg(&login.authorities);
        }
        command
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        let login = self.login.as_ref();
        json!({
            "name_server": self.name_server,
            "proxy": self.proxy,
            "user": login.map(|login| &login.user),
            "password": login.map(|login| &login.password),
            "credentials": login.map(|login| &login.credentials),
            "authorities": login.map(|login| &login.authorities),
            "pids": self.pids,
        })
    }
}

/// Runs a program to its end. If it fails, the error has its output.
pub(crate) fn run_to_end(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().display().to_string();
    let output = command
        .output()
        .with_context(|| format!("cannot start {program}"))?;
    let text = [output.stdout, output.stderr].concat();
    ensure!(
        output.status.success(),
        "{program} has failed: {}",
        String::from_utf8_lossy(&text).trim()
    );
    Ok(())
}
