#!/usr/bin/env python3
"""Compare `assay fit` on stored features with scikit-learn: the same folds and objective, on one thread each.

The programs take turns, each in a process of its own, and their heads must agree. Times are medians of processor time.
Assay's time is that of its whole command, which parses the features from text. The peer reads them from a binary file,
and its time includes its imports.

The features are random, and their n-th principal component has the variance 1 / n, much like those of real models.
"""

import argparse
import hashlib
import json
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

GOLDEN = Path(__file__).resolve().parents[2] / "golden/llama-sharded"
FOLDS = 5
L2 = 0.1
BLOCK_PAIRS = 500
# scikit-learn computes in f32 here, and stops further from the optimum than Assay does
MAX_HEAD_ERRORS = {"bradley-terry": 3e-3, "hinge": 1e-2}
ONE_THREAD = dict.fromkeys(["OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "RAYON_NUM_THREADS"], "1")


@dataclass(frozen=True)
class Case:
    pairs: int
    width: int
    loss: str


CASES = {
    "wide": Case(7_700, 4_608, "bradley-terry"),
    "hinge": Case(1_661, 576, "hinge"),
    # the size of Skywork's data needs 11 GB of disk
    "large": Case(77_000, 4_608, "bradley-terry"),
}


def write_backbone(folder: Path, width: int) -> None:
    """Writes a Llama of one layer with this width. Its features are replaced, so only its width matters."""
    from safetensors.numpy import save_file

    folder.mkdir()
    for name in ("tokenizer.json", "tokenizer_config.json"):
        (folder / name).write_bytes((GOLDEN / name).read_bytes())
    config = json.loads((GOLDEN / "config.json").read_text())
    sizes = {"hidden_size": width, "head_dim": 16, "intermediate_size": 16, "num_hidden_layers": 1}
    (folder / "config.json").write_text(json.dumps(config | sizes | {"num_attention_heads": 1, "num_key_value_heads": 1}))

    layer = "model.layers.0."
    inward = ["self_attn.q_proj", "self_attn.k_proj", "self_attn.v_proj", "mlp.gate_proj", "mlp.up_proj"]
    shapes: dict[str, tuple[int, ...]] = {"model.embed_tokens": (config["vocab_size"], width), "model.norm": (width,)}
    shapes |= {layer + name: (16, width) for name in inward}
    shapes |= {layer + name: (width, 16) for name in ("self_attn.o_proj", "mlp.down_proj")}
    shapes |= {layer + name: (width,) for name in ("input_layernorm", "post_attention_layernorm")}
    random = np.random.default_rng(0)
    tensors = {f"{name}.weight": random.standard_normal(shape, "float32") / 8 for name, shape in shapes.items()}
    save_file(tensors, folder / "model.safetensors")


def write_features(folder: Path, case: Case) -> None:
    """Writes the same features as Assay stores them, and as an array of the shape [pairs, 2, width]."""
    import orjson
    from scipy.fft import dct

    random = np.random.default_rng(0)
    deviations = np.arange(1, case.width + 1, dtype="float32") ** np.float32(-0.5)
    deviations /= np.linalg.norm(deviations)
    truth, mean = random.standard_normal((2, case.width), "float32")
    order = random.permutation(case.width)
    array = np.lib.format.open_memmap(folder / "features.npy", "w+", "float32", (case.pairs, 2, case.width))

    with (folder / "head/features.jsonl").open("wb") as lines:
        for start in range(0, case.pairs, BLOCK_PAIRS):
            size = min(BLOCK_PAIRS, case.pairs - start)
            of_prompt = random.standard_normal((size, 1, case.width), "float32")
            components = (random.standard_normal((size, 2, case.width), "float32") + of_prompt) * deviations
            is_swapped = 1.5 * (components[:, 0] - components[:, 1]) @ truth + random.logistic(size=size) < 0
            components[is_swapped] = components[is_swapped, ::-1]

            features = dct(components[..., order], norm="ortho") * np.float32(case.width**0.5) + mean
            array[start : start + size] = features
            for pair in features:
                line = {"features": np.ascontiguousarray(pair), "tokens": [9, 9], "status": ["ok", "ok"]}
                lines.write(orjson.dumps(line, option=orjson.OPT_APPEND_NEWLINE | orjson.OPT_SERIALIZE_NUMPY))


def fit_command(assay: str, case: Case) -> list[str]:
    objective = ["--loss", case.loss, "--l2", str(L2)]
    return [assay, "fit", "--model", "backbone", "--pairs", "pairs.jsonl", "--output", "head", *objective]


def prepare(assay: str, folder: Path, case: Case) -> None:
    """Leaves the folder as an earlier run with these features would."""

    def write_pairs(count: int) -> str:
        rows = [{"prompt": f"q{number}", "chosen": f"a{number}", "rejected": f"b{number}"} for number in range(count)]
        text = "".join(json.dumps(row) + "\n" for row in rows)
        (folder / "pairs.jsonl").write_text(text)
        return hashlib.sha256(text.encode()).hexdigest()

    write_backbone(folder / "backbone", case.width)
    hash_of_few = write_pairs(10)
    subprocess.run(fit_command(assay, case), cwd=folder, check=True, capture_output=True)
    note = folder / "head/features.note.json"
    note.write_text(note.read_text().replace(hash_of_few, write_pairs(case.pairs)))
    write_features(folder, case)


def deal_folds(count: int) -> Any:
    """Returns Assay's fold of each prompt: it shuffles them with fastrand's wyrand, and deals them in turn."""
    state = 0

    def below(bound: int) -> int:
        nonlocal state
        while True:
            state = (state + 0x2D358DCCAA6C78A5) % 2**64
            product = state * (state ^ 0x8BB84B93962EACC9)
            high, low = divmod(((product >> 64) ^ (product % 2**64)) * bound, 2**64)
            if low >= 2**64 % bound:
                return high

    prompts = list(range(count))
    for index in range(1, count):
        other = below(index + 1)
        prompts[index], prompts[other] = prompts[other], prompts[index]
    return np.argsort(prompts) % FOLDS


def run_peer(loss: str) -> None:
    """Fits five folds and all pairs. Saves the head, and prints the held-out accuracy."""
    from sklearn.linear_model import LogisticRegression
    from sklearn.svm import LinearSVC

    features = np.load("features.npy", mmap_mode="r")
    folds = deal_folds(len(features))
    # scikit-learn needs two classes
    signs = np.resize(np.float32([1, -1]), len(features))
    differences = (features[:, 0] - features[:, 1]) * signs[:, None]
    parts = (features[folds == fold] for fold in range(FOLDS))
    moments = np.array([[part.sum((0, 1), "f8"), np.einsum("ijk,ijk->k", part, part, dtype="f8")] for part in parts])

    def fit(left_out: int) -> Any:
        rows = folds != left_out
        mean, square = moments[np.arange(FOLDS) != left_out].sum(0) / (2 * rows.sum())
        scale = ((square - mean**2) ** -0.5).astype("float32")
        settings = {"C": 1 / (L2 * rows.sum()), "fit_intercept": False, "max_iter": 100_000}
        solver = LinearSVC(loss="hinge", **settings) if loss == "hinge" else LogisticRegression(tol=1e-6, **settings)
        scaled = differences[rows]
        scaled *= scale
        return (solver.fit(scaled, signs[rows]).coef_[0] * scale).astype("float32")

    right = sum((differences[folds == fold] @ fit(fold) * signs[folds == fold] > 0).sum() for fold in range(FOLDS))
    np.save("peer.npy", fit(-1))
    print(right / len(features))


def measure(command: list[str], folder: Path) -> tuple[float, int, str]:
    """Returns the processor seconds, the peak memory in bytes and the output of a process."""
    with subprocess.Popen(command, cwd=folder, env=os.environ | ONE_THREAD, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout
        output = child.stdout.read()
        _, status, usage = os.wait4(child.pid, 0)
    assert status == 0, f"{command} has failed"
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024), output


def check_heads(folder: Path, case: Case, peer_accuracy: float) -> None:
    from safetensors.numpy import load_file

    head = load_file(max((folder / "head").glob("*.safetensors")))["score.weight"][0]
    reference = np.load(folder / "peer.npy")
    error = np.linalg.norm(head - reference) / np.linalg.norm(reference)
    accuracy = json.loads((folder / "head/fit.json").read_text())["held_out"]["accuracy"]["share"]
    print(f"    the heads differ by {error:.1e}; held out, {accuracy:.4f} and {peer_accuracy:.4f} are right")
    assert error < MAX_HEAD_ERRORS[case.loss], "the heads differ"
    assert abs(accuracy - peer_accuracy) < 0.002, "the folds differ"


def compare(assay: str, folder: Path, case: Case, rounds: int) -> None:
    # in another process, because the peak memory of this one would count for the commands too
    with ProcessPoolExecutor(1) as pool:
        pool.submit(prepare, assay, folder, case).result()

    commands = {"Assay": fit_command(assay, case), "scikit-learn": [sys.executable, __file__, "--peer", case.loss]}
    turns = [[measure(command, folder) for command in commands.values()] for _ in range(rounds)]
    print(f"{case.pairs:,} pairs of width {case.width:,}, {case.loss}: {8e-6 * case.pairs * case.width:.0f} MB in f32")
    seconds = []
    for name, runs in zip(commands, zip(*turns, strict=True), strict=True):
        seconds.append(median(run[0] for run in runs))
        print(f"    {name:12} {seconds[-1]:6.1f} s {max(run[1] for run in runs) / 1e6:6.0f} MB")
    check_heads(folder, case, float(turns[-1][1][2]))
    print(f"    Assay takes {seconds[0] / seconds[1]:.2f} times the time of scikit-learn", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("assay", type=os.path.abspath, help="the program")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=["wide", "hinge"])
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    for name in arguments.cases:
        with tempfile.TemporaryDirectory() as folder:
            compare(arguments.assay, Path(folder), CASES[name], arguments.rounds)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--peer"]:
        run_peer(sys.argv[2])
    else:
        main()
