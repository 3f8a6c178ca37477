//! A client's proof that it knows its account's secret. The proxy passes it on, and brokers check it.

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Signature {
    pub(crate) of: Signed,
    pub(crate) hex: String,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Signed {
    /// The value of the header `x-mq-date-time`, as the gRPC SDKs sign it.
    Date(String),
    /// The text to sign of Amazon's Signature Version 4.
    AwsText(String),
}

impl Signature {
    pub(crate) fn date(&self) -> Option<&str> {
        match &self.of {
            Signed::Date(date) => Some(date),
            Signed::AwsText(_) => None,
        }
    }

    pub(crate) fn aws_text(&self) -> Option<&str> {
        match &self.of {
            Signed::AwsText(text) => Some(text),
            Signed::Date(_) => None,
        }
    }
}
