#!/usr/bin/env python3
"""Checks the machine code of the hot loops in an optimized program for x86-64. Needs objdump.

A hot loop has the vector products of a whole tile, and no loop inside. It must have no branch before its end, such as
a bounds check, its sums must stay in registers, and its closing branch must not touch a 32-byte boundary.
The program may be stripped.
"""

import argparse
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass

PRODUCTS = ("vfmadd231ps", "vpmaddwd", "vpdpwssd", "vpdpbusd")
# every program has these, so a missing one means that the search is broken
KINDS = {f"{product} {register}" for product in PRODUCTS for register in ("ymm", "zmm")}
# six rows, two vectors of columns, and four numbers of the depth
MIN_PRODUCTS = 48
# a processor decodes these together with the branch that follows, but not their forms with a suffix, as in `decq (%rsp)`
FUSED = {"cmp", "test", "add", "sub", "and", "inc", "dec"}
BOUNDARY_BYTES = 32
LINE = re.compile(r"^ *([0-9a-f]+):\t(?:(?:\{vex\}|[cd]s) )*(\S+) *(.*)", re.MULTILINE)


@dataclass
class Instruction:
    address: int
    name: str
    operands: str

    def target(self) -> int | None:
        """Returns the address to which a direct branch leads."""
        if self.name.startswith("j") and not self.operands.startswith("*"):
            return int(self.operands.split()[0], 16)
        return None


@dataclass
class Loop:
    body: list[Instruction]
    closing_branch: Instruction
    # the address of the instruction after the loop
    end: int

    def products(self) -> list[Instruction]:
        return [instruction for instruction in self.body if instruction.name in PRODUCTS]

    def kind(self) -> str:
        product = self.products()[0]
        return f"{product.name} {'zmm' if 'zmm' in product.operands else 'ymm'}"

    def has_inner_loop(self) -> bool:
        return any(self.body[0].address <= (each.target() or -1) <= each.address for each in self.body)

    def corrects_overflows(self) -> bool:
        """Returns true for the rare corrections of Winograd's tile, which follow the set bits of a mask."""
        return any(instruction.name in ("tzcnt", "bsf") for instruction in self.body)

    def faults(self) -> Iterator[str]:
        if any(instruction.name.startswith(("j", "call")) for instruction in self.body):
            yield "has a branch before its end: see crates/ops/src/lockstep.rs"

        # the portable code for int16 spills too, but runs only where the assembly fails its self-test
        spills = any("mm" in each.operands and "(%rsp)" in each.operands for each in self.body)
        if spills and self.kind().startswith("vfmadd"):
            yield "keeps vectors on the stack: its tile needs more registers than there are"

        first = self.body[-1] if self.body[-1].name in FUSED else self.closing_branch
        if first.address // BOUNDARY_BYTES != self.end // BOUNDARY_BYTES:
            yield "ends on a 32-byte boundary: if RUSTFLAGS is set, add the flags of .cargo/config.toml to it"


def disassemble(program: str) -> Iterator[list[Instruction]]:
    """Yields each stretch of code around products. The whole program has millions of instructions."""
    if not shutil.which("objdump"):
        sys.exit("objdump is missing: install binutils")
    command = ["objdump", "--disassemble", "--demangle", "--no-show-raw-insn", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as objdump:
        grep = ["grep", "--fixed-strings", "--context=60", "\n".join(PRODUCTS)]
        text = subprocess.run(grep, stdin=objdump.stdout, stdout=subprocess.PIPE, text=True).stdout
    if objdump.returncode != 0:
        sys.exit(f"{program} cannot be disassembled: name the program assay, such as target/release/assay")

    for stretch in text.split("\n--\n"):
        yield [Instruction(int(address, 16), name, operands) for address, name, operands in LINE.findall(stretch)]


def hot_loops(code: list[Instruction]) -> Iterator[Loop]:
    index_of = {instruction.address: index for index, instruction in enumerate(code)}
    for index, branch in enumerate(code[:-1]):
        target = branch.target()
        if target is None or target not in index_of or branch.name == "jmp":
            continue
        loop = Loop(code[index_of[target] : index], branch, code[index + 1].address)
        if len(loop.products()) >= MIN_PRODUCTS and not loop.has_inner_loop() and not loop.corrects_overflows():
            yield loop


def main(program: str) -> int:
    """Prints all faults, and returns the exit status."""
    loops = [loop for code in disassemble(program) for loop in hot_loops(code)]
    faults = [f"no hot loop has {kind}" for kind in sorted(KINDS - {loop.kind() for loop in loops})]
    for loop in loops:
        faults += [f"the loop of {loop.kind()} at {loop.closing_branch.operands} {fault}" for fault in loop.faults()]

    print(*faults, f"hot loops: {len(loops)}, faults: {len(faults)}", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the path of assay")
    sys.exit(main(parser.parse_args().program))
