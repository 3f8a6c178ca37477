//! Which messages the consumers get. A filter is a pure function of the message and its parameters.

use minimq_filter_sdk::{Message, filter};

#[filter]
fn keep(message: &Message) -> bool {
    let least = message.parameter_f64("least").unwrap_or(100.0);
    message.property("region") == Some("EU")
        && message.property_f64("price").is_ok_and(|price| price >= least)
        && message.parameter("prefix").is_none_or(|prefix| {
            // A filter without any call of `body` is faster, because the broker then sends it no bodies.
            message.body().is_ok_and(|body| body.starts_with(prefix.as_bytes()))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_big_orders_of_one_region() {
        let order = |region: &str, price: &str| {
            Message::new("Orders").with_property("region", region).with_property("price", price)
        };
        assert!(keep(&order("EU", "250")));
        assert!(!keep(&order("EU", "99.5")));
        assert!(keep(&order("EU", "99.5").with_parameter("least", "50")));
        assert!(keep(&order("EU", "250").with_body("gift card").with_parameter("prefix", "gift")));
        assert!(!keep(&order("EU", "250").with_body("book").with_parameter("prefix", "gift")));
        assert!(!keep(&order("US", "250")));
        assert!(!keep(&Message::new("Orders")));
    }
}
