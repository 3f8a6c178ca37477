//! Lays out tables for a terminal.

use unicode_width::UnicodeWidthStr;

/// Blanks between two columns.
const GAP: usize = 2;
/// Columns are not made narrower than this.
const LEAST: usize = 12;

/// A colour for a state. Only shown on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Colour {
    /// Good.
    Green,
    /// Needs attention.
    Yellow,
    /// Wrong.
    Red,
    /// A heading.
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

    /// The text in this colour.
    pub(crate) fn paint(self, text: &str) -> String {
        format!("\x1b[{}m{text}\x1b[0m", self.code())
    }
}

/// A row of a table.
#[derive(Debug, Default, Clone)]
pub(crate) struct Row {
    pub(crate) cells: Vec<String>,
    pub(crate) colour: Option<Colour>,
}

/// The width of the widest cell of each column.
fn widths(headings: &[&str], rows: &[Row]) -> Vec<usize> {
    let of = |(at, heading): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.cells.get(at));
        let widest = cells.map(|cell| cell.width()).max().unwrap_or(0);
        widest.max(heading.width())
    };
    headings.iter().enumerate().map(of).collect()
}

/// Makes a table fit on the screen: removes the columns of `spare` one by one, then shortens the widest ones.
pub(crate) fn fit(headings: &mut Vec<&str>, rows: &mut [Row], spare: &[&str], width: usize) {
    let fits = |widths: &[usize]| {
        widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1) <= width
    };
    for name in spare {
        if fits(&widths(headings, rows)) {
            return;
        }
        if let Some(at) = headings.iter().position(|heading| heading == name) {
            headings.remove(at);
            for row in rows.iter_mut().filter(|row| at < row.cells.len()) {
                row.cells.remove(at);
            }
        }
    }
    let mut widths = widths(headings, rows);
    while !fits(&widths) {
        let columns = widths.iter_mut().zip(headings.iter());
        let can_shrink = columns.filter(|(wide, name)| **wide > LEAST.max(name.width()));
        let Some((widest, _)) = can_shrink.max_by_key(|(wide, _)| **wide) else {
            break;
        };
        *widest -= 1;
    }
    for row in rows {
        for (cell, wide) in row.cells.iter_mut().zip(&widths) {
            cut(cell, *wide);
        }
    }
}

fn cut(cell: &mut String, room: usize) {
    if cell.width() > room {
        while cell.width() >= room && cell.pop().is_some() {}
        cell.push('…');
    }
}

/// Appends a table with headings. Each column is as wide as its widest cell.
pub(crate) fn append(out: &mut String, headings: &[&str], rows: &[Row], coloured: bool) {
    let widths = widths(headings, rows);
    let mut line = |cells: &mut dyn Iterator<Item = &str>, colour: Option<Colour>| {
        let mut text = String::new();
        for (cell, wide) in cells.zip(&widths) {
            text.push_str(cell);
            text.extend(std::iter::repeat_n(
                ' ',
                wide - cell.width().min(*wide) + GAP,
            ));
        }
        let text = text.trim_end();
        match colour.filter(|_| coloured) {
            Some(colour) => out.push_str(&colour.paint(text)),
            None => out.push_str(text),
        }
        out.push('\n');
    };
    line(&mut headings.iter().copied(), Some(Colour::Bold));
    for row in rows {
        line(&mut row.cells.iter().map(String::as_str), row.colour);
    }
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
