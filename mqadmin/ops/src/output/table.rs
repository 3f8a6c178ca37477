//! Lays out tables as text.

use std::cmp::Reverse;

use unicode_width::UnicodeWidthStr;

use crate::wording;

/// Blanks between two columns.
const GAP: usize = 2;

/// A colour for a state. Only shown on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Colour {
    /// Good.
    Green,
    /// Needs attention.
    Yellow,
    /// Wrong.
    Red,
    Bold,
}

impl Colour {
    fn code(self) -> &'static str {
        match self {
            Self::Green => "32",
            Self::Yellow => "33",
            Self::Red => "31",
            Self::Bold => "1",
        }
    }

    pub fn paint(self, text: &str) -> String {
        format!("\x1b[{}m{text}\x1b[0m", self.code())
    }
}

#[derive(Debug, Default, Clone)]
pub struct Row {
    pub cells: Vec<String>,
    pub colour: Option<Colour>,
}

fn widths(headings: &[&str], rows: &[Row]) -> Vec<usize> {
    let width_of = |(index, heading): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.cells.get(index));
        let widest = cells.map(|cell| cell.width()).max().unwrap_or(0);
        widest.max(heading.width())
    };
    headings.iter().enumerate().map(width_of).collect()
}

fn total_width(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1)
}

fn drop_optional_columns(
    headings: &mut Vec<&str>,
    rows: &mut [Row],
    optional: &[&str],
    width: usize,
) {
    for name in optional {
        if total_width(&widths(headings, rows)) <= width {
            return;
        }
        if let Some(index) = headings.iter().position(|heading| heading == name) {
            headings.remove(index);
            for row in rows.iter_mut().filter(|row| index < row.cells.len()) {
                row.cells.remove(index);
            }
        }
    }
}

fn truncate(cell: &mut String, max_width: usize) {
    if cell.width() > max_width {
        while cell.width() >= max_width && cell.pop().is_some() {}
        cell.push('…');
    }
}

fn append_line(
    out: &mut String,
    cells: &[impl AsRef<str>],
    widths: &[usize],
    colour: Option<Colour>,
) {
    let mut text = String::new();
    for (cell, column_width) in cells.iter().map(AsRef::as_ref).zip(widths) {
        text.push_str(cell);
        text.extend(std::iter::repeat_n(
            ' ',
            column_width.saturating_sub(cell.width()) + GAP,
        ));
    }
    match colour {
        Some(colour) => out.push_str(&colour.paint(text.trim_end())),
        None => out.push_str(text.trim_end()),
    }
    out.push('\n');
}

/// Replaces the stock headings and codes of a table by plain words.
pub(crate) fn reword(headings: &mut [&str], rows: &mut [Row]) {
    for row in rows {
        for (cell, heading) in row.cells.iter_mut().zip(&*headings) {
            *cell = wording::cell(heading, cell);
        }
    }
    for heading in headings {
        *heading = wording::heading(heading);
    }
}

/// Appends a table that is fitted to `width`, without as many of the `optional` columns as that takes. A truncated cell
/// is repeated in full below its row.
pub(crate) fn append(
    out: &mut String,
    mut headings: Vec<&str>,
    mut rows: Vec<Row>,
    optional: &[&str],
    width: usize,
    coloured: bool,
) {
    drop_optional_columns(&mut headings, &mut rows, optional, width);
    let widths = narrowed_widths(&headings, &rows, width);
    append_line(out, &headings, &widths, coloured.then_some(Colour::Bold));
    for mut row in rows {
        let mut in_full = String::new();
        for ((cell, column_width), heading) in row.cells.iter_mut().zip(&widths).zip(&headings) {
            if cell.width() > *column_width {
                append_indented(&mut in_full, &format!("{heading}: {cell}"), width);
                truncate(cell, *column_width);
            }
        }
        append_line(out, &row.cells, &widths, row.colour.filter(|_| coloured));
        out.push_str(&in_full);
    }
}

/// Column widths that fit `width`. Narrows as few columns as possible, because each truncated cell costs an extra line.
fn narrowed_widths(headings: &[&str], rows: &[Row], width: usize) -> Vec<usize> {
    let mut widths = widths(headings, rows);
    let mut widest_first = Vec::from_iter(0..widths.len());
    widest_first.sort_by_key(|index| Reverse(widths[*index]));
    for index in widest_first {
        let excess = total_width(&widths).saturating_sub(width);
        widths[index] = widths[index]
            .saturating_sub(excess)
            .max(headings[index].width());
    }
    widths
}

/// Appends `text`, indented and wrapped at `width`. Breaks lines only between words, so that a name or an id can be
/// copied.
fn append_indented(out: &mut String, text: &str, width: usize) {
    let mut column = 0;
    for word in text.split(' ') {
        if column > 0 && column + 1 + word.width() > width {
            out.push('\n');
            column = 0;
        }
        let blanks = if column == 0 { GAP } else { 1 };
        out.extend(std::iter::repeat_n(' ', blanks));
        out.push_str(word);
        column += blanks + word.width();
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(cells: &[&str]) -> Row {
        Row {
            cells: cells.iter().map(|&cell| cell.to_owned()).collect(),
            colour: None,
        }
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut out = String::new();
        let rows = [row(&["订单", "0"]), row(&["orders-long", "1"])];
        append(
            &mut out,
            vec!["#Topic", "#QID"],
            rows.into(),
            &[],
            usize::MAX,
            false,
        );
        assert_eq!(out, "#Topic       #QID\n订单         0\norders-long  1\n");
    }

    #[test]
    fn a_narrow_table_drops_optional_columns_and_repeats_what_it_cuts() {
        let fitted = |width| {
            let (mut out, rows) = (
                String::new(),
                vec![row(&["a-very-long-group", "4.9.8", "17"])],
            );
            append(
                &mut out,
                vec!["Group", "Version", "Lag"],
                rows,
                &["Version"],
                width,
                false,
            );
            out
        };
        assert_eq!(
            fitted(31),
            "Group              Version  Lag\na-very-long-group  4.9.8    17\n"
        );
        assert_eq!(
            fitted(30),
            "Group              Lag\na-very-long-group  17\n"
        );
        assert_eq!(
            fitted(20),
            "Group            Lag\na-very-long-gr…  17\n  Group:\n  a-very-long-group\n"
        );
    }
}
