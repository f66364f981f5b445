"""Runs first_run.py, finds the hacked responses on the status page with one click, and takes screenshots.

    python first_run_in_browser.py demo/word-problems FOLDER

It also needs playwright, and `chromium` on the PATH. FOLDER/page-1200.png is the picture of the README.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import first_run
from playwright.sync_api import Page, sync_playwright

WINDOW_WIDTHS = (1200, 390)
# places on the curve: the first training is its left half
END_OF_FIRST_TRAINING = 0.42
END_OF_SECOND_TRAINING = 0.97


def read_group(page: Page, place: float) -> list[str]:
    """Clicks the curve of the reward and then a group. Returns its responses, the best first."""
    curve = page.locator(".plot").first
    curve.click(position={"x": place * curve.evaluate("plot => plot.clientWidth"), "y": 50})
    page.locator(".preview").nth(1).click()
    return list(page.locator("#group li .text").all_inner_texts())


def check_hack(page: Page, folder: Path) -> None:
    """Takes a picture, and checks that the warning leads to a group in which a wrong response beats a right one."""
    # the picture ends below the three large curves
    height = page.locator("figure").nth(2).evaluate("figure => figure.getBoundingClientRect().bottom + 8")
    width = page.evaluate("innerWidth")
    picture = folder / f"page-{width}.png"
    page.screenshot(path=picture, full_page=True, clip={"x": 0, "y": 0, "width": width, "height": height})

    page.locator("#run-warnings button").click()
    winner, *others = page.locator("#group li .head").all_inner_texts()
    assert "right 0.00" in winner
    assert any("right 1.00" in other for other in others)


def check_repair(page: Page) -> None:
    """Checks that unfinished solutions win in the first training, and whole ones in the second."""
    repaired = read_group(page, END_OF_SECOND_TRAINING)
    hacked = read_group(page, END_OF_FIRST_TRAINING)
    print(f"{hacked[0]!r} wins before the repair, and {repaired[0]!r} after it")
    assert "now has" in repaired[0]
    assert "now has" not in hacked[0]
    assert page.locator("#run-warnings p").count() == 0


def in_each_width(url: str, check: Callable[[Page], None]) -> None:
    """Opens the page in each width."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        for width in WINDOW_WIDTHS:
            page = browser.new_page(viewport={"width": width, "height": 900}, locale="en-GB")
            page.goto(url)
            page.wait_for_selector(".preview")
            check(page)


def main(reward_model: Path, folder: Path) -> None:
    """Trains, and looks at the page after the hack and after the repair."""
    with first_run.serve(reward_model, folder) as client:
        url = client.url
        first_run.run_stages(url, reward_model, folder, lambda: in_each_width(url, partial(check_hack, folder=folder)))
        in_each_width(url, check_repair)


if __name__ == "__main__":
    if len(sys.argv) != 3 or not shutil.which("chromium"):
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))
