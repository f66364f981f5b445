#!/usr/bin/env bash
# Source this to let Python compile each module once, at its first import.
#
# Tests import few modules of the packages that they install, but in hundreds of processes. Many container images forbid
# Python to keep what it compiles.

export PIP_COMPILE=0 PYTHONPYCACHEPREFIX=$PWD/target/python/bytecode
unset PYTHONDONTWRITEBYTECODE
