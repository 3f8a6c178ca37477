//! Messages whose bodies are values in JSON.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::delivery::Delivery;

impl Message {
    /// A message to `topic` whose body is a value in JSON.
    pub fn json<T: Serialize + ?Sized>(topic: impl Into<String>, value: &T) -> Result<Self> {
        let topic = topic.into();
        match serde_json::to_vec(value) {
            Ok(body) => Ok(Self::new(topic, body)),
            Err(error) => Err(Error::Message {
                topic,
                reason: format!("its value cannot be written as JSON: {error}"),
            }),
        }
    }
}

impl Delivery {
    /// Parses the body as JSON. If your handler returns the resulting error, even wrapped in another error, the message
    /// is not retried: it becomes a dead letter at once, with the reason attached. A message that is consumed in order
    /// is retried as after any other error, so that later ones do not overtake it.
    pub fn json<'d, T: Deserialize<'d>>(&'d self) -> Result<T> {
        let body = self.body();
        // Some producers put a UTF-8 byte order mark before the JSON.
        serde_json::from_slice(body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body)).map_err(
            |error| {
                let reason: Arc<str> = format!(
                    "the body is no {} in JSON: {error}",
                    std::any::type_name::<T>()
                )
                .into();
                self.failure().set_decode_error(reason.clone());
                Error::Undecodable { reason }
            },
        )
    }
}
