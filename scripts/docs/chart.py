"""Draws Assay's speed against its peers: chart.py RESULTS PICTURE. Each line of RESULTS is one comparison."""

import itertools
import json
import sys
from pathlib import Path

from matplotlib import pyplot
from matplotlib.ticker import LogLocator, NullLocator


def draw(results: Path, picture: Path) -> None:
    rows = [json.loads(line) for line in results.read_text().splitlines()]
    if not rows:
        sys.exit(f"{results} has no comparison: run `make bench` with a Python that has torch and transformers")
    rates = {(row["workload"], row["dtype"]): row["assay_tokens_per_second"] for row in rows}
    places = {case: place for place, case in enumerate(rates)}

    # the same results give the same file, whose text can be searched
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "assay", "font.size": 9})
    figure, axes = pyplot.subplots(figsize=(9, 1.4 + 0.3 * len(places)), layout="constrained")
    for peer, marker in zip(dict.fromkeys(row["peer"] for row in rows), itertools.cycle("osD^v<>PX")):
        points = [row for row in rows if row["peer"] == peer]
        heights = [places[row["workload"], row["dtype"]] for row in points]
        axes.scatter([row["ratio"] for row in points], heights, marker=marker, label=f"against {peer}", zorder=2)

    axes.set_xscale("log", base=2)
    axes.xaxis.set_major_locator(LogLocator(base=2, subs=(1, 1.5)))
    axes.xaxis.set_major_formatter("{x:g}×")
    axes.xaxis.set_minor_locator(NullLocator())
    axes.set_xlabel("Assay's speed as a multiple of the peer's: right of the line, Assay is faster")

    axes.set_yticks(range(len(places)), [f"{workload} ({dtype})" for workload, dtype in places])
    axes.set_ylim(len(places) - 0.4, -0.6)
    right = axes.secondary_yaxis("right")
    right.set_yticks(range(len(places)), [f"{rate:,.0f}" for rate in rates.values()])
    right.set_ylabel("Assay's input tokens/s")

    axes.grid(color="0.9")
    axes.axvline(1, color="black", linewidth=0.8)
    figure.legend(loc="outside upper center", ncols=3, frameon=False)
    figure.savefig(picture, metadata={"Date": None})


if __name__ == "__main__":
    draw(Path(sys.argv[1]), Path(sys.argv[2]))
