//! Matches the patterns of SQL's LIKE with a bit-parallel NFA (shift-and). It tracks all positions in the pattern as
//! the bits of one integer, so it never backtracks.

use std::collections::BTreeMap;

/// A set of positions in the pattern. Bit `n` stands for the position after `n` characters, not counting `%`.
type Positions = u128;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Pattern {
    /// For each literal character, the positions at which the pattern expects it.
    literals: BTreeMap<char, Positions>,
    /// The positions before a `_`.
    any_character: Positions,
    /// The positions of a `%`.
    any_text: Positions,
    /// The position after the whole pattern. While parsing, the current position.
    end: Positions,
}

impl Pattern {
    pub(crate) fn parse(text: &str, escape: Option<char>) -> Result<Self, &'static str> {
        // Refuse `\%` and `\_` without ESCAPE, because databases disagree on whether a backslash escapes by default.
        if escape.is_none() && (text.contains(r"\%") || text.contains(r"\_")) {
            return Err(
                r"a backslash before % or _ needs ESCAPE '\', or another ESCAPE if it stands for itself",
            );
        }
        let mut pattern = Self {
            literals: BTreeMap::new(),
            any_character: 0,
            any_text: 0,
            end: 1,
        };
        let mut characters = text.chars();
        while let Some(character) = characters.next() {
            let positions = match character {
                _ if Some(character) == escape => {
                    let literal = characters
                        .next()
                        .filter(|next| ['%', '_', character].contains(next))
                        .ok_or("the escape character of LIKE must stand before %, _ or itself")?;
                    pattern.literals.entry(literal).or_default()
                }
                '%' => {
                    pattern.any_text |= pattern.end;
                    continue;
                }
                '_' => &mut pattern.any_character,
                literal => pattern.literals.entry(literal).or_default(),
            };
            *positions |= pattern.end;
            // Advance to the next position: a left shift by one bit that detects overflow.
            pattern.end = pattern.end.checked_mul(2).ok_or(
                "a pattern of LIKE has at most 127 characters besides %: use CONTAINS for a longer text",
            )?;
        }
        Ok(pattern)
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        let mut reached: Positions = 1;
        for character in text.chars() {
            // The rest of the text does not matter if no position is left, or if a trailing `%` has been reached.
            let is_decided = reached == 0 || reached & self.end & self.any_text != 0;
            if is_decided {
                break;
            }
            let matching = self.any_character | self.literals.get(&character).unwrap_or(&0);
            // Advance each position that accepts this character. A position with `%` also stays where it is.
            reached = ((reached & matching) << 1) | (reached & self.any_text);
        }
        reached & self.end != 0
    }
}
