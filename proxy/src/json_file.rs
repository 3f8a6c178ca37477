//! Reads RocketMQ's proxy configuration `rmq-proxy.json`, and converts its fields to configuration keys. The caller
//! validates them like keys from any other source: an unknown key causes a warning, or stops the startup if it asks for
//! a security feature.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use minimq_common::config::Origin;
use minimq_common::grpc::ProxyMode;
use minimq_common::user_text;
use serde_json::{Map, Value};

/// The JSON fields whose configuration key has another name, as `(field, key)`.
const RENAMED: [(&str, &str); 4] = [
    ("tlsTestModeEnable", "tls.test.mode.enable"),
    ("tlsCertPath", "tls.server.certPath"),
    ("tlsKeyPath", "tls.server.keyPath"),
    ("tlsKeyPassword", "tls.server.keyPassword"),
];

/// The content of the file given with `-pc` (`--proxyConfigPath`).
#[derive(Default)]
pub struct JsonFile {
    /// Each setting as `(key, value, origin)`. The origin is its file and line.
    pub values: Vec<(String, String, Origin)>,
    pub(crate) mode: Option<ProxyMode>,
    /// `brokerConfigPath`. Used only if the proxy runs in one process with a broker.
    pub broker_file: Option<PathBuf>,
}

impl JsonFile {
    /// Reads the file. Returns an empty configuration if `path` is `None`.
    ///
    /// # Errors
    /// The file cannot be read or is not a JSON object, or `proxyMode` is invalid.
    pub fn read(path: Option<&Path>) -> Result<Self, String> {
        let mut file = Self::default();
        let Some(path) = path else {
            return Ok(file);
        };
        let bytes = std::fs::read(path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let text =
            user_text::read(&bytes).map_err(|error| format!("{}: {error}", path.display()))?;
        let fields: Map<String, Value> = serde_json::from_str(&text).map_err(|error| {
            format!(
                "{}: -pc expects a JSON object, and -c lines of key=value: {error}",
                path.display()
            )
        })?;
        for (name, value) in &fields {
            let quoted = format!("\"{name}\"");
            let line = text.lines().position(|line| line.contains(&quoted));
            file.add_flattened(
                name,
                value,
                &Origin::File(path.to_owned(), line.unwrap_or(0) + 1),
            )?;
        }
        Ok(file)
    }

    /// Nested fields are flattened to dotted names, so that they are validated too.
    fn add_flattened(&mut self, name: &str, value: &Value, origin: &Origin) -> Result<(), String> {
        match value {
            Value::Null => Ok(()),
            // RocketMQ treats an empty string as unset.
            Value::String(text) if text.is_empty() => Ok(()),
            Value::String(text) => self.add_scalar(name, text.clone(), origin),
            Value::Bool(_) | Value::Number(_) => self.add_scalar(name, value.to_string(), origin),
            Value::Object(fields) => fields.iter().try_for_each(|(inner, value)| {
                self.add_flattened(&format!("{name}.{inner}"), value, origin)
            }),
            Value::Array(items) => items.iter().enumerate().try_for_each(|(at, value)| {
                self.add_flattened(&format!("{name}.{at}"), value, origin)
            }),
        }
    }

    fn add_scalar(&mut self, name: &str, value: String, origin: &Origin) -> Result<(), String> {
        match name {
            "proxyMode" => {
                let invalid_mode =
                    |_| format!("{origin}: proxyMode={value} is wrong: expected cluster or local");
                let ignore_case = true;
                self.mode = Some(ProxyMode::from_str(&value, ignore_case).map_err(invalid_mode)?);
            }
            "brokerConfigPath" => self.broker_file = Some(value.into()),
            _ => {
                let renamed = RENAMED.iter().find(|(json_name, _)| *json_name == name);
                let key = renamed.map_or(name, |(_, key_name)| key_name);
                self.values.push((key.to_owned(), value, origin.clone()));
            }
        }
        Ok(())
    }
}
