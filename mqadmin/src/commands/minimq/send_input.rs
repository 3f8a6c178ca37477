//! Reads the messages of `send` on a thread of its own, so that a pipe which stays open holds none of them up.

use std::iter;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, ValueEnum};
use minimq_client::Message;
use minimq_protocol::internal::dedup::DEDUP_ID;
use serde::de::IgnoredAny;
use tokio::sync::mpsc;

use super::message_files::{Lines, MessageSpec, read_whole};
use super::send_pipeline::MessageOrigin;
use crate::failure::Failure;
use crate::operations::sending::labelled;
use crate::options::times::{self, Moment};
use crate::options::values::{OrEmpty, WrongValue, check_range, within};

/// Most messages that are read ahead, and that are sent at the same time.
pub(super) const CHUNK: usize = 256;
/// Largest message read from a file as a whole, bytes.
const MAX_BODY: u64 = 64 << 20;

type NumberedLine = Result<(u64, Vec<u8>), Failure>;
type Read = Result<(Message, MessageOrigin), Failure>;
/// A failure is the last item.
pub(super) type Messages = mpsc::Receiver<Read>;

/// What one message of a file is.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Framing {
    Line,
    Json,
    File,
}

pub(super) enum Source {
    /// The bodies take turns until `count` messages are sent.
    Words { bodies: Vec<String>, count: usize },
    File {
        path: String,
        /// `None`: lines, unless that would cut a JSON value apart.
        framing: Option<Framing>,
    },
}

impl Source {
    /// The number of messages, unless reading them would use them up, as in a pipe.
    pub(super) fn count(&self) -> Option<usize> {
        match self {
            Self::Words { count, .. } => Some(*count),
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
pub(super) enum Delay {
    Level(i32),
    Time(Duration),
}

fn delay(text: &str) -> Result<Delay, WrongValue> {
    match text.trim().parse() {
        Ok(level) => check_range(level, &(1..=i32::MAX)).map(Delay::Level),
        Err(_) => times::duration(text)
            .map(Delay::Time)
            .map_err(|_| WrongValue::new(text, "a time such as 10m, or a delay level")),
    }
}

/// What every message gets.
#[derive(Args, Clone)]
pub(super) struct Envelope {
    /// Key of every message
    #[arg(short, long)]
    pub(super) key: Option<OrEmpty>,
    /// Tag of every message
    #[arg(short = 'c', long)]
    pub(super) tags: Option<OrEmpty>,
    /// A property of every message, name=value; may be repeated, or list several with ,
    #[arg(long = "property")]
    pub(super) properties: Vec<String>,
    /// As --after; a number without a unit is one of the broker's delay levels, usually 1 to 18
    #[arg(long, value_parser = delay)]
    pub(super) delay: Option<Delay>,
    /// Delivers every message after this time: 90s, 2h, 300d
    #[arg(long, value_parser = times::duration)]
    pub(super) after: Option<Duration>,
    /// Delivers every message at this time: +2h, 13:00, tomorrow, "2027-01-31 08:00"
    #[arg(long, value_parser = Moment::due)]
    pub(super) at: Option<Moment>,
    /// Priority of every message, from 0; it chooses the queue
    #[arg(long, value_parser = within(0..=u16::MAX))]
    pub(super) priority: Option<u16>,
    /// Identity of the one message; a topic with dedup.window stores it once, however often it is sent
    #[arg(long)]
    pub(super) dedup_id: Option<String>,
}

pub(super) struct Input {
    pub(super) topic: String,
    pub(super) source: Source,
    pub(super) envelope: Envelope,
    /// Those of the envelope, parsed.
    pub(super) properties: Vec<(String, String)>,
}

impl Input {
    fn wrap(&self, message: Message) -> Message {
        let envelope = &self.envelope;
        let [keys, tag] = [&envelope.key, &envelope.tags].map(|text| text.as_deref().unwrap_or(""));
        let mut message = labelled(message, keys, tag);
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

    pub(super) fn read(self) -> Messages {
        let (sender, messages) = mpsc::channel(CHUNK);
        std::thread::spawn(move || {
            if let Err(failure) = self.read_into(&sender) {
                let _ = sender.blocking_send(Err(failure));
            }
        });
        messages
    }

    fn read_into(&self, sender: &mpsc::Sender<Read>) -> Result<(), Failure> {
        let mut messages = self.open()?.fuse();
        while let Some((message, original)) = messages.next().transpose()? {
            if self.envelope.dedup_id.is_some() && messages.next().transpose()?.is_some() {
                return Err(Failure::Usage(format!(
                    "--dedup-id is for one message, as all others would be its repeats: with --each json, give each the property {DEDUP_ID}"
                )));
            }
            if sender
                .blocking_send(Ok((self.wrap(message), original)))
                .is_err()
            {
                break;
            }
        }
        Ok(())
    }

    fn open(&self) -> Result<Box<dyn Iterator<Item = Read> + '_>, Failure> {
        let topic = &self.topic;
        let plain = move |body: Vec<u8>| Ok((Message::new(topic, body), MessageOrigin::default()));
        Ok(match &self.source {
            Source::Words { bodies, count } => Box::new(
                bodies
                    .iter()
                    .cycle()
                    .take(*count)
                    .cloned()
                    .map(String::into_bytes)
                    .map(plain),
            ),
            Source::File {
                path,
                framing: Some(Framing::File),
            } => Box::new(iter::once(plain(read_whole(path, MAX_BODY)?))),
            Source::File {
                path,
                framing: Some(Framing::Line),
            } => Box::new(lines_of(path)?.map(move |line| plain(line?.1))),
            Source::File {
                path,
                framing: Some(Framing::Json),
            } => Box::new(lines_of(path)?.map(move |line| -> Read {
                let (number, line) = line?;
                let described = MessageSpec::parse_json(&line)
                    .map_err(|why| Failure::Usage(format!("line {number}: {why}")))?;
                let original = described.origin.clone();
                Ok((described.into_message(topic), original))
            })),
            Source::File {
                path,
                framing: None,
            } => Box::new(refuse_cut_json(lines_of(path)?).map(move |line| plain(line?.1))),
        })
    }
}

fn lines_of(path: &str) -> Result<impl Iterator<Item = NumberedLine>, Failure> {
    let mut lines = Lines::open(path)?;
    Ok(iter::from_fn(move || lines.next().transpose()))
}

/// Fails at a line that opens a JSON object or array which the next line continues. No other line waits for the next one.
fn refuse_cut_json(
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
                "line {number} begins JSON that spans several lines, and each line would become a message. For one message, add \
                 --each file. For one message per value, pipe the input through `jq -c .`, or a list through `jq -c '.[]'`. \
                 To send the lines as they are, add --each line"
            ))));
        }
        Some(read)
    })
}
