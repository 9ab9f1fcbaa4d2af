//! Conditions of `chancery-agent`.

kinds! {}
