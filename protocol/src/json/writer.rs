//! Writes standard JSON or fastjson's dialect, either compact or indented like RocketMQ's configuration files.

use super::convert::{ToJson, WriteKey};

/// How keys that are not strings, and characters outside of ASCII, are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flavour {
    /// Valid JSON in plain ASCII. A key that is a number or an object becomes a string that holds its JSON text, and
    /// non-ASCII characters become `\uXXXX`. Every Java client can read this flavour. Go clients cannot read its maps
    /// whose keys are objects.
    Standard,
    /// What fastjson writes by default: number keys without quotes, objects as keys, and non-ASCII characters
    /// unescaped.
    Fastjson,
}

/// A JSON text under construction.
#[derive(Debug)]
pub struct Writer {
    out: Vec<u8>,
    flavour: Flavour,
    indented: bool,
    indent_level: usize,
}

impl Writer {
    /// A writer without white space.
    pub fn compact(flavour: Flavour) -> Self {
        Writer {
            out: Vec::with_capacity(256),
            flavour,
            indented: false,
            indent_level: 0,
        }
    }

    /// A writer that indents by tabs.
    pub fn indented(flavour: Flavour) -> Self {
        Writer {
            indented: true,
            ..Writer::compact(flavour)
        }
    }

    pub fn flavour(&self) -> Flavour {
        self.flavour
    }

    /// What has been written: valid UTF-8.
    pub fn into_bytes(self) -> Vec<u8> {
        self.out
    }

    /// Writes text that is already JSON.
    pub(crate) fn raw(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    /// Begins an object; [`ObjectWriter::end`] ends it.
    pub fn object(&mut self) -> ObjectWriter<'_> {
        self.raw("{");
        self.indent_level += 1;
        ObjectWriter {
            writer: self,
            empty: true,
        }
    }

    /// Writes an array, including null items. An indenting writer gives each item a line, unless all are numbers.
    pub fn array<T: ToJson>(&mut self, items: &[T]) {
        let is_multiline = self.indented && !items.iter().all(ToJson::is_number);
        self.items(items.iter(), is_multiline);
    }

    /// Writes an array on one line, like a Java set.
    pub fn set<'i, T: ToJson + 'i>(&mut self, items: impl Iterator<Item = &'i T>) {
        let is_multiline = false;
        self.items(items, is_multiline);
    }

    fn items<'i, T: ToJson + 'i>(
        &mut self,
        items: impl Iterator<Item = &'i T>,
        is_multiline: bool,
    ) {
        self.raw("[");
        self.indent_level += 1;
        for (index, item) in items.enumerate() {
            if index > 0 {
                self.raw(",");
            }
            if is_multiline {
                self.new_line();
            }
            item.write(self);
        }
        self.indent_level -= 1;
        if is_multiline {
            self.new_line();
        }
        self.raw("]");
    }

    /// Writes a string with its quotes.
    pub fn text(&mut self, text: &str) {
        self.raw("\"");
        let mut unwritten_from = 0;
        for (at, character) in text.char_indices() {
            if self.needs_no_escape(character) {
                continue;
            }
            self.raw(text.get(unwritten_from..at).unwrap_or_default());
            self.escape(character);
            unwritten_from = at + character.len_utf8();
        }
        self.raw(text.get(unwritten_from..).unwrap_or_default());
        self.raw("\"");
    }

    fn needs_no_escape(&self, character: char) -> bool {
        match character {
            '"' | '\\' | '\0'..='\u{1f}' | '\u{7f}' => false,
            ' '..='~' => true,
            // Control characters, and the line and paragraph separators, are escaped in both flavours.
            '\u{80}'..='\u{9f}' | '\u{2028}' | '\u{2029}' => false,
            _ => self.flavour == Flavour::Fastjson,
        }
    }

    fn escape(&mut self, character: char) {
        let short_escape = match character {
            '"' => "\\\"",
            '\\' => "\\\\",
            '\u{8}' => "\\b",
            '\u{c}' => "\\f",
            '\n' => "\\n",
            '\r' => "\\r",
            '\t' => "\\t",
            _ => {
                let mut units = [0; 2];
                for unit in character.encode_utf16(&mut units) {
                    self.raw(&format!("\\u{unit:04X}"));
                }
                return;
            }
        };
        self.raw(short_escape);
    }

    fn new_line(&mut self) {
        self.out.push(b'\n');
        self.out
            .extend(std::iter::repeat_n(b'\t', self.indent_level));
    }
}

/// An object under construction.
#[derive(Debug)]
pub struct ObjectWriter<'w> {
    writer: &'w mut Writer,
    empty: bool,
}

impl ObjectWriter<'_> {
    fn write_separator(&mut self) {
        if !self.empty {
            self.writer.raw(",");
        }
        self.empty = false;
    }

    /// Writes a member whose name needs no escapes. Leaves it out if the value is null.
    pub fn field<T: ToJson + ?Sized>(&mut self, name: &str, value: &T) {
        if value.is_null() {
            return;
        }
        self.write_separator();
        if self.writer.indented {
            self.writer.new_line();
        }
        self.writer.raw("\"");
        self.writer.raw(name);
        self.writer.raw("\":");
        value.write(self.writer);
    }

    /// Writes an entry of a map. Leaves it out if the value is null. Entries whose keys are not strings share a line,
    /// as in Java.
    pub fn entry<K: WriteKey, T: ToJson + ?Sized>(&mut self, key: &K, value: &T) {
        if value.is_null() {
            return;
        }
        self.write_separator();
        if self.writer.indented && key.is_text() {
            self.writer.new_line();
        }
        key.write_key(self.writer);
        self.writer.raw(":");
        value.write(self.writer);
    }

    pub fn end(self) {
        self.writer.indent_level -= 1;
        if self.writer.indented && !self.empty {
            self.writer.new_line();
        }
        self.writer.raw("}");
    }
}
