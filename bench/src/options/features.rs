//! The options of `features`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::nodes::LaunchOptions;
use super::values::seconds;

/// Options of `features`.
#[derive(Debug, Args)]
pub struct FeaturesOptions {
    /// The cluster that is started.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) on: Deployment,
    /// Measures only these features.
    #[arg(long, value_delimiter = ',')]
    pub(crate) features: Vec<Feature>,
    /// Measures only these interfaces.
    #[arg(long, value_delimiter = ',')]
    pub(crate) interfaces: Vec<Interface>,
    /// The bodies for every feature, such as json:100,noise:65536. By default, every feature gets JSON of 1 KiB, and
    /// send, pull and receive get five more kinds, from 100 B to 1 MiB.
    #[arg(long, value_delimiter = ',', value_name = "CONTENT:BYTES")]
    pub(crate) bodies: Vec<BodyKind>,
    /// The longest measured time of a row.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub(crate) seconds: Duration,
    /// How long each Java client first sends, and then consumes, so that its code is compiled.
    #[arg(long, default_value = "8", value_parser = seconds)]
    pub(crate) java_warmup: Duration,
    /// The folder with the Java sources. Maven puts their jars into the folder `compare` beside --programs.
    #[arg(long, default_value = "bench/compare")]
    pub(crate) java_sources: PathBuf,
    #[command(flatten)]
    pub(crate) launch: LaunchOptions,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum Deployment {
    /// Three default nodes, with TLS and users.
    #[default]
    Nodes,
    /// Plain `minimq`.
    Plain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Feature {
    /// Single sends.
    Send,
    /// Sends in message groups. Each sender has its own.
    OrderedSend,
    /// Sends in transactions that commit.
    Transaction,
    /// Sends of timed messages that are due after 100 ms.
    Timer,
    /// Consuming a backlog in pull mode.
    Pull,
    /// Receiving and acknowledging a backlog.
    Receive,
    /// The same with a request for each message and for each acknowledgement, as most workers of jobs do it.
    ReceiveOne,
    /// Consuming a backlog of message groups in order.
    OrderedConsume,
    /// Consuming the tenth of a backlog that an expression over the JSON body keeps.
    Filter,
    /// Making each message of a backlog a dead letter.
    DeadLetter,
}

impl Feature {
    pub(crate) fn sends(self) -> bool {
        matches!(
            self,
            Self::Send | Self::OrderedSend | Self::Transaction | Self::Timer
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Interface {
    /// Our Rust client.
    Crate,
    /// HTTP/1.1 to the proxy.
    Http,
    /// RocketMQ's classic Java client. Needs a JDK and Maven.
    Java,
    /// RocketMQ's gRPC SDK for Java. Needs the same.
    Sdk,
    /// The API of Amazon's SQS at the proxy, which takes only text of up to 1 MiB.
    Sqs,
    /// `mqadmin topic produce` and `consume`.
    Tool,
}

impl Interface {
    pub(crate) fn has(self, feature: Feature, body: BodyKind) -> bool {
        use Feature::*;
        match self {
            Self::Crate | Self::Java => feature != ReceiveOne,
            Self::Http => !matches!(feature, Transaction | Pull),
            Self::Sdk => !matches!(feature, Pull | ReceiveOne),
            Self::Sqs => {
                matches!(feature, Send | Receive | ReceiveOne)
                    && body.content == Content::Json
                    && body.bytes <= 1 << 20
            }
            Self::Tool => matches!(feature, Send | OrderedSend | Timer | Pull | Filter),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Content {
    Json,
    Noise,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BodyKind {
    pub(crate) content: Content,
    pub(crate) bytes: usize,
}

impl BodyKind {
    pub(crate) const USUAL: Self = Self {
        content: Content::Json,
        bytes: 1024,
    };
}

impl FromStr for BodyKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (content, bytes) = text.split_once(':')?;
            let content = Content::from_str(content, false).ok()?;
            let bytes = bytes
                .parse()
                .ok()
                .filter(|bytes| (64..=2 << 20).contains(bytes))?;
            Some(Self { content, bytes })
        };
        parse().ok_or("write json:BYTES or noise:BYTES, with 64 to 2097152 bytes")
    }
}

impl fmt::Display for BodyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", name_of(&self.content), self.bytes)
    }
}

/// A value as the command line spells it.
pub(crate) fn name_of(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no value is skipped");
    value.get_name().to_owned()
}
