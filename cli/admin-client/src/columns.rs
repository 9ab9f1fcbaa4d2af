//! Lays out the rows of a table. Columns that do not fit the terminal move below their row, each with its
//! heading. No value is cut, so that users can copy it.

use chancery_base::printable;

use crate::paint::{Paint, Tone};

const GAP: &str = "  ";

/// The layout of one table.
pub struct Columns<'a> {
    headings: &'a [String],
    /// Of the columns that fit.
    widths: &'a [usize],
    paint: Paint,
}

impl<'a> Columns<'a> {
    /// `widths` has the number of characters of each column.
    pub fn new(headings: &'a [String], mut widths: &'a [usize], paint: Paint) -> Self {
        let needed = |of: &[usize]| of.iter().sum::<usize>() + GAP.len() * (of.len() - 1);
        while widths.len() > 1 && paint.width().is_some_and(|width| needed(widths) > width) {
            widths = &widths[..widths.len() - 1];
        }
        Self {
            headings,
            widths,
            paint,
        }
    }

    /// The headings of the columns that fit.
    pub fn headings(&self) -> &'a [String] {
        &self.headings[..self.widths.len().min(self.headings.len())]
    }

    /// A row without colours.
    pub fn row(&self, cells: &[String]) -> String {
        self.painted_row(cells, |_, cell| cell.to_owned())
    }

    /// A row without its last line break. `colour` gets the column and the escaped cell.
    pub fn painted_row(&self, cells: &[String], colour: impl Fn(usize, &str) -> String) -> String {
        let (mut line, mut below, mut room) = (String::new(), String::new(), 0_usize);
        for (at, cell) in cells.iter().map(|cell| printable(cell)).enumerate() {
            let (length, painted) = (cell.chars().count(), colour(at, &cell));
            if let Some(width) = self.widths.get(at) {
                line += &(painted + &" ".repeat(width.saturating_sub(length)) + GAP);
            } else if !matches!(&*cell, "" | "-") {
                let label = format!("{GAP}{}: ", self.headings.get(at).map_or("", |text| text));
                if label.len() + length > room {
                    below.push('\n');
                    room = self.paint.width().unwrap_or(0);
                }
                room = room.saturating_sub(label.len() + length);
                below += &(self.paint.apply(Tone::Quiet, &label) + &painted);
            }
        }
        line.trim_end().to_owned() + &below
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::headed_table;

    #[test]
    fn row_narrow_terminal_moves_columns_below_and_cuts_nothing() {
        for (width, expected) in [
            (
                20,
                "NAME            A  B\nweb-0123456789  é  2\ndb              3  -\n",
            ),
            (
                19,
                "NAME            A\nweb-0123456789  é\n  B: 2\ndb              3\n",
            ),
            (12, "NAME\nweb-0123456789\n  A: é  B: 2\ndb\n  A: 3\n"),
            (1, "NAME\nweb-0123456789\n  A: é\n  B: 2\ndb\n  A: 3\n"),
        ] {
            let rows = [["web-0123456789", "é", "2"], ["db", "3", "-"]];
            let rows = rows.map(|row| row.map(str::to_owned).to_vec());
            let paint = Paint::Fitted {
                width,
                has_colours: false,
            };
            assert_eq!(headed_table(&["NAME", "A", "B"], rows, paint), expected);
        }
    }
}
