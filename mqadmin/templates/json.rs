//! Which messages the consumers get. A filter is a pure function of the message and its parameters.

use std::error::Error;

use minimq_filter_sdk::{Message, filter};
use serde_json::Value;

#[filter]
fn keep(message: &Message) -> Result<bool, Box<dyn Error>> {
    // After an error, `filter attach --on-error` decides what becomes of the message.
    let order: Value = serde_json::from_slice(&message.body()?)
        .map_err(|error| format!("the body is no JSON: {error}"))?;
    let least = message.parameter_f64("least").unwrap_or(100.0);
    Ok(order["region"] == "EU" && order["price"].as_f64().is_some_and(|price| price >= least))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_big_orders_of_one_region() {
        let order = |body: &str| Message::new("Orders").with_body(body);
        assert!(keep(&order(r#"{"region": "EU", "price": 250}"#)).unwrap());
        assert!(!keep(&order(r#"{"region": "EU", "price": 99.5}"#)).unwrap());
        assert!(keep(&order(r#"{"region": "EU", "price": 99.5}"#).with_parameter("least", "50")).unwrap());
        assert!(!keep(&order(r#"{"region": "US", "price": 250}"#)).unwrap());
    }
}
