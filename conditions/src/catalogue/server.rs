//! Conditions of a server's ports, federation, attestors and background tasks.

kinds! {}
