//! Reads secrets from a prompt, standard input or a file.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::InvitationLine;

const BYTES_MAX: u64 = 64 << 10;

/// Reads an invitation from `file`, or else from a prompt or `stdin`.
///
/// # Errors
/// The input cannot be read, or has no valid invitation.
pub fn read_invitation(
    file: Option<&Path>,
    stdin: &mut dyn Read,
) -> anyhow::Result<InvitationLine> {
    match file.filter(|path| *path != Path::new("-")) {
        Some(path) => File::open(path)
            .map_err(Into::into)
            .and_then(find)
            .context("-invitationFile"),
        None => match prompt("Paste the invitation (it is not shown): ")? {
            Some(text) => find(text.as_bytes()),
            None => find(stdin),
        },
    }
}

/// Asks for one line without showing it. `None` if standard input is not a terminal.
///
/// # Errors
/// The terminal cannot be used.
pub fn prompt(question: &str) -> io::Result<Option<String>> {
    let stdin = io::stdin();
    let Ok(before) = tcgetattr(&stdin) else {
        return Ok(None);
    };
    let (mut hidden, mut line) = (before.clone(), String::new());
    hidden.local_modes = (hidden.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
    tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    let read = io::stderr()
        .write_all(question.as_bytes())
        .and_then(|()| stdin.read_line(&mut line));
    // Further pasted lines must not reach the shell.
    tcsetattr(&stdin, OptionalActions::Flush, &before)?;
    read.map(|_| Some(line))
}

fn find(input: impl Read) -> anyhow::Result<InvitationLine> {
    let mut bytes = Vec::new();
    let length = input.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        length as u64 <= BYTES_MAX,
        "the input is larger than {BYTES_MAX} bytes; pass only the invitation"
    );
    InvitationLine::find(&bytes)
}
