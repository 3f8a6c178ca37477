//! Formats text for people: tables, times, sizes.

use unicode_width::UnicodeWidthStr;

use crate::report::{Colour, Row};

/// Blanks between two columns.
const GAP: usize = 2;
/// Columns are not made narrower than this.
const LEAST: usize = 12;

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

/// A text of users as one line of at most `most` characters. A terminal would obey control characters.
pub(crate) fn one_line(text: &str, most: usize) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    let mut line: String = text.chars().take(most).map(plain).collect();
    line.extend(text.chars().nth(most).map(|_| '…'));
    line
}

/// Quotes a word for a shell.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@+".contains(c);
    if word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Appends a table with headings. Each column is as wide as its widest cell.
pub(crate) fn table(out: &mut String, headings: &[&str], rows: &[Row], coloured: bool) {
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

/// `yyyy-MM-dd HH:mm:ss,SSS` in the machine's time zone; empty for no time.
pub(crate) fn time(ms: i64) -> String {
    if ms <= 0 {
        return String::new();
    }
    format!("{},{:03}", seconds(ms), ms.rem_euclid(1000))
}

/// `yyyy-MM-dd HH:mm:ss` in the machine's time zone; `N/A` for no time.
pub(crate) fn time_or_na(ms: i64) -> String {
    if ms <= 0 {
        return "N/A".to_owned();
    }
    seconds(ms)
}

fn seconds(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    let zoned = time.to_zoned(crate::when::zone());
    zoned.strftime("%Y-%m-%d %H:%M:%S").to_string()
}

/// ms since 1970.
pub(crate) fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// `1 message`, `2 messages`.
pub(crate) fn count(number: impl ToString, one: &str) -> String {
    count_as(number, one, &format!("{one}s"))
}

/// `1 message waits`, `2 messages wait`.
pub(crate) fn count_as(number: impl ToString, one: &str, several: &str) -> String {
    let number = number.to_string();
    let words = if number == "1" { one } else { several };
    format!("{number} {words}")
}

/// `36 hours`, `30 days`.
pub(crate) fn hours(hours: i64) -> String {
    if hours > 0 && hours % 24 == 0 {
        count(hours / 24, "day")
    } else {
        count(hours, "hour")
    }
}

/// `1.5 GiB`.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS.get(unit).copied().unwrap_or("TiB"))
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
        table(&mut out, &["#Topic", "#QID"], &rows, false);
        assert_eq!(out, "#Topic       #QID\n订单         0\norders-long  1\n");
    }

    #[test]
    fn a_table_fits_the_screen_without_its_least_columns_and_ends_of_names() {
        let row = row(&["a-very-long-group", "V4_9_8", "17"]);
        let fitted = |width| {
            let mut headings = vec!["#Group", "#Version", "#Behind"];
            let (mut rows, mut out) = ([row.clone()], String::new());
            fit(&mut headings, &mut rows, &["#Version"], width);
            table(&mut out, &headings, &rows, false);
            out
        };
        let whole = "#Group             #Version  #Behind\na-very-long-group  V4_9_8    17\n";
        assert_eq!(fitted(36), whole);
        let narrow = "#Group             #Behind\na-very-long-group  17\n";
        assert_eq!(fitted(35), narrow);
        assert_eq!(fitted(23), "#Group          #Behind\na-very-long-g…  17\n");
        assert_eq!(fitted(1), "#Group        #Behind\na-very-long…  17\n");
    }

    #[test]
    fn no_time_is_shown_as_none() {
        assert_eq!((time(0), time_or_na(0)), (String::new(), "N/A".to_owned()));
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(5 << 40), "5.0 TiB");
    }
}
