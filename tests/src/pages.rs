//! Code blocks of the documentation, for tests that run them.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};

use crate::cluster::root;

/// A code block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Path of its page in the repository.
    pub page: String,
    /// Line of its first line of text.
    pub line: usize,
    /// Its text, without the indentation of a list.
    pub text: String,
    /// Whether its language is `text`: it shows output, and has nothing to run.
    pub is_output: bool,
}

/// The code blocks of some pages. [`Self::finish`] fails if one was not used.
pub struct Pages {
    blocks: Vec<(Block, bool)>,
}

impl Pages {
    /// Reads pages by their paths in the repository. `PATH#anchor` is one section with its subsections.
    ///
    /// # Errors
    /// A page cannot be read, lacks the section, or has a block without an end.
    pub fn read(pages: &[String]) -> anyhow::Result<Self> {
        let mut blocks = Vec::new();
        for page in pages {
            let (path, anchor) = page.split_once('#').unwrap_or((page, ""));
            let mut text = std::fs::read_to_string(root().join(path)).context(page.clone())?;
            if !anchor.is_empty() {
                text = section(&text, anchor).with_context(|| format!("{page} does not exist"))?;
            }
            blocks.extend(blocks_of(page, &text)?);
        }
        let blocks = blocks.into_iter().map(|block| (block, false)).collect();
        Ok(Self { blocks })
    }

    /// The pages of a folder.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn below(folder: &str, wanted: impl Fn(&str) -> bool) -> anyhow::Result<Self> {
        let mut pages = Vec::new();
        for file in std::fs::read_dir(root().join(folder))? {
            let name = file?.file_name().to_string_lossy().into_owned();
            let is_page = Path::new(&name).extension().is_some_and(|end| end == "md");
            if is_page && wanted(&name) {
                pages.push(format!("{folder}/{name}"));
            }
        }
        pages.sort();
        Self::read(&pages)
    }

    /// The only text of a block that begins with `start`, on pages whose path ends with `page`. The
    /// same text counts as used on all pages.
    ///
    /// # Errors
    /// There is none, or there are several.
    pub fn block(&mut self, page: &str, start: &str) -> anyhow::Result<String> {
        let chosen = |block: &Block| block.page.ends_with(page) && block.text.starts_with(start);
        let mut texts: Vec<_> = self.blocks.iter().map(|(block, _)| block).collect();
        texts.retain(|block| chosen(block));
        texts.dedup_by(|a, b| a.text == b.text);
        let [found] = texts.as_slice() else {
            bail!(
                "{page} has {} blocks that begin with {start:?}; this test needs one",
                texts.len()
            );
        };
        let text = found.text.clone();
        for (block, is_used) in &mut self.blocks {
            *is_used |= block.text == text;
        }
        Ok(text)
    }

    /// Checks that every block was used, except those that show output.
    ///
    /// # Errors
    /// The blocks that were not.
    pub fn finish(self) -> anyhow::Result<()> {
        let unused = self.blocks.iter().filter(|(_, is_used)| !is_used);
        let unused: Vec<_> = unused
            .filter(|(block, _)| !block.is_output)
            .map(|(block, _)| format!("{}:{}\n{}", block.page, block.line, block.text))
            .collect();
        ensure!(
            unused.is_empty(),
            "no test runs these blocks; run each, or name it with the reason why it cannot run:\n{}",
            unused.join("\n")
        );
        Ok(())
    }
}

/// `text` with empty lines outside the section, so that lines keep their numbers.
fn section(text: &str, anchor: &str) -> Option<String> {
    let mut kept = String::new();
    let mut is_code = false;
    let mut section_level = None;
    for line in text.lines() {
        is_code ^= line.trim_start().starts_with("```");
        let title = line.trim_start_matches('#');
        let level = line.len() - title.len();
        if !is_code && level > 0 {
            match section_level {
                None if anchor_of(title) == anchor => section_level = Some(level),
                Some(open) if level <= open => break,
                _ => {}
            }
        }
        if section_level.is_some() {
            kept.push_str(line);
        }
        kept.push('\n');
    }
    section_level.map(|_| kept)
}

fn anchor_of(title: &str) -> String {
    title
        .trim()
        .to_lowercase()
        .replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "")
        .replace(' ', "-")
}

fn blocks_of(page: &str, text: &str) -> anyhow::Result<Vec<Block>> {
    let mut blocks = Vec::new();
    // The block that is open, and its indentation.
    let mut open: Option<(Block, usize)> = None;
    for (at, line) in text.lines().enumerate() {
        let content = line.trim_start();
        let is_fence = content.starts_with("```");
        match &mut open {
            None if is_fence => {
                let block = Block {
                    page: page.to_owned(),
                    line: at + 2,
                    text: String::new(),
                    is_output: content == "```text",
                };
                open = Some((block, line.len() - content.len()));
            }
            None => {}
            Some(_) if is_fence => blocks.extend(open.take().map(|(block, _)| block)),
            Some((block, indent)) => {
                block.text.push_str(line.get(*indent..).unwrap_or_default());
                block.text.push('\n');
            }
        }
    }
    ensure!(open.is_none(), "{page}: a code block has no end");
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str =
        "# Title\n\n```sh\none\n```\n\n1. Step:\n\n   ```\n   two\n     three\n\n   ```\n";

    fn pages() -> Pages {
        let blocks = blocks_of("a.md", PAGE).unwrap();
        let same = blocks_of("b.md", "```sh\none\n```\n").unwrap();
        let blocks = blocks.into_iter().chain(same);
        Pages {
            blocks: blocks.map(|block| (block, false)).collect(),
        }
    }

    #[test]
    fn blocks_of_list_item_have_no_indentation() {
        let blocks = blocks_of("a.md", PAGE).unwrap();
        let found: Vec<_> = blocks.iter().map(|b| (b.line, b.text.as_str())).collect();
        assert_eq!(found, [(4, "one\n"), (10, "two\n  three\n\n")]);
        assert!(blocks_of("a.md", "```\nopen\n").is_err());
    }

    #[test]
    fn section_has_its_subsections_and_keeps_line_numbers() {
        let page = "# A\n## `B`'s\n```\n# comment\n```\n### C\n## D\n";
        let expected = "\n## `B`'s\n```\n# comment\n```\n### C\n";
        assert_eq!(section(page, "bs").unwrap(), expected);
        assert_eq!(section(page, "comment"), None);
    }

    #[test]
    fn finish_with_unused_block_is_error_with_its_place() {
        let mut pages = pages();
        assert_eq!(pages.block("a.md", "one").unwrap(), "one\n");
        let unused = pages.finish().unwrap_err().to_string();
        assert!(unused.ends_with("a.md:10\ntwo\n  three\n\n"), "{unused}");
    }

    #[test]
    fn finish_after_all_blocks_were_used_succeeds() {
        let mut pages = pages();
        assert!(pages.block("a.md", "three").is_err());
        assert!(pages.block("a.md", "").is_err());
        pages.block("a.md", "one").unwrap();
        pages.block("a.md", "two").unwrap();
        pages.finish().unwrap();
    }
}
