//! Conditions of `chancery-agent`.

kinds! {
    ENTRY_INVALID: "entry_invalid", Warning,
        meaning: "The agent skips a registration entry that it cannot read.",
        remedy: "Correct the entry with `chancery entry update`, or delete it.",
        runbook: "agent.md#what-it-does";
}
