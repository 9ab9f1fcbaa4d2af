//! Conditions that both servers and agents can have.

kinds! {}
