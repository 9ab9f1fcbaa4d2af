//! An explanation as text for a terminal.

use chancery_api::chancery::explain::v1::{Explanation, Finding};
use chancery_base::printable;

/// The text that both `explain` commands print.
#[must_use]
pub fn text(explanation: &Explanation) -> String {
    let parent = match explanation.agent_id.split('/').nth(4) {
        Some("platform") => "Platform",
        _ => "Agent",
    };
    let mut lines = vec![format!("{parent}: {}", explanation.agent_id)];
    let mut section = |title: &str, mut items: Vec<String>| {
        if items.is_empty() {
            items.push("none".to_owned());
        }
        lines.extend([String::new(), format!("{title}:")]);
        lines.extend(items.iter().map(|item| format!("  {item}")));
    };
    let name = |finding: &Finding| format!("{}  (entry {})", finding.spiffe_id, finding.entry_id);
    section("Selectors", explanation.selectors.clone());
    section("Identities", explanation.matches.iter().map(name).collect());
    if !explanation.nearest.is_empty() {
        let both = |f: &Finding| [name(f), format!("  {}: {}", f.obstacle, f.detail)];
        let nearest = explanation.nearest.iter().flat_map(both);
        section("Nearest other entries", nearest.collect());
    }
    for note in &explanation.notes {
        lines.extend([String::new(), note.clone()]);
    }
    let lines = lines.iter().map(|line| printable(line).into_owned() + "\n");
    lines.collect()
}

/// A text as one word of a POSIX shell. Control characters are shown as escapes.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@:=,".contains(&byte);
    match !text.is_empty() && text.bytes().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", printable(text).replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_control_characters_stay_on_their_line() {
        let explanation = Explanation {
            agent_id: "spiffe://example.org/agent".into(),
            selectors: vec!["unix:user:a\nIdentities:\u{1b}[2J".into()],
            ..Explanation::default()
        };
        let text = text(&explanation);
        assert_eq!(text.lines().count(), 7, "{text}");
        assert!(text.ends_with("\nIdentities:\n  none\n") && !text.contains('\u{1b}'));
    }

    #[test]
    fn shell_word_quotes_what_a_shell_would_expand() {
        assert_eq!(shell_word("unix:uid:1000"), "unix:uid:1000");
        assert_eq!(shell_word("a'$(b) *"), r"'a'\''$(b) *'");
        assert_eq!(shell_word(""), "''");
    }
}
