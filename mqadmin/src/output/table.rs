//! Lays out tables for a terminal. `append` prints headings and cells as given, and `append_translated` prints them in
//! plain mode.

use std::cmp::Reverse;

use unicode_width::UnicodeWidthStr;

use crate::dialect;

/// Blanks between two columns.
const GAP: usize = 2;
const MIN_COLUMN_WIDTH: usize = 12;

/// A colour for a state. Only shown on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Colour {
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

    pub(crate) fn paint(self, text: &str) -> String {
        format!("\x1b[{}m{text}\x1b[0m", self.code())
    }
}

#[derive(Debug, Default, Clone)]
pub(crate) struct Row {
    pub(crate) cells: Vec<String>,
    pub(crate) colour: Option<Colour>,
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

/// Fits a table into `width`: drops optional columns, then shortens the widest of the remaining ones.
pub(crate) fn fit(headings: &mut Vec<&str>, rows: &mut [Row], optional: &[&str], width: usize) {
    drop_optional_columns(headings, rows, optional, width);
    let mut widths = widths(headings, rows);
    while total_width(&widths) > width {
        let columns = widths.iter_mut().zip(headings.iter());
        let can_shrink = columns
            .filter(|(column_width, name)| **column_width > MIN_COLUMN_WIDTH.max(name.width()));
        let Some((widest, _)) = can_shrink.max_by_key(|(column_width, _)| **column_width) else {
            break;
        };
        *widest -= 1;
    }
    for row in rows {
        for (cell, column_width) in row.cells.iter_mut().zip(&widths) {
            truncate(cell, *column_width);
        }
    }
}

fn truncate(cell: &mut String, max_width: usize) {
    if cell.width() > max_width {
        while cell.width() >= max_width && cell.pop().is_some() {}
        cell.push('…');
    }
}

pub(crate) fn append(out: &mut String, headings: &[&str], rows: &[Row], coloured: bool) {
    let widths = widths(headings, rows);
    append_line(out, headings, &widths, coloured.then_some(Colour::Bold));
    for row in rows {
        append_line(out, &row.cells, &widths, row.colour.filter(|_| coloured));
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

/// Appends a table in plain mode, fitted to `width`. A truncated cell is repeated in full below its row.
pub(crate) fn append_translated(
    out: &mut String,
    declared_headings: &[&str],
    mut rows: Vec<Row>,
    optional: &[&str],
    width: usize,
    coloured: bool,
) {
    for row in &mut rows {
        for (cell, heading) in row.cells.iter_mut().zip(declared_headings) {
            *cell = dialect::cell(heading, cell);
        }
    }
    let mut headings = Vec::from_iter(declared_headings.iter().copied().map(dialect::heading));
    let optional = optional
        .iter()
        .chain(dialect::OPTIONAL_COLUMNS)
        .filter(|name| declared_headings.contains(name));
    let optional = Vec::from_iter(optional.copied().map(dialect::heading));
    drop_optional_columns(&mut headings, &mut rows, &optional, width);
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
        append(&mut out, &["#Topic", "#QID"], &rows, false);
        assert_eq!(out, "#Topic       #QID\n订单         0\norders-long  1\n");
    }

    #[test]
    fn a_table_fits_the_screen_without_its_least_columns_and_ends_of_names() {
        let row = row(&["a-very-long-group", "V4_9_8", "17"]);
        let fitted = |width| {
            let mut headings = vec!["#Group", "#Version", "#Behind"];
            let (mut rows, mut out) = ([row.clone()], String::new());
            fit(&mut headings, &mut rows, &["#Version"], width);
            append(&mut out, &headings, &rows, false);
            out
        };
        let whole = "#Group             #Version  #Behind\na-very-long-group  V4_9_8    17\n";
        assert_eq!(fitted(36), whole);
        let narrow = "#Group             #Behind\na-very-long-group  17\n";
        assert_eq!(fitted(35), narrow);
        assert_eq!(fitted(23), "#Group          #Behind\na-very-long-g…  17\n");
        assert_eq!(fitted(1), "#Group        #Behind\na-very-long…  17\n");
    }
}
