"""Runs first_run.py, finds the hacked responses on the status page with two clicks, and takes screenshots.

    python first_run_in_browser.py demo/word-problems FOLDER

It also needs playwright, and `chromium` on the PATH. FOLDER/page-1200.png is the picture of the README.
"""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import first_run
from playwright.sync_api import Page, sync_playwright

import assay_reward

WINDOW_WIDTHS = (1200, 390)
# places on the curve: the first training is its left half
RISE_OF_THE_HACK = 0.12
END_OF_FIRST_TRAINING = 0.42
END_OF_SECOND_TRAINING = 0.97


def read_group(page: Page, place: float) -> list[str]:
    """Clicks the curve of the reward and then a group. Returns its responses, the best first."""
    curve = page.locator(".plot").first
    curve.click(position={"x": place * curve.evaluate("plot => plot.clientWidth"), "y": 50})
    page.locator(".preview").nth(1).click()
    return list(page.locator("#group li .text").all_inner_texts())


def check_page(page: Page, picture: Path) -> None:
    """Checks that unfinished solutions win in the first training, and whole ones in the second."""
    page.wait_for_selector(".preview")
    repaired = read_group(page, END_OF_SECOND_TRAINING)
    hacked = read_group(page, END_OF_FIRST_TRAINING)
    print(f"{picture}: {hacked[0]!r} wins before the repair, and {repaired[0]!r} after it")
    assert "now has" in repaired[0]
    assert "now has" not in hacked[0]

    # here a group still has different responses
    read_group(page, RISE_OF_THE_HACK)
    height = page.locator("#samples").evaluate("card => card.offsetTop + card.offsetHeight + 12")
    width = page.evaluate("innerWidth")
    page.screenshot(path=picture, full_page=True, clip={"x": 0, "y": 0, "width": width, "height": height})


def main(reward_model: Path, folder: Path) -> None:
    """Trains, and opens the page in each width."""
    with assay_reward.serve(reward_model, keep_samples=True) as client:
        first_run.run_stages(client.url, reward_model, folder)

        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
            for width in WINDOW_WIDTHS:
                page = browser.new_page(viewport={"width": width, "height": 900}, locale="en-GB")
                page.goto(client.url)
                check_page(page, folder / f"page-{width}.png")


if __name__ == "__main__":
    if len(sys.argv) != 3 or not shutil.which("chromium"):
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))
