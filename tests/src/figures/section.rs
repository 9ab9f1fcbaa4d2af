//! The generated part of a page, between two markers.

use std::ops::Range;

use super::FiguresError;

/// The page with `text` between the lines `<!-- NAME -->` and `<!-- end NAME -->`; the rest of it stays
/// as it is.
///
/// # Errors
/// The page does not have both lines, in this order.
pub fn replace_section(page: &str, name: &str, text: &str) -> Result<String, FiguresError> {
    let range = locate(page, name)?;
    let text = text.trim();
    Ok(format!(
        "{}\n{text}\n\n{}",
        &page[..range.start],
        &page[range.end..]
    ))
}

/// The text between the lines `<!-- NAME -->` and `<!-- end NAME -->`.
///
/// # Errors
/// The page does not have both lines, in this order.
pub fn section<'a>(page: &'a str, name: &str) -> Result<&'a str, FiguresError> {
    Ok(&page[locate(page, name)?])
}

fn locate(page: &str, name: &str) -> Result<Range<usize>, FiguresError> {
    let first = format!("<!-- {name} -->\n");
    let range = page.find(&first).and_then(|at| {
        let start = at + first.len();
        Some(start..start + page[start..].find(&format!("<!-- end {name} -->"))?)
    });
    range.ok_or_else(|| FiguresError::NoSection { name: name.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str =
        "# Title\n\n<!-- a -->\nold\n<!-- end a -->\n\nBy hand.\n<!-- b -->\n<!-- end b -->\n";

    #[test]
    fn replace_section_text_outside_markers_stays() {
        let page = replace_section(PAGE, "a", "new\n").unwrap();
        let expected = "# Title\n\n<!-- a -->\n\nnew\n\n<!-- end a -->\n\nBy hand.\n<!-- b -->\n<!-- end b -->\n";
        assert_eq!(page, expected);
        assert_eq!(
            replace_section(&page, "a", "new").unwrap(),
            page,
            "again is the same"
        );
        let page = replace_section(&page, "b", "other").unwrap();
        assert!(page.ends_with("By hand.\n<!-- b -->\n\nother\n\n<!-- end b -->\n"));
    }

    #[test]
    fn replace_section_missing_markers_fails_with_name() {
        for page in ["", "<!-- c -->\n", "<!-- end c -->\n<!-- c -->\n"] {
            let error = replace_section(page, "c", "new").unwrap_err().to_string();
            assert!(error.contains("<!-- end c -->"), "{error}");
        }
    }
}
