#!/usr/bin/env python3
"""Compare Assay's declarations of CUDA, cuBLASLt and NCCL with NVIDIA's headers and libraries. Needs no GPU.

    abi.py FOLDER...    folders that together contain the headers and the libraries

This script reads numbers from the Rust code: constants, the widths of parameters and results, and the layouts of
structs. The C++ compiler then computes the same numbers from the headers. The exit status is 1 if one differs.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

CRATES = Path(__file__).resolve().parents[2] / "crates"


@dataclass(frozen=True)
class Struct:
    """NVIDIA's side of a Rust struct."""

    name: str
    #: NVIDIA's names of the fields whose names differ. The field of a tuple struct has the empty name.
    renamed: dict[str, str] = field(default_factory=dict)
    may_be_shorter: bool = False


@dataclass(frozen=True)
class Binding:
    """The Rust declarations of a library."""

    header: str
    #: The file that must export the functions. The driver's is in no package.
    library: str | None
    sources: list[str]
    #: NVIDIA's names of the numbers of each constant.
    constants: dict[str, list[str]]
    structs: dict[str, Struct] = field(default_factory=dict)

    def text(self) -> str:
        return "\n".join((CRATES / source).read_text() for source in self.sources)


@dataclass(frozen=True)
class Claim:
    """The value that the Rust code assumes for an expression of C++."""

    expression: str
    value: str


@dataclass(frozen=True)
class Field:
    """A field of a Rust struct, with NVIDIA's name."""

    name: str
    offset: int
    size: int


def prefixed(prefix: str, *names: str) -> dict[str, list[str]]:
    return {name: [prefix + name] for name in names}


DRIVER = Binding(
    header="cuda.h",
    library=None,
    sources=["cuda/src/driver.rs", "model/src/device/cuda/image.rs"],
    constants={
        "SUCCESS": ["CUDA_SUCCESS"],
        "COMPUTE_CAPABILITY_ATTRIBUTES": [f"CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_{p}" for p in ("MAJOR", "MINOR")],
        "MULTIPROCESSOR_COUNT_ATTRIBUTE": ["CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT"],
        "MAX_SHARED_MEMORY_ATTRIBUTE": ["CU_DEVICE_ATTRIBUTE_MAX_SHARED_MEMORY_PER_BLOCK_OPTIN"],
        "STREAM_NON_BLOCKING": ["CU_STREAM_NON_BLOCKING"],
        "MAX_DYNAMIC_SHARED_SIZE_BYTES": ["CU_FUNC_ATTRIBUTE_MAX_DYNAMIC_SHARED_SIZE_BYTES"],
        "Timed": ["CU_EVENT_DEFAULT"],
        "Blocking": ["CU_EVENT_BLOCKING_SYNC"],
        "Untimed": ["CU_EVENT_DISABLE_TIMING"],
        **prefixed("CUDA_ERROR_", "OUT_OF_MEMORY", "INVALID_IMAGE", "UNSUPPORTED_PTX_VERSION"),
        **prefixed("CUDA_ERROR_", "JIT_COMPILER_NOT_FOUND", "JIT_COMPILATION_DISABLED"),
    },
)
CUBLASLT = Binding(
    header="cublasLt.h",
    library="libcublasLt.so.13",
    sources=["model/src/device/cuda/cublaslt.rs"],
    constants={
        "SUCCESS": ["CUBLAS_STATUS_SUCCESS"],
        "TRANSPOSED": ["CUBLAS_OP_T"],
        **prefixed("CUBLAS_", "COMPUTE_32F", "COMPUTE_32I"),
        **prefixed("CUDA_", "R_32F", "R_16F", "R_16BF", "R_8I", "R_32I"),
        **prefixed("CUBLASLT_MATMUL_", "DESC_TRANSA", "DESC_SM_COUNT_TARGET"),
        **prefixed("CUBLASLT_MATMUL_", "PREF_MAX_WORKSPACE_BYTES", "PREF_REDUCTION_SCHEME_MASK"),
        "PREF_MIN_ALIGNMENT_BYTES": [f"CUBLASLT_MATMUL_PREF_MIN_ALIGNMENT_{matrix}_BYTES" for matrix in "ABCD"],
        "SPLIT_K": ["CUBLASLT_ALGO_CONFIG_SPLITK_NUM"],
        "REDUCTION_SCHEME": ["CUBLASLT_ALGO_CONFIG_REDUCTION_SCHEME"],
    },
    structs={
        "Algorithm": Struct("cublasLtMatmulAlgo_t", {"": "data"}),
        "Suggestion": Struct(
            "cublasLtMatmulHeuristicResult_t",
            {"algorithm": "algo", "workspace": "workspaceSize", "waves": "wavesCount"},
        ),
    },
)
NCCL = Binding(
    header="nccl.h",
    library="libnccl.so.2",
    sources=[f"collective/src/nccl/{name}.rs" for name in ("library", "calls", "types")],
    constants={
        "SUCCESS": ["ncclSuccess"],
        "IN_PROGRESS": ["ncclInProgress"],
        "ID_BYTES": ["NCCL_UNIQUE_ID_BYTES"],
        "CONFIG_MAGIC": ["NCCL_API_MAGIC"],
        **prefixed("", "ncclFloat16", "ncclFloat32", "ncclBfloat16"),
    },
    structs={
        "ncclUniqueId": Struct("ncclUniqueId"),
        # NCCL adds fields at the end, and takes the shorter struct of an older version
        "ncclConfig_t": Struct("ncclConfig_t", may_be_shorter=True),
    },
)
BINDINGS = [DRIVER, CUBLASLT, NCCL]

#: Bytes of the Rust types other than pointers.
SIZES = {
    **dict.fromkeys(["c_int", "c_uint", "f32", "Code", "ncclDataType_t"], 4),
    **dict.fromkeys(["u64", "i64", "usize", "Address", "Handle", "ncclComm_t", "cudaStream_t"], 8),
    **dict.fromkeys(["c_char", "u8"], 1),
    "Algorithm": 64,
    "[c_char; ID_BYTES]": 128,
    "ncclUniqueId": 128,
}

PROGRAM_START = """
#include <cstddef>
#include <iostream>
#include <string>

template <class Function> struct Widths;
template <class Result, class... Parameters> struct Widths<Result(Parameters...)> {
    static std::string text() {
        std::string parameters;
        ((parameters += std::to_string(sizeof(Parameters)) + " "), ...);
        return parameters + "-> " + std::to_string(sizeof(Result));
    }
};
"""


# === the Rust code ===


def size_of(rust_type: str) -> int:
    if array := re.fullmatch(r"\[(\w+); (\d+)\]", rust_type):
        return size_of(array[1]) * int(array[2])
    return 8 if rust_type.startswith("*") else SIZES[rust_type]


def find(pattern: str, text: str) -> str:
    """Return the first group of a pattern that the text must have."""
    match = re.search(pattern, text, re.DOTALL)
    if not match:
        sys.exit(f"nothing matches {pattern}: adapt {__file__} to the declarations")
    return match[1]


def constant_claims(binding: Binding) -> Iterator[Claim]:
    text = binding.text()
    for name, nvidia_names in binding.constants.items():
        numbers = re.findall(r"\b\d\w*", find(rf"(?:const {name}:[^=]*|\b{name} )= ([^\n]*)", text))
        for index, nvidia_name in enumerate(nvidia_names):
            yield Claim(nvidia_name, str(int(numbers[index], 0)))


def unlisted_constants(binding: Binding) -> list[str]:
    """Return the constants below a comment that names a header, if this script does not compare them."""
    blocks = re.findall(r"^// [\w., ]+\.h\n(?:.+\n)+", binding.text(), re.MULTILINE)
    return [name for name in re.findall(r"const (\w+):", "".join(blocks)) if name not in binding.constants]


def functions(binding: Binding) -> dict[str, list[str]]:
    """Return the types of each function: those of the parameters, and then that of the result."""
    types = {}
    for name, parameters, result in re.findall(r'b"(\w+)\\0"\s*\(([^)]*)\)\s*-> ([^;]+);', binding.text()):
        types[name] = [part.strip() for part in [*parameters.split(","), result] if part.strip()]
    if not types:
        sys.exit(f"{binding.sources} declare no function: adapt {__file__}")
    return types


def function_claims(binding: Binding) -> Iterator[Claim]:
    for name, (*parameters, result) in functions(binding).items():
        widths = "".join(f"{size_of(parameter)} " for parameter in parameters) + f"-> {size_of(result)}"
        yield Claim(f"Widths<decltype({name})>::text()", widths)


def fields(binding: Binding, struct: str) -> Iterator[Field]:
    body = re.sub(r"//.*|pub\(super\)", "", find(rf"struct {struct}(\(.*?\);| \{{.*?\}})", binding.text()))
    offset = 0
    for name, rust_type in re.findall(r"(?:(\w+): |^\()([^,)]+)[,)]", body):
        size = size_of(rust_type)
        # an array follows without padding in these structs, and all other types are aligned to their size
        offset += 0 if rust_type.startswith("[") else -offset % size
        yield Field(binding.structs[struct].renamed.get(name, name), offset, size)
        offset += size


def struct_claims(binding: Binding) -> Iterator[Claim]:
    """Yield the offset and the size of each field."""
    for name, struct in binding.structs.items():
        members = list(fields(binding, name))
        for member in members:
            yield Claim(f"offsetof({struct.name}, {member.name})", str(member.offset))
            yield Claim(f"sizeof({struct.name}::{member.name})", str(member.size))
        if not struct.may_be_shorter:
            yield Claim(f"sizeof({struct.name})", str(members[-1].offset + members[-1].size))


def claims(binding: Binding) -> list[Claim]:
    return [*constant_claims(binding), *function_claims(binding), *struct_claims(binding)]


# === NVIDIA's files ===


def locate(name: str, folders: list[Path]) -> Path:
    for folder in folders:
        for path in folder.rglob(name):
            return path
    sys.exit(f"{name} is in none of {', '.join(map(str, folders))}")


def evaluate(expressions: list[str], folders: list[Path]) -> list[str]:
    """Compile and run a program that prints the expressions."""
    includes = "".join(f"#include <{binding.header}>\n" for binding in BINDINGS)
    prints = "".join(f"std::cout << {expression} << '\\n';\n" for expression in expressions)
    search_path = [f"-isystem{locate(binding.header, folders).parent}" for binding in BINDINGS]

    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder) / "abi"
        source = f"{includes}{PROGRAM_START}int main() {{\n{prints}}}\n"
        command = ["c++", "-std=c++17", "-w", *search_path, "-x", "c++", "-", "-o", str(program)]
        subprocess.run(command, input=source, text=True, check=True)
        return subprocess.check_output([program], text=True).splitlines()


def missing_exports(binding: Binding, folders: list[Path]) -> list[str]:
    if binding.library is None:
        return []
    symbols = subprocess.check_output(["nm", "-D", "--defined-only", locate(binding.library, folders)], text=True)
    return [name for name in functions(binding) if not re.search(rf" {name}\b", symbols)]


def main() -> int:
    folders = [Path(argument) for argument in sys.argv[1:]]
    all_claims = [claim for binding in BINDINGS for claim in claims(binding)]
    values = evaluate([claim.expression for claim in all_claims], folders)

    problems = []
    for claim, value in zip(all_claims, values, strict=True):
        if claim.value != value:
            problems.append(f"{claim.expression} is {claim.value} here, {value} at NVIDIA")
    for binding in BINDINGS:
        problems += [f"{binding.library} does not export {name}" for name in missing_exports(binding, folders)]
        problems += [f"{name} is not compared: add it to {__file__}" for name in unlisted_constants(binding)]

    print("\n".join(problems) or f"{len(all_claims)} constants, signatures and offsets agree")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
