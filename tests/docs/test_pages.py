"""Tests that the manual is current and short, and that the program's links lead into it."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BINARY = os.environ["ASSAY_BINARY"]
WRITTEN_PAGES = [*ROOT.glob("docs/*.md"), *ROOT.glob("docs/*/*.md")]
MAX_MANUAL_WORDS = 41_000
MAX_ARCHITECTURE_WORDS = 2_100
# links in the messages of 0.4.0; tests/deploy/test_names.py checks those of alerts
RELEASED_LINKS = """
    guide/cluster.md#start-etcd guide/cluster.md#start-shards-and-gateways guide/kubernetes.md#2-a-model guide/tenants.md
    reference/api.md#dialects reference/api.md#what-is-open reference/cluster.md#ports reference/cluster.md#tls
    reference/models.md#trainers reference/training.md#recipes runbook.md#back-up-and-restore-etcd runbook.md#gpu-errors
    upgrade.md#scores-to-compute-again
""".split()

def has_target(link: str) -> bool:
    """Returns true if the page of a link exists, and has the linked section."""
    page, _, anchor = link.partition("#")
    if not (ROOT / page).exists():
        return False
    headings = re.findall(r"^#+ (.*)", (ROOT / page).read_text().lower(), re.MULTILINE)
    return not anchor or anchor in [re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in headings]

def test_the_generated_reference_is_current(tmp_path: Path) -> None:
    subprocess.run([sys.executable, ROOT / "scripts/docs/reference.py", BINARY, tmp_path], check=True)
    difference = subprocess.run(["diff", "-ru", ROOT / "docs/reference/generated", tmp_path], check=False)
    assert difference.returncode == 0, "run `make docs-reference`"

def test_links_in_code_lead_to_current_sections() -> None:
    search = ["git", "grep", "-IohE", r"docs/[a-z/-]+\.md(#[a-z0-9-]+)?", ":!docs/mkdocs.yml"]
    for link in set(subprocess.check_output(search, cwd=ROOT, text=True).split()):
        assert has_target(link), link

def test_links_of_released_messages_lead_on() -> None:
    for link in RELEASED_LINKS:
        assert has_target(f"docs/{link}"), link

def test_examples_have_only_flags_that_exist() -> None:
    """Covers the commands that test_guides.py cannot run, because they need GPUs or large models."""
    pages = [ROOT / "README.md", *WRITTEN_PAGES]
    blocks = [block for page in pages for block in re.findall(r"```sh\n(.*?)```", page.read_text(), re.DOTALL)]
    examples = re.findall(r"^assay ([^<>|&\n]*)", "".join(blocks).replace("\\\n", ""), re.MULTILINE)
    assert len(examples) > 20
    for example in examples:
        example = example.replace("$SLURM_ARRAY_TASK_ID", "0")
        # the arguments before --help are parsed
        subprocess.run([BINARY, *shlex.split(example, comments=True), "--help"], stdout=subprocess.DEVNULL, check=True)

def test_the_contents_list_every_guide_and_reference_page() -> None:
    contents = (ROOT / "docs/README.md").read_text()
    for page in [*ROOT.glob("docs/guide/*.md"), *ROOT.glob("docs/reference/**/*.md")]:
        assert f"]({page.relative_to(ROOT / 'docs')})" in contents


def test_the_manual_stays_short() -> None:
    words = sum(len(page.read_text().split()) for page in WRITTEN_PAGES)
    assert words <= MAX_MANUAL_WORDS, "state each fact once, and put the details of a flag into its help"


def test_the_map_of_the_code_stays_short() -> None:
    words = re.findall(r"\S*\w\S*", (ROOT / "ARCHITECTURE.md").read_text())
    assert len(words) <= MAX_ARCHITECTURE_WORDS, "put details into the comment at the top of their module"
