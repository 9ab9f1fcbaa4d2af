use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, chown};

use super::*;

/// Creates a file of this process's user.
fn file(dir: &tempfile::TempDir, content: &[u8], mode: u32) -> PathBuf {
    let path = dir.path().join("secret");
    fs::write(&path, content).expect("writes");
    fs::set_permissions(&path, Permissions::from_mode(mode)).expect("sets the mode");
    path
}

fn problem(file: &SecretFile<'_>) -> SecretFileProblem {
    let error = file.read().expect_err("is refused");
    assert_eq!(error.path, file.path);
    error.problem
}

#[test]
fn read_follows_owner_and_mode() {
    assert!(rustix::process::geteuid().is_root(), "needs root");
    let dir = tempfile::tempdir().expect("a directory");
    let path = file(&dir, b"0123456789abcdef", 0o600);
    let secret = SecretFile::password(&path, 16..=64);
    for (owner, mode, is_good) in [
        (0, 0o600, true),
        (0, 0o400, true),
        // As from systemd and Kubernetes.
        (0, 0o440, true),
        (0, 0o640, true),
        (0, 0o660, false),
        (0, 0o650, false),
        (0, 0o644, false),
        (0, 0o604, false),
        (1, 0o600, false),
        (1, 0o440, false),
    ] {
        chown(&path, Some(owner), None).expect("changes the owner");
        fs::set_permissions(&path, Permissions::from_mode(mode)).expect("sets the mode");
        let refused = SecretFileProblem::Permissions {
            mode,
            owner,
            user: 0,
        };
        let wanted = if is_good { Ok(()) } else { Err(refused) };
        let found = secret.read().map(drop).map_err(|error| error.problem);
        assert_eq!(found, wanted, "{owner} {mode:o}");
        let of_root = secret.clone().for_root().read().is_ok();
        assert_eq!(of_root, is_good || mode == 0o600, "{owner} {mode:o}");
        let (_, concern) = secret.read_with_warning().expect("is read all the same");
        assert_eq!(concern.map(|error| error.problem), wanted.err());
    }
}

#[test]
fn display_of_permissions_names_file_mode_owner_and_remedy() {
    let text = |owner, user| {
        let problem = SecretFileProblem::Permissions {
            mode: 0o644,
            owner,
            user,
        };
        let path = PathBuf::from("/pin");
        SecretFileError { path, problem }.to_string()
    };
    assert_eq!(
        text(998, 998),
        "/pin: permissions 0644, owned by user 998: too open; run `chmod 0600 /pin`, or have it owned by root with mode 0640 or less"
    );
    assert_eq!(
        text(0, 998),
        format!(
            "/pin: permissions 0644, owned by user 0: too open; run `chgrp {} /pin` and `chmod 0640 /pin`",
            rustix::process::getegid().as_raw()
        )
    );
    assert_eq!(
        text(1, 998),
        "/pin: permissions 0644, owned by user 1: it must be owned by user 998, which runs this program, with mode 0600 or less, \
         or owned by root with mode 0640 or less"
    );
}

#[test]
fn read_password_cuts_one_line_ending_only() {
    let dir = tempfile::tempdir().expect("a directory");
    for (content, wanted) in [
        (&b"1234"[..], &b"1234"[..]),
        (b"1234\n", b"1234"),
        (b"1234\r\n", b"1234"),
        (b"1234\n\n", b"1234\n"),
        (b"1234\r", b"1234\r"),
        (b" 1234 \n", b" 1234 "),
        (b"\xff\n", b"\xff"),
    ] {
        let path = file(&dir, content, 0o600);
        let secret = SecretFile::password(&path, 1..=6).read().expect("is read");
        assert_eq!(*secret, wanted);
    }
}

#[test]
fn read_pin_finds_it_however_it_was_saved() {
    let dir = tempfile::tempdir().expect("a directory");
    let read = |content: &[u8]| {
        let path = file(&dir, content, 0o600);
        let pin = SecretFile::pin(&path, 1..=6).read();
        pin.map(|pin| pin.to_vec()).map_err(|error| error.problem)
    };
    for content in [
        &b"1234"[..],
        b"1234\n\n",
        b"1234\r\n\r\n",
        b"\n  \n1234\n",
        b"\xef\xbb\xbf1234\r\n",
        b"\xef\xbb\xbf\r\n1234",
    ] {
        assert_eq!(read(content).as_deref(), Ok(&b"1234"[..]), "{content:?}");
    }
    // Any other byte may be part of it.
    assert_eq!(read(b" 12 3 \n").as_deref(), Ok(&b" 12 3 "[..]));
    assert_eq!(read(b"\x80\xff\n").as_deref(), Ok(&b"\x80\xff"[..]));
    for (content, problem) in [
        (&b"\xff\xfe1\0"[..], SecretFileProblem::NotText),
        (b"\xfe\xff\x001", SecretFileProblem::NotText),
        (b"1234\n5678\n", SecretFileProblem::Lines),
        (b"\n\r\n", SecretFileProblem::Empty),
        (b"1234567\n", SecretFileProblem::Length { min: 1, max: 6 }),
    ] {
        assert_eq!(read(content), Err(problem), "{content:?}");
    }
}

#[test]
fn read_token_finds_it_however_it_was_saved() {
    let dir = tempfile::tempdir().expect("a directory");
    for content in [
        "t-1",
        "t-1\n",
        " t-1\r\n\r\n",
        "\u{feff}t-1",
        "Token: t-1\n",
        "\u{feff}Token: t-1\r\nWarning: Missing SPIFFE ID.\r\n",
        "\u{feff}\r\nToken: t-1",
        "\n\u{feff}t-1\n\n",
        "\n\nToken:\tt-1 \n\n",
    ] {
        let path = file(&dir, content.as_bytes(), 0o600);
        let token = SecretFile::token(&path, 3).read_text().expect("is read");
        assert_eq!(*token, "t-1", "{content:?}");
    }
    let path = file(&dir, b"\xff\xfet\0-\x001\0", 0o600);
    let token = SecretFile::token(&path, 100);
    assert_eq!(problem(&token), SecretFileProblem::NotText);
}

#[test]
fn read_refuses_what_is_no_secret() {
    let dir = tempfile::tempdir().expect("a directory");
    let length = SecretFileProblem::Length { min: 4, max: 8 };
    for (content, wanted) in [
        (&b""[..], SecretFileProblem::Empty),
        (b"\n", SecretFileProblem::Empty),
        (b"123", length),
        (b"123456789", length),
        (&[b'1'; 100_000], length),
    ] {
        let path = file(&dir, content, 0o600);
        assert_eq!(problem(&SecretFile::password(&path, 4..=8)), wanted);
    }
    let missing = dir.path().join("missing");
    for (path, wanted) in [
        (missing.as_path(), SecretFileProblem::Missing),
        (dir.path(), SecretFileProblem::NotRegular),
    ] {
        assert_eq!(problem(&SecretFile::password(path, 4..=8)), wanted);
    }
}

#[test]
fn read_document_of_any_size_returns_all_of_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let max = 3 * BUFFER_BYTES;
    for length in [1, BUFFER_BYTES - 1, BUFFER_BYTES, BUFFER_BYTES + 1, max] {
        let content: Vec<u8> = (0..length).map(|at| at.to_le_bytes()[0]).collect();
        let path = file(&dir, &content, 0o600);
        let read = SecretFile::document(&path, max).read().expect("is read");
        assert_eq!(*read, content);
    }
}

#[test]
fn read_pipe_is_refused_or_waits_for_its_writer() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("pipe");
    let made = std::process::Command::new("mkfifo")
        .args(["-m", "600"])
        .arg(&path)
        .status();
    assert!(made.expect("mkfifo runs").success());
    let token = SecretFile::token(&path, 3);
    assert_eq!(problem(&token), SecretFileProblem::NotRegular);

    let written = path.clone();
    let writer = std::thread::spawn(move || {
        let mut pipe = OpenOptions::new().write(true).open(written)?;
        pipe.write_all(b"t-1\n")
    });
    let read = token.or_pipe().read_text().expect("is read");
    assert_eq!(*read, "t-1");
    writer.join().expect("ends").expect("writes");
}
