"""Draws Assay's speed against its peers: chart.py RESULTS PICTURE. Each line of RESULTS is one comparison."""

import json
import sys
from pathlib import Path

from matplotlib import pyplot
from matplotlib.ticker import NullLocator


def draw(results: Path, picture: Path) -> None:
    rows = [json.loads(line) for line in results.read_text().splitlines()]
    if not rows:
        sys.exit(f"{results} has no comparison: run `make bench` with a Python that has torch and transformers")
    rows.sort(key=lambda row: row["peer"].lower())

    # the same results give the same file, whose text can be searched
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "assay", "font.size": 9})
    figure, axes = pyplot.subplots(figsize=(9, 1.1 + 0.26 * len(rows)), layout="constrained")
    for peer in dict.fromkeys(row["peer"] for row in rows):
        places = [place for place, row in enumerate(rows) if row["peer"] == peer]
        axes.barh(places, [rows[place]["ratio"] - 1 for place in places], left=1, label=f"against {peer}")

    for place, row in enumerate(rows):
        text = f"  {row['ratio']:.3g}×  ({row['assay_tokens_per_second']:,.0f} : {row['peer_tokens_per_second']:,.0f})"
        axes.text(max(row["ratio"], 1), place, text, verticalalignment="center")

    ratios = [row["ratio"] for row in rows]
    axes.set_xscale("log", base=2)
    axes.set_xlim(min(1, *ratios) / 1.1, max(1, *ratios) * 3)
    axes.xaxis.set_major_formatter("{x:g}×")
    axes.xaxis.set_minor_locator(NullLocator())
    axes.set_xlabel("speed as a multiple of the peer's (input tokens/s of Assay : of the peer)")
    axes.set_yticks(range(len(rows)), [f"{row['workload']} ({row['dtype']})" for row in rows])
    axes.set_ylim(len(rows) - 0.4, -0.6)
    axes.axvline(1, color="black", linewidth=0.8)
    axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside upper center", ncols=4, frameon=False)
    figure.savefig(picture, metadata={"Date": None})


if __name__ == "__main__":
    draw(Path(sys.argv[1]), Path(sys.argv[2]))
