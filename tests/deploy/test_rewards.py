"""Tests that each reward file of the manual gets the scores of `assay score` from the chart's pods, or that Helm refuses
it with a remedy that works. All pods are offline, and copies of the demo model stand in for the models of the hub."""
import json
import os
import re
import shutil
import socket
import subprocess
import tomllib
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

import chart
from chart import LEAST, ROOT, Refused, files, look_up, merged, nested
from processes import Objects, Pod, serve

Values = dict[str, Any]

DEMO = ROOT / "demo/word-problems"
CLAIM = {"persistentVolumeClaim": {"claimName": "models"}}
OFFLINE = [{"name": "HF_HUB_OFFLINE", "value": "1"}]
BASE: Values = {"gateway": {"env": OFFLINE}, "shards": {"env": OFFLINE, "volume": CLAIM}}
ROW = {"prompt": "What is 12 - 4?", "responses": ["It is 8.", "It is 16."], "correct": [1, 0], "right": [1, 0]}
TEMPLATE = "{% for m in messages %}{{ m.role }}: {{ m.content }}\n{% endfor %}"
ENGINE = 'model = "lab/judge"\njudge = "default"\nengine.urls = ["http://vllm:8000"]\n'


def render_with_oldest_helm(values: Values) -> Objects:
    # its default version of Kubernetes is too old for the chart
    return chart.render(values, "--kube-version=1.35.0", program=os.environ["OLDEST_HELM"])


def render(values: Values) -> Objects:
    """Renders the chart, and asserts that a Helm without a TOML parser gives the same objects."""
    objects = chart.render(values)
    assert render_with_oldest_helm(values) == objects
    return objects


# === The manual ===

def texts_of(page: str) -> Iterator[str]:
    """Yields the TOML of a page: its blocks, and the files that its commands write."""
    yield from re.findall(r"```toml\n(.*?)```", page, re.DOTALL)
    for text in re.findall(r"cat >\S+\.toml <<'?END'?\n(.*?)^END", page, re.DOTALL | re.MULTILINE):
        yield text.replace("$MODEL", "lab/model")
    for text in re.findall(r"printf '([^']*)' >\S+\.toml", page):
        yield text.replace(r"\n", "\n")


def manual_rewards() -> dict[str, str]:
    """Returns the reward files of the manual by their place, each text once."""
    found = {f"demo/{file.name}": file.read_text() for file in sorted(ROOT.glob("demo/*.toml"))}
    for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md")), *sorted(ROOT.glob("docs/*/*.md"))]:
        for number, text in enumerate(texts_of(page.read_text())):
            keys = tomllib.loads(text).keys()
            if keys == {"checks"}:
                text = f'model = "demo/word-problems"\n{text}'
            if keys == {"parts"} and not sections_of(text):
                text = f'[parts.quality]\nmodel = "demo/word-problems"\n{text}'
            # the settings of a shard have a model too
            if keys & {"model", "parts", "checks"} and "listen" not in keys and text not in found.values():
                found[f"{page.relative_to(ROOT)}-{number}"] = text
    return found


def sections_of(text: str) -> list[dict[str, Any]]:
    """Returns the top, the parts and the checks of a reward file, as far as they name a model."""
    top = tomllib.loads(text)
    return [keys for keys in [top, *top.get("parts", {}).values(), *top.get("checks", {}).values()] if "model" in keys]


# === A user's machine, and the cluster's volume ===

@pytest.fixture
def claim(tmp_path: Path) -> Path:
    """The content of the claim, and also the folder of the local reward file: the folders that the manual names."""
    folder = tmp_path / "claim"
    folder.mkdir()
    for target in (ROOT / "demo", ROOT / "docs", ROOT / "tests", DEMO):
        (folder / target.name).symlink_to(target)
    return folder


def add_to_cache(claim: Path, repository: str, model: Path = DEMO) -> None:
    folder = claim / f"models--{repository.replace('/', '--')}"
    commit = "c" * 40
    shutil.copytree(model, folder / "snapshots" / commit, dirs_exist_ok=True)
    (folder / "refs").mkdir(exist_ok=True)
    (folder / "refs/main").write_text(commit)


def classifier(claim: Path, label: str) -> Path:
    """Returns a stand-in for a model of the hub that has this label."""
    folder = shutil.copytree(ROOT / "tests/golden/encoders/bert", claim / "classifier")
    config = folder / "config.json"
    config.write_text(config.read_text().replace('"good"', json.dumps(label)))
    return folder


def values_for(text: str, claim: Path) -> Values:
    """Returns values with the reward `r` under `m0`, and a model for each that needs shards. Fills the hub's cache."""
    if policy := tomllib.loads(text).get("policy"):
        add_to_cache(claim, policy.split(",")[0])

    labels = {keys["model"]: keys.get("score_label") for keys in sections_of(text)}
    models: Values = {}
    for source, has_engine in dict.fromkeys((keys["model"], "engine" in keys) for keys in sections_of(text)):
        name = f"m{len(models)}"
        is_folder = (claim / source).is_dir()
        if not is_folder:
            add_to_cache(claim, source, classifier(claim, labels[source]) if labels[source] else DEMO)
        if has_engine:
            continue
        models[name] = {"model": source}
        if is_folder:
            models[name] = {"model": f"/models/{name}/{Path(source)}", "gatewayConfig": f'aliases = ["{source}"]'}
    return merged({**BASE, "models": models}, {"models": {"m0": {"rewards": {"r": text}}}})


def scores(*flags: object, cache: Path) -> list[float]:
    env = {"HF_HUB_OFFLINE": "1", "HF_HUB_CACHE": str(cache), "XDG_CACHE_HOME": str(cache / "own")}
    command = [os.environ["ASSAY"], "score", *map(str, flags)]
    output = subprocess.check_output(command, input=json.dumps(ROW), text=True, env=env, cwd=cache, timeout=90)
    result = json.loads(output)
    assert result["status"] == ["ok", "ok"], result
    return list(result["scores"])


def assert_serves(objects: Objects, text: str, claim: Path) -> None:
    """Asserts that the pods give the reward `r` the scores that this file has on the user's machine."""
    (claim / "r.toml").write_text(text)
    expected = scores("--reward=r.toml", cache=claim)
    with serve(objects, claim.parent, claim) as url:
        assert scores("--endpoint", url, "--model=r", cache=claim) == expected


def follow_remedy(message: str, values: Values, claim: Path) -> None:
    """Changes the values as a refusal says. Fails for a refusal that is not about a file on the user's machine."""
    model = values["models"]["m0"]
    if file := re.search(r'put its text into models\.m0\.rewardFiles as "(.+)"', message):
        source = claim / file[1]
        model.setdefault("rewardFiles", {})[file[1]] = source.read_text() if source.exists() else ""
    elif folder := re.search(r"pods have no folder (\S+): put it into models\.m0\.volume and write /models/m0/FOLDER", message):
        model["rewards"]["r"] = model["rewards"]["r"].replace(f'"{folder[1]}"', f'"/models/m0/{folder[1]}"')
    elif moved := re.search(r'write model = "m0", and move `(.*)` to both models\.m0\.gatewayConfig and models\.m0\.config', message):
        settings = moved[1].replace("` and `", "\n")
        without_settings = re.sub(rf"(?m)^({'|'.join(tomllib.loads(settings))}) = .*", "", model["rewards"]["r"])
        model["rewards"]["r"] = re.sub(r"(?m)^model = .*", 'model = "m0"', without_settings, count=1)
        model["gatewayConfig"] = f"{model.get('gatewayConfig', '')}\n{settings}"
        model["config"] = settings
    elif secret := re.search(r"key_file: gateways have no file (\S+): mount a Secret", message):
        model["rewards"]["r"] = re.sub(rf'(?m)^.*key_file = "{secret[1]}".*', "", model["rewards"]["r"])
    else:
        pytest.fail(message)


def render_with_remedies(values: Values, claim: Path) -> Objects:
    for _ in range(4):
        try:
            return render(values)
        except Refused as refusal:
            follow_remedy(str(refusal), values, claim)
    pytest.fail("the remedies do not help")


MANUAL = manual_rewards()


def test_the_manual_has_each_kind_of_reward_file() -> None:
    keys = {key for text in MANUAL.values() for key in tomllib.loads(text)}
    assert keys >= {"parts", "checks", "policy", "adapter", "judge", "engine", "reasoning"}


@pytest.mark.parametrize("text", MANUAL.values(), ids=MANUAL.keys())
def test_a_reward_file_of_the_manual_works_at_once_or_after_the_remedy(text: str, claim: Path) -> None:
    objects = render_with_remedies(values_for(text, claim), claim)
    if any("engine" in keys for keys in sections_of(text)):
        # a running gateway would call the manual's URLs
        Pod(objects["Deployment", "assay-gateway"], claim.parent / "gateway", claim).check_gateway()
    else:
        assert_serves(objects, text, claim)


@pytest.mark.parametrize("page", ["guide", "reference"])
def test_the_values_of_the_charts_pages_render(page: str) -> None:
    first = {"models": {"27b": {"model": "owner/name"}}}
    for block in re.findall(r"```yaml\n(.*?)```", (ROOT / f"docs/{page}/kubernetes.md").read_text(), re.DOTALL):
        render(merged(first, yaml.safe_load(block)))


# === Keys that belong to the model ===

@pytest.mark.parametrize("model, line", [
    ("demo/word-problems", 'chat_template = "t.jinja"'),
    ("demo/word-problems", 'bos = "as-written"'),
    ("demo/word-problems", 'reward_head = "openrlhf"'),
    ("tests/golden/encoders/bert", 'score_label = "good"\nencoder_input = "pair"'),
])
def test_a_choice_of_the_model_is_refused_by_name_and_works_in_the_settings(model: str, line: str, claim: Path) -> None:
    text = f'model = "{model}"\n{line}\n'
    (claim / "t.jinja").write_text(TEMPLATE)
    values = values_for(text, claim)
    with pytest.raises(Refused, match=f"rewards.r: .*{line.split()[0]}"):
        render(values)
    assert_serves(render_with_remedies(values, claim), text, claim)


def test_a_reward_file_may_choose_pair_without_the_settings(claim: Path) -> None:
    text = 'model = "tests/golden/encoders/bert"\nencoder_input = "pair"\n'
    assert_serves(render(values_for(text, claim)), text, claim)


def test_a_reward_file_may_repeat_the_choices_of_its_model(claim: Path) -> None:
    text = 'model = "demo/word-problems"\nchat_template = "t.jinja"\n'
    (claim / "t.jinja").write_text(TEMPLATE)
    values = values_for(text, claim)
    render_with_remedies(values, claim)
    values["models"]["m0"]["rewards"]["r"] = text
    assert_serves(render(values), text, claim)


# === Engines ===

def test_a_release_without_shards_serves_the_reward_of_an_engine(claim: Path) -> None:
    # a port that is ours and refuses connections; a gateway starts although its engine is down
    with socket.socket() as engine:
        engine.bind(("127.0.0.1", 0))
        values = values_for(ENGINE.replace("vllm:8000", f"127.0.0.1:{engine.getsockname()[1]}"), claim)
        add_to_cache(claim, "lab/judge", ROOT / "tests/golden/language-model")
        objects = render(values)
        assert not [name for _, name in objects if "m0" in name or name == "assay-weights"]

        with serve(objects, claim.parent, claim) as url, urllib.request.urlopen(f"{url}/assay/v1/models") as response:
            assert "r" in [model["name"] for model in json.load(response)["models"]]
            assert "judge" in print_status(objects["Pod", "assay-status-test"], url, claim.parent)


def print_status(pod: Values, url: str, folder: Path) -> str:
    """Runs the command of the last pod of `helm test`, which must succeed, but not with invalid flags."""
    (folder / "assay").symlink_to(os.environ["ASSAY"])
    env = os.environ | {"PATH": f"{folder}:{os.environ['PATH']}"}
    command = pod["spec"]["containers"][0]["command"]
    assert subprocess.run([*command, "--endpoint=no URL"], env=env, check=False).returncode != 0
    return subprocess.check_output([*command, f"--endpoint={url}"], env=env, text=True)


def with_reward(text: str, changes: Values | None = None) -> Values:
    values: Values = merged(LEAST, nested({"models.m.rewards.r": text, **(changes or {})}))
    return values


@pytest.mark.parametrize("text", [
    ENGINE,
    'model = "lab/rm"\nengine.urls = ["http://vllm:8000"]\nengine.known_answers = "answers.jsonl"',
    '[parts.j]\nmodel = "lab/judge"\njudge = "default"\n[parts.j.engine]\nurls = ["http://vllm:8000"]',
    'parts = { own = { model = "m" }, j = { model = "lab/judge", judge = "default", engine = { urls = ["http://vllm:8000"] } } }',
    "\ufeffparts.own.model = 'm'",
])
def test_rewards_in_any_form_of_toml_leave_the_shards_alone(text: str) -> None:
    objects = render(with_reward(text, {"models.m.rewardFiles": {"answers.jsonl": "{}"}}))
    assert files(look_up(objects, "gateway.template:")).keys() == {"gateway.toml", "rewards/m/r.toml", "rewards/m/answers.jsonl"}
    assert objects["StatefulSet", "assay-m"] == render(LEAST)["StatefulSet", "assay-m"]


@pytest.mark.parametrize("text", [
    'model = "m"\r\ntruncation = "left"\r\n"adapter"="a/b" # it\'s not adapter = "c/d"\r\n',
    'system_message = """\n[parts.x]\njudge = "default" \\""" """"\nmodel = """\nm"""\nadapter = \'a/b\'',
    "system_message = '''\njudge = 'default'\n'''\nmodel = 'm'\nadapter = \"a\\u002fb\"",
    'model = "m"\ntools = [\n  { judge = "x", enum = [\n["a"],\n[1, 2]] },\n]\nadapter = "a/b"',
    'model = "m"\nadapter = "a/b"\n[[tools]]\njudge = "x"\n[tools.function]\nadapter = "c/d"',
    '[parts]\nlong = { length = { free = 0, limit = 4 } }\n  [ parts . "own" ]\nrange = [-1, 1]\nmodel = "alias"\nadapter = "a/b"',
])
def test_shards_get_an_adapter_in_any_form_of_toml(text: str) -> None:
    objects = render(with_reward(text, {"models.m.gatewayConfig": 'aliases = [\n\t"other", # "]"\n\t\'alias\',\n]'}))
    mounted = files(look_up(objects, "shards.template:"))
    assert [tomllib.loads(mounted[name]) for name in mounted if name.startswith("rewards/")] == [{"model": "m", "adapter": "a/b"}]


# === Mounts and refusals ===

POLICY = 'model = "m"\npolicy = "lab/policy,turns"'
CACHED = {"gateway.env": OFFLINE, "shards.volume": CLAIM}
OWN_MODEL = "/models/.hub/models--owner--name"


@pytest.mark.parametrize("text, changes, paths", [
    (POLICY, {"shards.volume": CLAIM}, []),
    (POLICY, CACHED, ["/models/.hub/models--lab--policy", OWN_MODEL]),
    (ENGINE, CACHED, ["/models/.hub/models--lab--judge", OWN_MODEL]),
    ('model = "m"\npolicy = "owner/name"', CACHED, [OWN_MODEL]),
    ('model = "m"\npolicy = "/models/m/policy"', {"shards.volume": CLAIM}, ["/models/m"]),
    # the user provides the policy
    (POLICY, {"gateway.env": [*OFFLINE, {"name": "HF_HUB_CACHE", "value": "/cache"}]}, []),
    (POLICY, {"gateway.env": OFFLINE, "gateway.volumeMounts": [{"name": "own", "mountPath": "/models/.hub/models--lab--policy"}]}, []),
    ('model = "m"\npolicy = "./policy"', {"models.m.rewardFiles": {"policy/tokenizer_config.json": "{}"}}, []),
])
def test_gateways_mount_the_tokenizers_that_they_cannot_download(text: str, changes: Values, paths: list[str]) -> None:
    mounts = look_up(render(with_reward(text, changes)), "gateway: volumeMounts")
    assert [mount["mountPath"] for mount in mounts if mount["name"] == "model-m"] == paths


OTHER = {"models.n.model": "owner/other"}
REFUSED = [
    ('[checks.right]\ncolumn = "right"', {}, "neither a model nor parts"),
    ('[[parts]]\nmodel = "m"', {}, "write [parts.NAME]"),
    ('[parts]\nmodel = "m"', {}, "parts have names"),
    ('model = "demo/word-problems"', {}, 'no shards compute its model "demo/word-problems": write m, add that name to aliases'),
    ('[parts.a]\nmodel = "x"', OTHER, 'models.m.rewards.r.a: no shards compute its model "x": write m or n'),
    ('model = "m"', {"shards.model": ""}, "set models.m.model, or give the reward engine.urls"),
    ('model = "owner/name"', {"models.m.gatewayConfig": 'bos = "one"'}, "without the settings of models.m.gatewayConfig"),
    ('[parts.a]\nmodel = "n"\nbos = "one"', OTHER, 'move `bos = "one"` to both models.n.gatewayConfig and models.n.config'),
    ('[parts.a]\nmodel = "n"\njudge = "default"', OTHER, "set models.n.judge too"),
    ('[parts.a]\nmodel = "n"\nadapter = "a/b"', OTHER, "list the reward under models.n"),
    (ENGINE.replace("lab/judge", "m"), {}, "shards compute m: remove the engine"),
    (ENGINE.replace("lab/judge", "lab/m"), {}, "rename models.m"),
    (ENGINE.replace("lab/judge", "./judge"), {}, "model: pods have no folder ./judge"),
    (f'{ENGINE}engine.key_file = "key"', {}, "engine.key_file: gateways have no file key: mount a Secret"),
    (f'{ENGINE}engine.known_answers = "a.jsonl"', {}, 'put its text into models.m.rewardFiles as "a.jsonl"'),
    ('model = "m"\npolicy = "../policy,turns"', {}, "policy: pods have no folder ../policy:"),
    (POLICY, {"gateway.env": OFFLINE}, "name a volume that holds models--lab--policy"),
    ('model = "m"', {"models.m.rewardFiles": {"large": "x" * 2**18}}, "256 KiB"),
]


@pytest.mark.parametrize("text, changes, message", REFUSED, ids=[row[2] for row in REFUSED])
def test_a_reward_that_no_pods_could_serve_is_refused(text: str, changes: Values, message: str) -> None:
    with pytest.raises(Refused, match=re.escape(message)):
        chart.render(with_reward(text, changes))
    with pytest.raises(Refused, match=re.escape(message)):
        render_with_oldest_helm(with_reward(text, changes))


@pytest.mark.parametrize("text, message", [
    ("model = ", "models.m.rewards.r: toml: line"),
    ('model = "m"\nmissing = -inf', "write a finite number"),
])
def test_a_helm_with_a_toml_parser_refuses_what_it_cannot_read(text: str, message: str) -> None:
    with pytest.raises(Refused, match=re.escape(message)):
        chart.render(with_reward(text))
