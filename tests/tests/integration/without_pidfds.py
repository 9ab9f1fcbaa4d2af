"""Runs a command under a seccomp filter that denies pidfds: without_pidfds.py ENOSYS|EPERM COMMAND...

ENOSYS imitates a kernel before 5.3, and EPERM the filter of an old systemd or container runtime.
"""

import ctypes
import errno
import os
import struct
import sys

PIDFD_OPEN = 434
GETSOCKOPT = {"x86_64": 55, "aarch64": 209}[os.uname().machine]
SO_PEERPIDFD = 77
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
CALL_NUMBER, THIRD_ARGUMENT = 0, 32
FAIL, ALLOW = 0x50000, 0x7FFF0000
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2


def prctl(*arguments: int) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(*map(ctypes.c_ulong, arguments)):
        raise OSError(ctypes.get_errno(), "prctl")


def main() -> None:
    error = getattr(errno, sys.argv[1])
    rules = [
        (LOAD, 0, 0, CALL_NUMBER),
        (JUMP_IF_EQUAL, 0, 1, PIDFD_OPEN),
        (RETURN, 0, 0, FAIL | error),
        (JUMP_IF_EQUAL, 0, 3, GETSOCKOPT),
        (LOAD, 0, 0, THIRD_ARGUMENT),
        (JUMP_IF_EQUAL, 0, 1, SO_PEERPIDFD),
        (RETURN, 0, 0, FAIL | (errno.ENOPROTOOPT if error == errno.ENOSYS else error)),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    program = ctypes.create_string_buffer(struct.pack("HP", len(rules), ctypes.addressof(code)))
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.addressof(program), 0, 0)
    os.execvp(sys.argv[2], sys.argv[2:])


main()
