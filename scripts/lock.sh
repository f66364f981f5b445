#!/usr/bin/env bash
# Wait for the lock on the file that the caller has opened as descriptor 9. The caller holds it until it closes the file.
#
#     exec 9>FOLDER.lock; scripts/lock.sh; INSTALL INTO FOLDER; exec 9>&-
#
# Python takes the lock, because macOS has no flock(1).
exec python3 -c 'import fcntl; fcntl.flock(9, fcntl.LOCK_EX)'
