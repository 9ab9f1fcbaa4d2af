//! Conditions of swarms.

kinds! {}
