//! Confirmed writes survive old disks and repeated restores.
