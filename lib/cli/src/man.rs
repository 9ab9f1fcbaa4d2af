//! Manual pages, one for each command: `chancery.1`, `chancery-entry.1`, `chancery-entry-create.1`.

use std::io;
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::Flags;

/// Writes the pages of `command` and all its subcommands into `folder`, which is created if it is
/// missing. Existing pages are replaced.
///
/// # Errors
/// The folder or a page cannot be written.
pub fn write_man_pages(command: Command, folder: &Path, flags: Flags) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    write(&command, None, folder, flags)
}

fn write(command: &Command, parent: Option<&str>, folder: &Path, flags: Flags) -> io::Result<()> {
    let name = page_name(command);
    std::fs::write(
        folder.join(format!("{name}.1")),
        page(command, parent, flags)?,
    )?;
    for subcommand in visible_subcommands(command) {
        write(subcommand, Some(name), folder, flags)?;
    }
    Ok(())
}

fn page_name(command: &Command) -> &str {
    command
        .get_display_name()
        .unwrap_or_else(|| command.get_name())
}

pub(crate) fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|verb| !verb.is_hide_set())
}

/// One page.
fn page(command: &Command, parent: Option<&str>, flags: Flags) -> io::Result<String> {
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    if command.get_arguments().any(|arg| !arg.is_hide_set()) {
        man.render_options_section(&mut page)?;
    }
    if visible_subcommands(command).next().is_some() {
        commands(command).to_writer(&mut page)?;
    }
    let after = command
        .get_after_long_help()
        .or_else(|| command.get_after_help());
    if let Some(after) = after {
        notes_and_examples(&after.to_string()).to_writer(&mut page)?;
    }
    if let Some(parent) = parent {
        let mut see_also = Roff::new();
        see_also.control("SH", ["SEE ALSO"]);
        see_also.text([bold(parent), roman("(1)")]);
        see_also.to_writer(&mut page)?;
    }
    let page = String::from_utf8(page).expect("man pages are UTF-8");
    // Each section begins with a definition that a page needs only once.
    let preamble = Roff::new().render();
    let page = page.replace(&preamble, "");
    // The space between a flag's help and its possible values.
    let page = page.replace("\n.br\n\n.br\n", "\n.sp\n");
    // The date is empty, so that the pages of a version do not depend on when they are built.
    let name = page_name(command).to_uppercase();
    let version = env!("CARGO_PKG_VERSION");
    let title = format!(".TH {name} 1 \"\" \"Chancery {version}\" \"Chancery Manual\"\n");
    let page = preamble + &title + &page;
    Ok(match flags {
        // Flags are the only bold words that begin with dashes.
        Flags::OneDash => page.replace(r"\fB\-\-", r"\fB\-"),
        Flags::TwoDashes => page,
    })
}

/// The subcommands, by the names of their pages.
fn commands(command: &Command) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["COMMANDS"]);
    for subcommand in visible_subcommands(command) {
        roff.control("TP", []);
        roff.text([bold(page_name(subcommand)), roman("(1)")]);
        let about = subcommand.get_about().map(ToString::to_string);
        roff.text([roman(about.unwrap_or_default())]);
    }
    roff
}

/// Sections for the text after the flags in a command's help: "Example:" or "Examples:" with
/// indented lines, and paragraphs.
fn notes_and_examples(text: &str) -> Roff {
    let is_heading = |line: &&str| matches!(*line, "Example:" | "Examples:");
    let (examples, notes): (Vec<&str>, Vec<&str>) = text
        .lines()
        .filter(|line| !is_heading(line))
        .partition(|line| line.starts_with("  "));
    let mut roff = Roff::new();
    if notes.iter().any(|line| !line.is_empty()) {
        roff.control("SH", ["NOTES"]);
        for line in notes.iter().filter(|line| !line.is_empty()) {
            roff.text([roman(*line)]);
        }
    }
    if !examples.is_empty() {
        roff.control("SH", ["EXAMPLES"]);
        roff.control("nf", []);
        for line in examples {
            roff.text([roman(line.trim_start())]);
        }
        roff.control("fi", []);
    }
    roff
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn pages(flags: Flags) -> tempfile::TempDir {
        let create = Command::new("create")
            .about("Creates entries")
            .arg(Arg::new("spiffeID").long("spiffeID").help("The ID"))
            .after_help("Examples:\n  program entry create -spiffeID x\n\nIt is replicated.");
        let entry = Command::new("entry").subcommand(create);
        let hidden = Command::new("man").hide(true);
        let command = Command::new("program").subcommands([entry, hidden]);
        let folder = tempfile::tempdir().unwrap();
        write_man_pages(command, &folder.path().join("man1"), flags).unwrap();
        folder
    }

    #[test]
    fn write_man_pages_writes_one_for_each_visible_command() {
        let folder = pages(Flags::OneDash);
        let files = std::fs::read_dir(folder.path().join("man1")).unwrap();
        let mut names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(
            names,
            ["program-entry-create.1", "program-entry.1", "program.1"]
        );
    }

    #[test]
    fn page_shows_flags_as_users_type_them() {
        let page = |flags| {
            let folder = pages(flags);
            std::fs::read_to_string(folder.path().join("man1/program-entry-create.1")).unwrap()
        };
        let one = page(Flags::OneDash);
        assert!(one.contains(r"\fB\-spiffeID\fR"), "{one}");
        assert!(!one.contains(r"\fB\-\-spiffeID\fR"), "{one}");
        let two = page(Flags::TwoDashes);
        assert!(two.contains(r"\fB\-\-spiffeID\fR"), "{two}");
    }

    #[test]
    fn page_has_examples_and_notes_in_sections_of_their_own() {
        let folder = pages(Flags::OneDash);
        let page = folder.path().join("man1/program-entry-create.1");
        let page = std::fs::read_to_string(page).unwrap();
        let examples = ".SH EXAMPLES\n.nf\nprogram entry create \\-spiffeID x\n.fi\n";
        assert!(page.contains(examples), "{page}");
        assert!(page.contains(".SH NOTES\nIt is replicated.\n"), "{page}");
        assert!(page.contains("\\fBprogram\\-entry\\fR(1)"), "{page}");
    }
}
