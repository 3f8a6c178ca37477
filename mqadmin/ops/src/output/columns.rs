//! Tables in a command's output. Each column is declared once and yields both the text and the JSON form.

use serde_json::{Map, Value};

use super::report::{Colour, Report, Row};

/// The text heading, the JSON key, and the cell function. An empty heading or key omits the column from that form.
pub type Column<T> = (&'static str, &'static str, fn(&T) -> Cell);

/// The heading and the cell function of a column that appears only in text.
pub type TextColumn<T> = (&'static str, fn(&T) -> Cell);

pub struct Cell {
    json: Value,
    text: Option<String>,
    row_colour: Option<Colour>,
}

/// The same value in text and JSON. Null is shown as an empty text.
pub fn plain_cell(value: impl Into<Value>) -> Cell {
    let json = value.into();
    Cell {
        json,
        text: None,
        row_colour: None,
    }
}

pub fn formatted_cell(value: impl Into<Value>, text: impl ToString) -> Cell {
    Cell {
        json: value.into(),
        text: Some(text.to_string()),
        row_colour: None,
    }
}

impl Cell {
    /// Colours the whole row of this cell. Has no effect in a column that is omitted from the text.
    pub fn colour_row(mut self, colour: Option<Colour>) -> Self {
        self.row_colour = colour;
        self
    }

    pub fn colour_row_if(self, condition: bool, colour: Colour) -> Self {
        self.colour_row(condition.then_some(colour))
    }

    fn into_text(self) -> String {
        self.text.unwrap_or_else(|| match self.json {
            Value::Null => String::new(),
            Value::String(text) => text,
            other => other.to_string(),
        })
    }
}

fn text_row(cells: impl Iterator<Item = Cell>) -> Row {
    let mut row = Row::default();
    for cell in cells {
        row.colour = row.colour.or(cell.row_colour);
        row.cells.push(cell.into_text());
    }
    row
}

fn headings_and_rows<T>(rows: &[T], columns: &[Column<T>]) -> (Vec<&'static str>, Vec<Row>) {
    let visible_columns = || columns.iter().filter(|(heading, ..)| !heading.is_empty());
    let headings = visible_columns().map(|(heading, ..)| *heading).collect();
    let cells = |row: &T| text_row(visible_columns().map(|(_, _, cell)| cell(row)));
    (headings, rows.iter().map(cells).collect())
}

pub fn json_rows<T>(rows: &[T], columns: &[Column<T>]) -> Value {
    let object = |row: &T| -> Map<String, Value> {
        let json_columns = columns.iter().filter(|(_, key, _)| !key.is_empty());
        let fields = json_columns.map(|(_, key, cell)| ((*key).to_owned(), cell(row).json));
        fields.collect()
    };
    rows.iter().map(object).collect()
}

impl Report {
    /// Adds a table to the text, and replaces the report's JSON with the table's rows.
    pub fn columns<T>(self, rows: &[T], columns: &[Column<T>]) -> Self {
        let (headings, text_rows) = headings_and_rows(rows, columns);
        self.table(headings, text_rows, None)
            .with_json(json_rows(rows, columns))
    }

    /// Adds a table that is fitted to the screen, and leaves the JSON as it is. A narrow screen drops the columns whose
    /// headings are in `optional_columns`.
    pub fn screen_columns<T>(
        self,
        rows: &[T],
        columns: &[Column<T>],
        optional_columns: &'static [&'static str],
    ) -> Self {
        let (headings, text_rows) = headings_and_rows(rows, columns);
        self.table(headings, text_rows, Some(optional_columns))
    }

    /// Adds a table that has no JSON form.
    pub fn text_columns<T>(
        self,
        rows: impl IntoIterator<Item = T>,
        columns: &[TextColumn<T>],
    ) -> Self {
        let headings: Vec<&'static str> = columns.iter().map(|(heading, _)| *heading).collect();
        let cells = |row: T| text_row(columns.iter().map(|(_, cell)| cell(&row)));
        self.table(headings, rows.into_iter().map(cells).collect(), None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::report::OutputFormat;

    #[test]
    fn a_cell_colours_its_row() {
        let columns: &[Column<i64>] = &[
            ("Lag", "", |lag| {
                plain_cell(*lag).colour_row_if(*lag > 0, Colour::Red)
            }),
            ("Group", "", |_| plain_cell("G")),
        ];
        let (_, rows) = headings_and_rows(&[0, 1], columns);
        assert_eq!((rows[0].colour, rows[1].colour), (None, Some(Colour::Red)));
    }

    #[test]
    fn a_column_is_in_text_and_json_or_in_one_of_them() {
        let columns: &[Column<(i64, Option<&str>)>] = &[
            ("Offset", "offset", |row| plain_cell(row.0)),
            ("Size", "", |row| plain_cell(row.0 * 2)),
            ("", "exact", |row| plain_cell(row.0)),
            ("Group", "group", |row| plain_cell(row.1)),
            ("Ready", "ready", |row| formatted_cell(row.0 > 1, "-")),
        ];
        let rows = [(1, Some("G")), (20, None)];
        let report = Report::default().columns(&rows, columns);
        let text = "Offset  Size  Group  Ready\n1       2     G      -\n20      40           -\n";
        assert_eq!(report.to_string_in(OutputFormat::Text, false), text);
        let objects = json!([
            { "offset": 1, "exact": 1, "group": "G", "ready": false },
            { "offset": 20, "exact": 20, "group": null, "ready": true },
        ]);
        assert_eq!(
            report.to_string_in(OutputFormat::Json, true),
            format!("{objects}\n")
        );
    }
}
