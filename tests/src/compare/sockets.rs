//! Counts the connections to a port in the kernel's table of sockets, for a server without metrics.

use std::collections::BTreeSet;

const ESTABLISHED: &str = "01";

/// The connections to one port. A closed one stays in the table for a minute (`TIME_WAIT`), so short
/// ones are counted too.
#[derive(Default)]
pub(super) struct Clients {
    /// The clients' ports at the last update.
    ports: BTreeSet<u16>,
    /// Connections that any update has seen.
    pub(super) opened: usize,
    /// Connections that were open at the last update.
    pub(super) open: usize,
}

impl Clients {
    pub(super) fn update(&mut self, server: u16) -> anyhow::Result<()> {
        self.read(&std::fs::read_to_string("/proc/net/tcp")?, server);
        Ok(())
    }

    fn read(&mut self, table: &str, server: u16) {
        let mut ports = BTreeSet::new();
        self.open = 0;
        for (local, remote, state) in table.lines().filter_map(socket) {
            if remote == server {
                ports.insert(local);
            } else if local == server && remote != 0 {
                ports.insert(remote);
                self.open += usize::from(state == ESTABLISHED);
            }
        }
        self.opened += ports.difference(&self.ports).count();
        self.ports = ports;
    }
}

/// The local port, the remote port and the state in a line of the table.
fn socket(line: &str) -> Option<(u16, u16, &str)> {
    let mut fields = line.split_whitespace().skip(1);
    let mut port = || u16::from_str_radix(fields.next()?.split_once(':')?.1, 16).ok();
    Some((port()?, port()?, fields.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_counts_each_connection_once() {
        let first = "sl local_address rem_address st\n\
            0: 0100007F:0010 00000000:0000 0A\n\
            1: 0100007F:0010 0100007F:A001 01\n\
            2: 0100007F:A001 0100007F:0010 01\n\
            3: 0100007F:A002 0100007F:0011 01\n";
        let mut clients = Clients::default();
        clients.read(first, 16);
        clients.read(&format!("{first}4: 0100007F:A003 0100007F:0010 06\n"), 16);
        assert_eq!((clients.opened, clients.open), (2, 1));
    }
}
