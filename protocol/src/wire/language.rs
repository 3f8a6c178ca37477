//! The programming language that a peer states in each command (`LanguageCode` of RocketMQ 4.9.8).

use std::fmt;

/// Implementation language of the sender of a command.
///
/// An unknown code or name is not an error but [`Language::Unknown`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Language {
    /// `JAVA`, code 0. Also used if a JSON header names no language, and for [mini-MQ's commands](Language::SENT).
    #[default]
    Java,
    /// `CPP`, code 1. A request to reset offsets gives these clients an array of offsets instead of a map.
    Cpp,
    /// `DOTNET`, code 2.
    Dotnet,
    /// `PYTHON`, code 3.
    Python,
    /// `DELPHI`, code 4.
    Delphi,
    /// `ERLANG`, code 5.
    Erlang,
    /// `RUBY`, code 6.
    Ruby,
    /// `OTHER`, code 7.
    Other,
    /// `HTTP`, code 8.
    Http,
    /// `GO`, code 9.
    Go,
    /// `PHP`, code 10.
    Php,
    /// `OMS`, code 11.
    Oms,
    /// `RUST`, code 12 (since 4.9.4).
    Rust,
    /// `NODE_JS`, code 13 (5.x).
    NodeJs,
    /// An unknown code, or 255 for an unknown name. Java reads both as "no language".
    Unknown(u8),
}

/// Indexed by code.
const TABLE: [(Language, &str); 14] = [
    (Language::Java, "JAVA"),
    (Language::Cpp, "CPP"),
    (Language::Dotnet, "DOTNET"),
    (Language::Python, "PYTHON"),
    (Language::Delphi, "DELPHI"),
    (Language::Erlang, "ERLANG"),
    (Language::Ruby, "RUBY"),
    (Language::Other, "OTHER"),
    (Language::Http, "HTTP"),
    (Language::Go, "GO"),
    (Language::Php, "PHP"),
    (Language::Oms, "OMS"),
    (Language::Rust, "RUST"),
    (Language::NodeJs, "NODE_JS"),
];

impl Language {
    /// The language that mini-MQ states in the commands it sends: `JAVA`, which every RocketMQ release knows.
    ///
    /// The Rust client's heartbeats say `RUST` instead, because brokers take the language that they display for a
    /// client from its heartbeats. RocketMQ before 4.9.4 reads `RUST` as "no language".
    pub const SENT: Language = Language::Java;

    /// Used for an unknown name.
    pub const UNKNOWN_NAME: Language = Language::Unknown(u8::MAX);

    /// From the byte of a binary header or the ordinal of a JSON header.
    pub fn from_code(code: u8) -> Self {
        match TABLE.get(usize::from(code)) {
            Some((language, _)) => *language,
            None => Language::Unknown(code),
        }
    }

    /// From a name in any letter case.
    pub fn from_name(name: &[u8]) -> Self {
        TABLE
            .iter()
            .find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name))
            .map_or(Language::UNKNOWN_NAME, |(language, _)| *language)
    }

    /// The byte of a binary header.
    pub fn code(self) -> u8 {
        match self {
            Language::Java => 0,
            Language::Cpp => 1,
            Language::Dotnet => 2,
            Language::Python => 3,
            Language::Delphi => 4,
            Language::Erlang => 5,
            Language::Ruby => 6,
            Language::Other => 7,
            Language::Http => 8,
            Language::Go => 9,
            Language::Php => 10,
            Language::Oms => 11,
            Language::Rust => 12,
            Language::NodeJs => 13,
            Language::Unknown(code) => code,
        }
    }

    /// The name used in JSON; `None` for [`Language::Unknown`].
    pub fn name(self) -> Option<&'static str> {
        TABLE.get(usize::from(self.code())).map(|(_, name)| *name)
    }
}

impl fmt::Display for Language {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.write_str(name),
            None => write!(f, "UNKNOWN({})", self.code()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_keeps_its_value_and_every_name_its_language() {
        for code in 0..=u8::MAX {
            assert_eq!(Language::from_code(code).code(), code);
        }
        for (index, (language, name)) in TABLE.iter().enumerate() {
            assert_eq!(usize::from(language.code()), index);
            assert_eq!(language.name(), Some(*name));
            assert_eq!(
                Language::from_name(name.to_ascii_lowercase().as_bytes()),
                *language
            );
        }
    }

    #[test]
    fn foreign_codes_and_names_are_unknown() {
        assert_eq!(Language::from_code(99), Language::Unknown(99));
        assert_eq!(Language::from_name(b"KLINGON"), Language::UNKNOWN_NAME);
        assert_eq!(Language::UNKNOWN_NAME.name(), None);
    }
}
