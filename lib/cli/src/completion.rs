//! Completion scripts.
//!
//! `clap_complete` only supports flags with two dashes. For programs that also accept one dash, the
//! lines for flags in its bash and zsh scripts are changed: they complete with as many dashes as
//! the user typed. Its fish script ignores the third level of verbs, so [`fish`] generates that
//! script itself.

use clap::{Command, ValueEnum};
use clap_complete::{Generator, aot};

use crate::man::visible_subcommands;
use crate::{Flags, fish};

/// Shells with a completion script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// GNU Bash 4.4 or newer
    Bash,
    /// The Z shell
    Zsh,
    /// fish 3 or newer
    Fish,
}

/// The completion script of `command` for `shell`.
#[must_use]
pub fn completion(mut command: Command, shell: Shell, flags: Flags) -> String {
    let name = command.get_name().to_owned();
    match (shell, flags) {
        (Shell::Fish, _) => {
            command.build();
            fish::script(&command, flags)
        }
        (Shell::Bash, Flags::TwoDashes) => bash(&command, &name),
        (Shell::Bash, Flags::OneDash) => bash_with_one_dash(&bash(&command, &name)),
        (Shell::Zsh, Flags::TwoDashes) => generate(aot::Zsh, &command, &name),
        (Shell::Zsh, Flags::OneDash) => zsh_with_one_dash(&generate(aot::Zsh, &command, &name)),
    }
}

fn generate(generator: impl Generator, command: &Command, name: &str) -> String {
    let mut command = without_hidden_commands(command);
    command.set_bin_name(name);
    command.build();
    let mut script = Vec::new();
    generator
        .try_generate(&command, &mut script)
        .expect("writing to a vector cannot fail");
    String::from_utf8(script).expect("completion scripts are UTF-8")
}

/// `clap_complete` also offers hidden commands, and clap cannot remove one. So this copies the others.
fn without_hidden_commands(command: &Command) -> Command {
    if !command.has_subcommands() {
        return command.clone();
    }
    // clap keeps only static text. The process ends after it has printed the script.
    let kept = |text: &str| &*text.to_owned().leak();
    let mut copy = Command::new(kept(command.get_name()))
        .about(command.get_about().cloned().unwrap_or_default())
        .disable_help_subcommand(command.is_disable_help_subcommand_set())
        .args(command.get_arguments().cloned())
        .groups(command.get_groups().cloned())
        .subcommands(visible_subcommands(command).map(without_hidden_commands));
    if let Some(version) = command.get_version() {
        copy = copy.version(kept(version));
    }
    copy
}

/// `clap_complete` 4.6 mixes up its labels if the program's name contains a dash, so the real name
/// is only used where the script is registered.
fn bash(command: &Command, name: &str) -> String {
    let plain = name.replace('-', "_");
    generate(aot::Bash, command, &plain).replace(
        &format!(" -o default {plain}\n"),
        &format!(" -o default {name}\n"),
    )
}

/// The script lists flags in `opts` and looks up in `prev` which flag a value belongs to.
fn bash_with_one_dash(script: &str) -> String {
    script
        .replacen(
            "    opts=\"\"\n",
            "    opts=\"\"\n    \
             # Flags have one dash or two: complete with as many as were typed.\n    \
             local dashes=\"-\"\n    \
             [[ ${cur} == --* ]] && dashes=\"--\"\n    \
             [[ ${prev} == -[!-]?* ]] && prev=\"-${prev}\"\n",
            1,
        )
        .replace(
            "compgen -W \"${opts}\"",
            "compgen -W \"${opts//--/${dashes}}\"",
        )
}

/// Gives each flag one dash; a second dash that was typed is ignored.
fn zsh_with_one_dash(script: &str) -> String {
    let mut changed = String::with_capacity(script.len());
    for line in script.lines() {
        match line.split_once('[') {
            Some((flag, rest)) if flag.starts_with('\'') => {
                changed.push_str(&flag.replace("--", "-"));
                changed.push('[');
                changed.push_str(rest);
            }
            // With `-s`, zsh would read `-name` as several flags of one letter.
            _ => changed.push_str(&line.replace("_arguments_options=(-s ", "_arguments_options=(")),
        }
        changed.push('\n');
        if line == "    local ret=1" {
            changed.push_str(
                "    # Flags have one dash or two: complete with as many as were typed.\n    \
                 [[ $PREFIX == --* ]] && compset -P '-'\n    \
                 words=(\"${(@)words/#--/-}\")\n",
            );
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use std::process::Command as Process;

    use clap::Arg;

    use super::*;

    fn command() -> Command {
        let create = Command::new("create")
            .arg(
                Arg::new("spiffeID")
                    .long("spiffeID")
                    .help("It's the ID [x]"),
            )
            .arg(Arg::new("mode").long("mode").value_parser(["one", "two"]));
        let hidden = Command::new("conceal").hide(true);
        let entry = Command::new("entry").subcommands([create, hidden]);
        Command::new("some-program").subcommand(entry)
    }

    /// What bash suggests for the last word.
    fn offered(flags: Flags, words: &[&str]) -> Vec<String> {
        let script = completion(command(), Shell::Bash, flags);
        let ask = r#"
            shift; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _some_program "$1" "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
            printf '%s\n' "${COMPREPLY[@]}""#;
        let output = Process::new("bash")
            .args(["--norc", "-c", &format!("{script}{ask}"), "bash", "-"])
            .arg("some-program")
            .args(words)
            .output()
            .unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        stdout.lines().map(str::to_owned).collect()
    }

    #[test]
    fn bash_completes_verbs() {
        assert_eq!(offered(Flags::OneDash, &["ent"]), ["entry"]);
        assert_eq!(offered(Flags::OneDash, &["entry", "c"]), ["create"]);
    }

    #[test]
    fn scripts_leave_out_hidden_commands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = completion(command(), shell, Flags::OneDash);
            assert!(script.contains("create"), "{script}");
            assert!(!script.contains("conceal"), "{script}");
        }
    }

    #[test]
    fn bash_completes_flags_with_the_dashes_that_were_typed() {
        let create = |word| offered(Flags::OneDash, &["entry", "create", word]);
        assert_eq!(create("-sp"), ["-spiffeID"]);
        assert_eq!(create("--sp"), ["--spiffeID"]);
        assert_eq!(create("-"), ["-h", "-spiffeID", "-mode", "-help"]);
        assert_eq!(
            offered(Flags::TwoDashes, &["entry", "create", "-"]),
            ["-h", "--spiffeID", "--mode", "--help"]
        );
    }

    #[test]
    fn bash_completes_values_after_either_spelling() {
        for flag in ["-mode", "--mode"] {
            assert_eq!(
                offered(Flags::OneDash, &["entry", "create", flag, "t"]),
                ["two"],
                "{flag}"
            );
        }
    }

    #[test]
    fn bash_script_is_registered_for_the_program() {
        let script = completion(command(), Shell::Bash, Flags::OneDash);
        assert!(
            script.contains(" -F _some_program -o nosort -o bashdefault -o default some-program\n")
        );
    }

    #[test]
    fn zsh_script_declares_flags_with_one_dash() {
        let script = completion(command(), Shell::Zsh, Flags::OneDash);
        assert!(script.contains("-spiffeID=["), "{script}");
        assert!(!script.contains("--spiffeID"), "{script}");
        assert!(!script.contains("_arguments_options=(-s"), "{script}");
        assert!(script.contains("compset -P '-'"), "{script}");
        let script = completion(command(), Shell::Zsh, Flags::TwoDashes);
        assert!(script.contains("--spiffeID=["), "{script}");
    }

    #[test]
    fn fish_script_declares_flags_as_they_are_written() {
        let script = completion(command(), Shell::Fish, Flags::OneDash);
        let flag = "complete -c some-program -n \"__some_program_at 'entry create'\" -l spiffeID -o spiffeID -x \
                    -d 'It\\'s the ID [x]'\n";
        assert!(script.contains(flag), "{script}");
        let script = completion(command(), Shell::Fish, Flags::TwoDashes);
        assert!(!script.contains(" -o spiffeID"), "{script}");
    }
}
