//! Reads the input of `mqadmin topic produce` and turns it into messages. Reading has its own thread, so that waiting on an open
//! pipe does not delay the messages already read.

use std::iter;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use minimq_client::Message;
use minimq_ops::failure::Failure;
use minimq_ops::operations::sending::with_keys_and_tag;
use minimq_ops::options::times;
use minimq_ops::options::times::Moment;
use minimq_ops::options::values::{OrEmpty, WrongValue, check_range, within};
use minimq_ops::process;
use minimq_protocol::message::dedup::DEDUP_ID;
use serde::de::IgnoredAny;
use tokio::sync::mpsc;

use super::files::{Lines, MessageSpec, read_whole};
use super::send_pipeline::MessageOrigin;

/// Limits both how many messages are read ahead, and how many go to `TopicSender::send` at once.
pub(crate) const MAX_CHUNK_MESSAGES: usize = 256;
/// Maximum number of bytes read when a whole file is one message.
const MAX_BODY: u64 = 64 << 20;

type NumberedLine = Result<(u64, Vec<u8>), Failure>;
type ReadResult = Result<(Message, MessageOrigin), Failure>;
/// The messages from the reading thread, which stops after sending an error.
pub(crate) type Messages = mpsc::Receiver<ReadResult>;
pub(crate) type MessageSink = mpsc::Sender<ReadResult>;

pub(crate) fn spawn_reader(
    read: impl FnOnce(&MessageSink) -> Result<(), Failure> + Send + 'static,
) -> Messages {
    let (sink, messages) = mpsc::channel(MAX_CHUNK_MESSAGES);
    process::spawn_reader(move || {
        if let Err(failure) = read(&sink) {
            let _ = sink.blocking_send(Err(failure));
        }
    });
    messages
}

/// What one message of a file is.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Framing {
    Line,
    Json,
    File,
}

pub(crate) enum Source {
    /// The bodies are repeated in a cycle until `count` messages are sent.
    Arguments { bodies: Vec<String>, count: usize },
    File {
        path: String,
        /// With `None`, each line is a message, but a JSON value that spans several lines is an error.
        framing: Option<Framing>,
    },
}

impl Source {
    /// The number of messages, or `None` if counting would consume the input, as with a pipe.
    pub(crate) fn count(&self) -> Option<usize> {
        match self {
            Self::Arguments { count, .. } => Some(*count),
            Self::File {
                framing: Some(Framing::File),
                ..
            } => Some(1),
            Self::File { path, .. } if path == "-" || !Path::new(path).is_file() => None,
            Self::File { path, .. } => Some(lines_of(path).ok()?.map_while(Result::ok).count()),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Delay {
    Level(i32),
    Time(Duration),
}

fn parse_delay(text: &str) -> Result<Delay, WrongValue> {
    match text.trim().parse() {
        Ok(level) => check_range(level, &(1..=i32::MAX)).map(Delay::Level),
        Err(_) => times::duration(text)
            .map(Delay::Time)
            .map_err(|_| WrongValue::new(text, "a time such as 10m, or a delay level")),
    }
}

/// What every message gets.
#[derive(Args, Clone)]
pub(crate) struct Envelope {
    /// Key of every message
    #[arg(short, long)]
    pub(crate) key: Option<OrEmpty>,
    /// Tag of every message
    #[arg(short = 'c', long)]
    pub(crate) tags: Option<OrEmpty>,
    /// Message group of every message; they go to the group's queue, in input order
    #[arg(long, conflicts_with_all = ["broker", "priority"], value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) message_group: Option<String>,
    /// A property of every message, as name=value; may be repeated or comma-separated
    #[arg(long = "property")]
    pub(crate) properties: Vec<String>,
    /// Like --after, but a number without a unit is a delay level of the broker, usually 1 to 18
    #[arg(long, value_parser = parse_delay)]
    pub(crate) delay: Option<Delay>,
    /// Delivers every message after this time: 90s, 2h, 300d
    #[arg(long, value_parser = times::duration)]
    pub(crate) after: Option<Duration>,
    /// Delivers every message at this time: +2h, 13:00, tomorrow, "2027-01-31 08:00"
    #[arg(long, value_parser = Moment::due)]
    pub(crate) at: Option<Moment>,
    /// Priority of every message, from 0; it chooses the queue
    #[arg(long, value_parser = within(0..=u16::MAX))]
    pub(crate) priority: Option<u16>,
    /// Deduplication id for a single message; it is stored once within two minutes, or the topic's dedup.window
    #[arg(long)]
    pub(crate) dedup_id: Option<String>,
}

pub(crate) struct Input {
    pub(crate) topic: String,
    pub(crate) source: Source,
    pub(crate) envelope: Envelope,
    pub(crate) properties: Vec<(String, String)>,
}

impl Input {
    fn apply_envelope(&self, message: Message) -> Message {
        let envelope = &self.envelope;
        let [keys, tag] = [&envelope.key, &envelope.tags].map(|text| text.as_deref().unwrap_or(""));
        let mut message = with_keys_and_tag(message, keys, tag);
        for (name, value) in &self.properties {
            message = message.property(name, value);
        }
        if let Some(priority) = envelope.priority {
            message = message.priority(priority);
        }
        match (envelope.delay, envelope.after, &envelope.at) {
            (Some(Delay::Level(level)), ..) => message.delay_level(level),
            (Some(Delay::Time(time)), ..) | (_, Some(time), _) => message.deliver_after(time),
            (.., Some(at)) => message.deliver_at(UNIX_EPOCH + Duration::from_millis(at.ms as u64)),
            (None, None, None) => message,
        }
    }

    pub(crate) fn spawn_reader(self) -> Messages {
        spawn_reader(move |sink| self.read_into(sink))
    }

    fn read_into(&self, sender: &MessageSink) -> Result<(), Failure> {
        let mut messages = self.open()?.fuse();
        while let Some((message, origin)) = messages.next().transpose()? {
            if self.envelope.dedup_id.is_some() && messages.next().transpose()?.is_some() {
                return Err(Failure::Usage(format!(
                    "--dedup-id is for one message, as all others would be its repeats: with --each json, give each \
                     the property {DEDUP_ID}"
                )));
            }
            if sender
                .blocking_send(Ok((self.apply_envelope(message), origin)))
                .is_err()
            {
                break;
            }
        }
        Ok(())
    }

    fn open(&self) -> Result<Box<dyn Iterator<Item = ReadResult> + '_>, Failure> {
        let topic = &self.topic;
        let from_body =
            move |body: Vec<u8>| Ok((Message::new(topic, body), MessageOrigin::default()));
        let from_line = move |line: NumberedLine| -> ReadResult {
            let (_number, body) = line?;
            from_body(body)
        };
        Ok(match &self.source {
            Source::Arguments { bodies, count } => Box::new(
                bodies
                    .iter()
                    .cycle()
                    .take(*count)
                    .cloned()
                    .map(String::into_bytes)
                    .map(from_body),
            ),
            Source::File {
                path,
                framing: Some(Framing::File),
            } => Box::new(iter::once(from_body(read_whole(path, MAX_BODY)?))),
            Source::File {
                path,
                framing: Some(Framing::Line),
            } => Box::new(lines_of(path)?.map(from_line)),
            Source::File {
                path,
                framing: Some(Framing::Json),
            } => Box::new(lines_of(path)?.map(move |line| -> ReadResult {
                let (number, line) = line?;
                let spec = MessageSpec::parse_json(&line)
                    .map_err(|why| Failure::Usage(format!("line {number}: {why}")))?;
                let origin = spec.origin.clone();
                Ok((spec.into_message(topic), origin))
            })),
            Source::File {
                path,
                framing: None,
            } => Box::new(refuse_multiline_json(lines_of(path)?).map(from_line)),
        })
    }
}

fn lines_of(path: &str) -> Result<impl Iterator<Item = NumberedLine>, Failure> {
    let mut lines = Lines::open(path)?;
    Ok(iter::from_fn(move || lines.next().transpose()))
}

/// Passes lines through, but fails if one JSON object or array spans several lines. It reads ahead only after a line
/// with unfinished JSON, so other lines from a pipe are not delayed.
fn refuse_multiline_json(
    lines: impl Iterator<Item = NumberedLine>,
) -> impl Iterator<Item = NumberedLine> {
    let json_error = |text: &[u8]| serde_json::from_slice::<IgnoredAny>(text).err();
    let mut lines = lines.peekable();
    iter::from_fn(move || {
        let read = lines.next()?;
        if let Ok((number, line)) = &read
            && matches!(line.trim_ascii_start(), [b'{' | b'[', ..])
            && json_error(line).is_some_and(|error| error.is_eof())
            && let Some(Ok((_, next))) = lines.peek()
            && json_error(&[line.as_slice(), next.as_slice()].join(&b'\n'))
                .is_none_or(|error| error.is_eof())
        {
            return Some(Err(Failure::Usage(format!(
                "line {number} begins JSON that spans several lines, and each line would become a message. For one \
                 message, add --each file. For one message per value, pipe the input through `jq -c .`, or a list \
                 through `jq -c '.[]'`. To send the lines as they are, add --each line"
            ))));
        }
        Some(read)
    })
}
