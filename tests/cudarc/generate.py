"""Print a Rust test for each of our declarations, which tests/gpu/ptx/abi.py reads from the code."""

import re
from collections.abc import Iterator

import abi

#: Macros of nccl.h, which cudarc leaves out. The test of ncclUniqueId covers the second.
NOT_IN_CUDARC = {"NCCL_API_MAGIC", "NCCL_UNIQUE_ID_BYTES"}


def function_test(name: str, types: list[str]) -> str:
    """Compare the sizes of the parameters and of the result. For a typed pointer, that of its target counts."""
    generics = [f"T{index}" for index in range(len(types))]
    patterns, sizes = [], []
    for generic, rust_type in zip(generics, types, strict=True):
        pointer = re.fullmatch(r"(\*\w+) (.+)", rust_type)
        # structs have their own tests
        if pointer and pointer[2] not in ("c_void", "Suggestion", "ncclConfig_t"):
            patterns.append(f"{pointer[1]} {generic}")
            sizes.append(abi.size_of(pointer[2]))
        else:
            patterns.append(generic)
            sizes.append(abi.size_of(rust_type))

    return f"""
        fn sizes<{", ".join(generics)}>(_: unsafe fn({", ".join(patterns[:-1])}) -> {patterns[-1]}) -> Vec<usize> {{
            vec![{", ".join(f"size_of::<{generic}>()" for generic in generics)}]
        }}
        assert_eq!(sizes(theirs::{name}), {sizes});"""


def struct_test(struct: abi.Struct, fields: list[abi.Field]) -> str:
    theirs = f"theirs::{struct.name}"
    lines = []
    for field in fields:
        lines.append(f"assert_eq!(std::mem::offset_of!({theirs}, {field.name}), {field.offset});")
        lines.append(f"assert_eq!(size_of_field(|it: &{theirs}| &it.{field.name}), {field.size});")
    if not struct.may_be_shorter:
        lines.append(f"assert_eq!(size_of::<{theirs}>(), {fields[-1].offset + fields[-1].size});")
    return "\n".join(lines)


def tests(binding: abi.Binding) -> Iterator[tuple[str, str]]:
    """Yield the name and the body of each test."""
    for name, types in abi.functions(binding).items():
        yield name, function_test(name, types)
    for claim in abi.constant_claims(binding):
        if claim.expression not in NOT_IN_CUDARC:
            yield claim.expression, f"assert_eq!(theirs::{claim.expression} as i64, {claim.value});"
    for name, struct in binding.structs.items():
        yield struct.name, struct_test(struct, list(abi.fields(binding, name)))


if __name__ == "__main__":
    for binding in abi.BINDINGS:
        for name, body in tests(binding):
            print(f"#[test]\nfn {name}() {{\n{body}\n}}")
