//! A table of the page, whose rows can come from several runs.

use std::fmt::{self, Write as _};

/// Last column of a table with rows of several runs. It has the number of the note below the table.
const RUN: &str = "run";

/// Measured rows. `Display` writes them as Markdown.
pub(super) struct Table {
    /// Name of its markers on the page.
    pub(super) section: &'static str,
    /// Whether it has all rows, so that the page keeps none of an earlier run.
    pub(super) is_whole: bool,
    /// How many columns the page has. Any further ones are only printed.
    width: usize,
    columns: Vec<String>,
    rows: Vec<Vec<String>>,
}

/// A row of the page, and the note that says how it was measured.
struct Row {
    cells: Vec<String>,
    note: String,
}

impl Table {
    pub(super) fn new(section: &'static str, columns: &[&str]) -> Self {
        Self {
            section,
            is_whole: true,
            width: columns.len(),
            columns: columns.iter().map(ToString::to_string).collect(),
            rows: Vec::new(),
        }
    }

    /// Adds columns that the page does not have.
    pub(super) fn print_also(&mut self, columns: &[&str]) {
        self.columns.extend(columns.iter().map(ToString::to_string));
    }

    /// Adds a row. Missing cells at its end stay empty.
    pub(super) fn push(&mut self, mut cells: Vec<String>) {
        cells.resize(self.columns.len(), String::new());
        self.rows.push(cells);
    }

    /// The new text of the section that now has `old`: these rows replace those with the same name.
    /// `note` says how they were measured.
    pub(super) fn merged(&self, old: &str, note: &str) -> String {
        let mut rows = if self.is_whole {
            Vec::new()
        } else {
            parse(old)
        };
        for cells in &self.rows {
            let row = Row {
                cells: cells[..self.width].to_vec(),
                note: note.trim().to_owned(),
            };
            match rows.iter_mut().find(|old| old.cells[0] == cells[0]) {
                Some(old) => *old = row,
                None => rows.push(row),
            }
        }
        let mut notes = Vec::new();
        for row in &rows {
            if !notes.contains(&row.note) {
                notes.push(row.note.clone());
            }
        }
        let mut columns = self.columns[..self.width].to_vec();
        if notes.len() > 1 {
            columns.push(RUN.into());
            for (note, number) in notes.iter_mut().zip(1..) {
                for row in rows.iter_mut().filter(|row| row.note == *note) {
                    row.cells.push(format!("{number}"));
                }
                *note = format!("Run {number}: {note}");
            }
        }
        let table = markdown(&columns, rows.iter().map(|row| &row.cells));
        format!("{table}\n{}", notes.join("\n\n"))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&markdown(&self.columns, self.rows.iter()))
    }
}

fn markdown<'a>(columns: &[String], rows: impl Iterator<Item = &'a Vec<String>>) -> String {
    let line = |cells: &[String]| {
        let mut line = String::from("|");
        for cell in cells {
            let space = if cell.is_empty() { "" } else { " " };
            let _ = write!(line, " {cell}{space}|");
        }
        line + "\n"
    };
    let rule = format!("| --- |{}\n", " ---: |".repeat(columns.len() - 1));
    let rows: String = rows.map(|cells| line(cells)).collect();
    format!("{}{rule}{rows}", line(columns))
}

fn parse(section: &str) -> Vec<Row> {
    let mut paragraphs = section.trim().split("\n\n");
    let table = paragraphs.next().unwrap_or_default();
    let notes: Vec<_> = paragraphs.collect();
    let head = table.lines().next().unwrap_or_default();
    let has_runs = head.ends_with(&format!("| {RUN} |"));
    let row = |line: &str| {
        let cells = line.strip_prefix('|')?.strip_suffix('|')?.split('|');
        let mut cells: Vec<_> = cells.map(|cell| cell.trim().to_owned()).collect();
        let mut prefix = String::new();
        if has_runs {
            prefix = format!("Run {}: ", cells.pop()?);
        }
        let note = notes.iter().find_map(|note| note.strip_prefix(&prefix));
        Some(Row {
            cells,
            note: note.unwrap_or_default().to_owned(),
        })
    };
    table.lines().skip(2).filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[[&str; 3]]) -> Table {
        let mut table = Table::new("section", &["name", "figure"]);
        table.print_also(&["printed"]);
        table.is_whole = false;
        for row in rows {
            table.push(row.map(String::from).into());
        }
        table
    }

    #[test]
    fn merged_single_row_keeps_the_others_with_their_note() {
        let first = table(&[["a", "1", "x"], ["b", "", "x"]]).merged("\n", "Old\nmachine.\n");
        assert_eq!(
            first,
            "| name | figure |\n| --- | ---: |\n| a | 1 |\n| b | |\n\nOld\nmachine."
        );
        let second = table(&[["a", "2", "x"]]).merged(&first, "New.");
        assert_eq!(
            second,
            "| name | figure | run |\n| --- | ---: | ---: |\n| a | 2 | 1 |\n| b | | 2 |\n\n\
             Run 1: New.\n\nRun 2: Old\nmachine."
        );
        assert_eq!(
            table(&[["b", "3", "x"]]).merged(&second, "New."),
            "| name | figure |\n| --- | ---: |\n| a | 2 |\n| b | 3 |\n\nNew."
        );
    }

    #[test]
    fn merged_whole_table_drops_rows_that_no_longer_exist() {
        let old = table(&[["renamed", "1", "x"]]).merged("", "Old.");
        let mut whole = table(&[["a", "2", "x"]]);
        whole.is_whole = true;
        assert!(!whole.merged(&old, "New.").contains("renamed"));
    }
}
