//! Reads the messages of `send` on a thread of its own, so that a pipe which stays open holds none of them up.

use std::iter;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use minimq_client::Message;
use minimq_protocol::internal::dedup::DEDUP_ID;
use tokio::sync::mpsc;

use super::import::Original;
use super::message_files::{Described, Lines, read_whole};
use crate::failure::Failure;
use crate::operations::sending::labelled;
use crate::values::{WrongValue, choice};

/// Most messages that are read ahead, and that are sent at the same time.
pub(super) const CHUNK: usize = 256;
/// Largest message read from a file as a whole, bytes.
const MAX_BODY: u64 = 64 << 20;

type Read = Result<(Message, Original), Failure>;
/// A failure is the last item.
pub(super) type Messages = mpsc::Receiver<Read>;

/// What one message of a file is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Line,
    Json,
    File,
}

impl FromStr for Framing {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        choice(
            text,
            &[
                ("line", Self::Line),
                ("json", Self::Json),
                ("file", Self::File),
            ],
        )
    }
}

pub(super) enum Wait {
    Level(i32),
    For(Duration),
    Until(SystemTime),
}

pub(super) enum Source {
    Words(Vec<String>),
    File { path: String, framing: Framing },
}

/// What every message gets.
pub(super) struct Envelope {
    pub(super) topic: String,
    pub(super) keys: String,
    pub(super) tag: String,
    pub(super) properties: Vec<(String, String)>,
    pub(super) wait: Option<Wait>,
    pub(super) priority: Option<u16>,
}

pub(super) struct Input {
    pub(super) source: Source,
    pub(super) envelope: Envelope,
    pub(super) has_dedup_id: bool,
}

impl Envelope {
    fn around(&self, message: Message) -> Message {
        let mut message = labelled(message, &self.keys, &self.tag);
        for (name, value) in &self.properties {
            message = message.property(name, value);
        }
        if let Some(priority) = self.priority {
            message = message.priority(priority);
        }
        match self.wait {
            Some(Wait::Level(level)) => message.delay_level(level),
            Some(Wait::For(time)) => message.deliver_after(time),
            Some(Wait::Until(time)) => message.deliver_at(time),
            None => message,
        }
    }
}

impl Input {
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
            if self.has_dedup_id && messages.next().transpose()?.is_some() {
                return Err(Failure::Usage(format!(
                    "--dedup-id is for one message, as all others would be its repeats: with --each json, give each the property {DEDUP_ID}"
                )));
            }
            if sender
                .blocking_send(Ok((self.envelope.around(message), original)))
                .is_err()
            {
                break;
            }
        }
        Ok(())
    }

    fn open(&self) -> Result<Box<dyn Iterator<Item = Read> + '_>, Failure> {
        let topic = &self.envelope.topic;
        let plain = move |body: Vec<u8>| Ok((Message::new(topic, body), Original::default()));
        Ok(match &self.source {
            Source::Words(words) => {
                Box::new(words.iter().cloned().map(String::into_bytes).map(plain))
            }
            Source::File {
                path,
                framing: Framing::File,
            } => Box::new(iter::once(plain(read_whole(path, MAX_BODY)?))),
            Source::File { path, framing } => {
                let mut lines = Lines::open(path)?;
                let lines = iter::from_fn(move || lines.next().transpose());
                Box::new(lines.map(move |line| {
                    let (number, line) = line?;
                    if *framing == Framing::Line {
                        return plain(line);
                    }
                    let described = Described::read(&line)
                        .map_err(|why| Failure::Usage(format!("line {number}: {why}")))?;
                    let original = described.original.clone();
                    Ok((described.message(topic), original))
                }))
            }
        })
    }
}
