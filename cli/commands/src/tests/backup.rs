//! `backup save` up to the point where the file is verified.

use chancery_api::chancery::backup::v1::SaveResponse;

use super::refused;
use crate::LocalVerb;
use crate::testing::{Answer, FakeServer, run_with};

#[test]
fn backup_save_server_unreachable_creates_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.backup");
    let said = refused(&format!("backup save -file {}", file.display()));
    assert!(said.contains("cannot reach the server"), "{said}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn backup_save_to_standard_output_writes_only_the_backup() {
    let chunk = b"backup".to_vec();
    let sent = Answer::ok("/chancery.backup.v1.Backup/Save", &SaveResponse { chunk });
    let server = FakeServer::start([sent]);
    let at_terminal = server.run_at_terminal("backup save -file -", &[]);
    assert!(at_terminal.err.contains("is a terminal"), "{at_terminal:?}");
    let outcome = server.run("backup save -file -");
    assert_eq!((outcome.out.as_str(), outcome.success), ("backup", true));
    let refused = server.run("backup save -file -");
    assert_eq!((refused.out.as_str(), refused.success), ("", false));
}

#[test]
fn backup_save_to_a_link_to_a_stream_keeps_the_link() {
    let dir = tempfile::tempdir().unwrap();
    for (name, target, out) in [("out", "/dev/stdout", "backup"), ("null", "/dev/null", "")] {
        let chunk = b"backup".to_vec();
        let sent = Answer::ok("/chancery.backup.v1.Backup/Save", &SaveResponse { chunk });
        let link = dir.path().join(name);
        std::os::unix::fs::symlink(target, &link).unwrap();
        let line = format!("backup save -file {}", link.display());
        let outcome = FakeServer::start([sent]).run(&line);
        assert_eq!((outcome.out.as_str(), outcome.success), (out, true));
        assert!(link.is_symlink());
    }
}

#[test]
fn backup_save_contradicting_destinations_fail() {
    for flags in [
        "-force",
        "-keep 3",
        "-file a -keep 3",
        "-file a -directory b",
        "-directory b -keep 0",
    ] {
        let said = refused(&format!("backup save {flags}"));
        assert!(said.contains("--help"), "{flags}: {said}");
    }
}

#[test]
fn backup_save_received_file_gets_its_name_only_from_keep() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.backup");
    let sent = || {
        let chunk = b"backup".to_vec();
        Answer::ok("/chancery.backup.v1.Backup/Save", &SaveResponse { chunk })
    };
    let server = FakeServer::start([sent(), sent()]);
    let (path, socket) = (
        file.display().to_string(),
        server.socket().display().to_string(),
    );
    let line = ["backup", "save", "-file", &path, "-socketPath", &socket];
    for verified in [false, true] {
        let outcome = run_with(&line, "", &|verb, host| {
            let LocalVerb::BackupKeep(received) = verb else {
                panic!("{verb:?}")
            };
            assert_eq!(std::fs::read(received.path())?, b"backup");
            assert!(!file.exists());
            anyhow::ensure!(verified, "damaged");
            assert_eq!(received.keep("c", 0, |_| None, host)?, file);
            Ok(())
        });
        assert_eq!(outcome.success, verified, "{}", outcome.err);
        // The temporary file is gone in both cases.
        let files = std::fs::read_dir(folder.path()).unwrap().count();
        assert_eq!(files, usize::from(verified));
    }
}
