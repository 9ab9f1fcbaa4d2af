//! `hsm`: the token that keeps the authorities' keys.
//!
//! `init`, `check` and `bench` use the token directly, since it must be ready before the cluster's
//! first start. The other verbs call a server.

mod backup;
mod keys;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::output;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{RetryLoginRequest, RetryLoginResponse};
use clap::{Args, Subcommand};

use crate::local_verb::{HsmBench, HsmCheck, HsmInit, LocalVerb, RunLocal};

/// The verbs of `hsm`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Initialises the configured token, unless it exists already
    ///
    /// The first uninitialised token of keys.pkcs11.module gets the label keys.pkcs11.token_label and
    /// the user PIN of keys.pkcs11.pin_file. Run it on one server; run again, it changes nothing.
    Init(HsmInit),
    /// Makes the server try its PIN again, after the token refused one
    ///
    /// After the token refused a PIN, or while it reports that few tries are left, no server of the
    /// cluster tries one by itself. Correct the PIN file first: too many wrong PINs lock the token.
    /// After a success the other servers log in by themselves again.
    Retry(Retry),
    /// Checks whether module, token, PIN and keys fit the configuration
    ///
    /// For every configured key type it creates a test key, signs, verifies, uses the key from a second
    /// process, and deletes it. It fails if a step fails. The output has no secrets; attach it to a
    /// bug report about an HSM.
    Check(HsmCheck),
    /// Measures how many signatures the token makes per second
    ///
    /// It creates a key on the token, signs with each number of sessions, verifies every signature,
    /// and destroys the key. Servers that use the token at the same time lower the result.
    Bench(HsmBench),
    /// Lists the server's keys and what uses them; can destroy unused ones (orphans)
    ///
    /// Orphans are keys of this cluster that no authority uses: from an interrupted creation, or of
    /// a revoked or expired authority. Keys of other clusters in the same token are listed and
    /// never destroyed.
    Keys(keys::Keys),
    /// Takes over the keys of a cluster that was restored or recovered
    ///
    /// It compares every key that this cluster needs with the replicated state. With -yes, `hsm
    /// keys -sweep` can then destroy orphans from before the restore.
    Adopt(keys::Adopt),
    /// Records that you have backed up the HSM
    ///
    /// Chancery cannot see the backups that the HSM's own tool makes. `status` reports the CA keys that
    /// are newer than the last one that you have confirmed.
    ConfirmBackup(backup::ConfirmBackup),
}

/// `hsm retry`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
        chancery hsm retry -socketPath /run/chancery/api.sock")]
pub(crate) struct Retry {
    /// Tries the refused PIN again; use it after you have changed the token's PIN to that one
    #[arg(long = "samePin")]
    same_pin: bool,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
        match self {
            Verb::Init(verb) => LocalVerb::HsmInit(verb).run(host, run_local),
            Verb::Check(verb) => LocalVerb::HsmCheck(verb).run(host, run_local),
            Verb::Bench(verb) => LocalVerb::HsmBench(verb).run(host, run_local),
            Verb::Keys(verb) => verb.run(host),
            Verb::Adopt(verb) => verb.run(host),
            Verb::ConfirmBackup(verb) => verb.run(host),
            Verb::Retry(verb) => Session::run_on_one_node(&verb.common, host, async |session| {
                verb.retry(session).await
            }),
        }
    }
}

impl Retry {
    async fn retry(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = ClusterClient::new(session.channel().await?);
        let asked = RetryLoginRequest {
            same_pin: self.same_pin,
        };
        let call = client.retry_login(request(asked));
        let answer = session.call(call).await?;
        if session.is_json() {
            let value = serde_json::json!({
                "token_label": answer.token_label,
                "token_serial": answer.token_serial,
                "not_needed": answer.not_needed,
                "refused_elsewhere": answer.refused_elsewhere,
            });
            return session.out(&output::value_json(&value)?);
        }
        session.out(&retry_text(&answer))
    }
}

fn retry_text(answer: &RetryLoginResponse) -> String {
    let token = format!(
        "Token \"{}\" (serial {})",
        answer.token_label, answer.token_serial
    );
    match (answer.not_needed, answer.refused_elsewhere.as_str()) {
        (false, _) => format!(
            "{token} took the PIN. This server signs again; the others log in by themselves, except where \
             their own PIN was refused: correct it there and run this command there.\n"
        ),
        (true, "") => format!("{token} is in use by this server; nothing was tried.\n"),
        (true, elsewhere) => format!(
            "{token} is in use by this server; nothing was tried. It refused another server ({elsewhere}): \
             correct the PIN there and run this command there.\n"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Answer, FakeServer};

    #[test]
    fn hsm_retry_prints_the_result_and_the_next_step() {
        const PATH: &str = "/chancery.cluster.v1.Cluster/RetryLogin";
        let took = RetryLoginResponse {
            token_label: "ca".into(),
            token_serial: "42".into(),
            ..RetryLoginResponse::default()
        };
        let not_needed = RetryLoginResponse {
            not_needed: true,
            ..took.clone()
        };
        let elsewhere = RetryLoginResponse {
            refused_elsewhere: "node 3: CKR_PIN_INCORRECT".into(),
            ..not_needed.clone()
        };
        for (answer, wanted) in [
            (
                took,
                "Token \"ca\" (serial 42) took the PIN. This server signs again",
            ),
            (not_needed, "is in use by this server; nothing was tried.\n"),
            (
                elsewhere,
                "It refused another server (node 3: CKR_PIN_INCORRECT): correct the PIN there",
            ),
        ] {
            let server = FakeServer::start([Answer::ok(PATH, &answer)]);
            let outcome = server.run("hsm retry");
            assert!(outcome.out.contains(wanted), "{}", outcome.out);
        }
        let server = FakeServer::start([Answer::refusal(PATH, 9, "nothing was tried")]);
        let outcome = server.run("hsm retry -samePin");
        assert!(!outcome.success);
        assert!(
            outcome.err.contains("Error: nothing was tried"),
            "{}",
            outcome.err
        );
        assert!(server.request::<RetryLoginRequest>(0).same_pin);
    }
}
