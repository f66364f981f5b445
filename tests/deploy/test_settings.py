"""Tests that the program accepts the settings and flags that the chart renders for the examples."""
import os
import re
import subprocess
import tomllib

import pytest
import yaml

from chart import CHART, EXAMPLES, LEAST, files, merged, pod_template, render


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_the_program_accepts_the_rendered_settings_and_flags(example, tmp_path):
    objects = render(yaml.safe_load(example.read_text()))
    pods = [pod_template(item) for (kind, _), item in objects.items() if pod_template(item) and kind not in ("Job", "Pod")]
    settings = {name: text for pod in pods for name, text in files(pod).items() if name.endswith(".toml")}
    assert len(settings) >= 2
    for name, text in settings.items():
        service = name.split("-")[0].removesuffix(".toml")
        # the model of a shard is set by a flag
        model = 'model = "owner/name"\n' if service == "shard" else ""
        (tmp_path / name).write_text(model + text)
        done = subprocess.run([os.environ["ASSAY"], "config", "check", service, tmp_path / name], capture_output=True, text=True)
        assert done.returncode == 0 or "No such file" in done.stderr, done.stderr
    for item in objects.values():
        container = (pod_template(item) or {"spec": {"containers": [{}]}})["spec"]["containers"][0]
        if container.get("command", [""])[0] == "assay":
            said = subprocess.run([os.environ["ASSAY"], *container["command"][1:], "--help"], capture_output=True, text=True).stdout
            flags = {word.split("=")[0] for word in container["args"] if word.startswith("--")}
            assert not [flag for flag in flags if f"{flag} " not in said], flags


@pytest.mark.parametrize("shards, error", [
    ({"device": "cuda", "tensorParallel": 2, "config": 'dtype = "bf16"\ndevice = "cpu"\ntensor_parallel = 4'}, ""),
    ({"config": '[registry]\nuser = "u"\npassword_file = "/missing"\n[registry.tls]\nca = "/missing"'}, ""),
    ({"config": 'registry.user = "u"\nregistry.password_file = "/missing"'}, ""),
    ({"config": '[registry]\nuser = "u"\n[patience]\ntypo = 1'}, "unknown field `typo`"),
])
def test_the_check_before_an_upgrade_needs_neither_gpus_nor_secrets(shards, error, tmp_path):
    job = render(merged(LEAST, {"shards": shards}))["Job", "assay-check"]
    (tmp_path / "shard.toml").write_text(files(pod_template(job))["shard-m.toml"])
    done = subprocess.run([os.environ["ASSAY"], "config", "check", "shard", tmp_path / "shard.toml"], capture_output=True, text=True)
    assert error in done.stderr and bool(done.returncode) == bool(error), done.stderr


def test_gateways_get_the_files_of_judges_and_shards_do_not(tmp_path):
    def judged(criterion):
        text = f'extends = "default"\ncriteria = ["{criterion}"]\n'
        return render(merged(LEAST, {"models": {"m": {"judge": text, "judges": {"tone.v2": text, "best": "pairwise"}}}}))

    objects = judged("It is polite.")
    mounted = files(pod_template(objects["Deployment", "assay-gateway"]))
    assert sorted(mounted) == ["gateway.toml", "judge-m.toml", "judge-tone.v2.toml"]
    for name, text in mounted.items():
        (tmp_path / name).write_text(text)
    done = subprocess.run([os.environ["ASSAY"], "config", "check", "gateway", tmp_path / "gateway.toml"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert "rubric" in files(objects["Pod", "assay-test-m"])["test.jsonl"]

    changed = judged("It is brief.")
    assert changed["Deployment", "assay-gateway"] != objects["Deployment", "assay-gateway"]
    assert changed["StatefulSet", "assay-m"] == objects["StatefulSet", "assay-m"]


def test_the_parts_of_a_reward_use_the_shards_of_several_models():
    text = '[parts.style]\nmodel = "j"\njudge = "pairwise"\n[parts.own]\nmodel = "m"\nadapter = "/models/m/v3"\n'
    judge = {"model": "owner/judge", "judge": "default"}
    objects = render(merged(LEAST, {"models": {"m": {"rewards": {"mix": text}}, "j": judge}}))

    assert files(pod_template(objects["Deployment", "assay-gateway"]))["rewards/m/mix.toml"] == text
    shard = pod_template(objects["StatefulSet", "assay-m"])
    assert tomllib.loads(files(shard)["rewards/mix.own.toml"]) == {"model": "m", "adapter": "/models/m/v3"}
    assert "--output-kind=labels" not in shard["spec"]["containers"][0]["args"]


def test_a_part_with_an_engine_needs_no_shards():
    text = '[parts.own]\nmodel = "m"\n[parts.far]\nmodel = "a/b"\njudge = "pairwise"\nengine.urls = ["http://vllm:8000"]\n'
    objects = render(merged(LEAST, {"models": {"m": {"rewards": {"mix": text}}}}))
    assert files(pod_template(objects["Deployment", "assay-gateway"]))["rewards/m/mix.toml"] == text


def test_gateways_get_reward_files_and_shards_only_their_adapters(tmp_path):
    def rewarded(side):
        text = f'model = "m"  # as served\nadapter = "/models/m/v3"\njudge = "style.toml"\ntruncation = "{side}"\n'
        model = {"rewards": {"helpful": text}, "rewardFiles": {"style.toml": 'extends = "default"'}}
        return render(merged(LEAST, {"models": {"m": model}}))

    objects = rewarded("left")
    shard = 'model = "/models/m"\nname = "m"\noutput_kind = "labels"'
    for service, key in [("gateway", ("Deployment", "assay-gateway")), ("shard", ("StatefulSet", "assay-m"))]:
        pod = pod_template(objects[key])
        for name, text in files(pod).items():
            (tmp_path / service / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / service / name).write_text(text)
        flags = pod["spec"]["containers"][0]["args"]
        [reward] = [flag.removeprefix("--reward=/etc/assay/config/") for flag in flags if flag.startswith("--reward=")]
        assert tomllib.loads(files(pod)[reward])["adapter"] == "/models/m/v3"

        settings = tmp_path / service / "settings.toml"
        settings.write_text(f'rewards = ["{reward}"]\n' + files(pod).get("gateway.toml", shard))
        subprocess.run([os.environ["ASSAY"], "config", "check", service, settings], check=True)
    assert "--output-kind=labels" in flags

    changed = rewarded("right")
    assert changed["Deployment", "assay-gateway"] != objects["Deployment", "assay-gateway"]
    assert changed["StatefulSet", "assay-m"] == objects["StatefulSet", "assay-m"]


def gateway_limits(config):
    pod = pod_template(render(merged(LEAST, {"gateway": {"config": config}}))["Deployment", "assay-gateway"])
    return tomllib.loads(files(pod)["gateway.toml"])["limits"]


@pytest.mark.parametrize("config, limits", [
    ("hosts = []", {"lame_duck": "5s"}),
    ('[limits] # no lame_duck\ndrain = "1s"\n[keys]', {"lame_duck": "5s", "drain": "1s"}),
    ('[limits]\nlame_duck = "0s"', {"lame_duck": "0s"}),
    ('limits.drain = "1s"', {"drain": "1s"}),
    ('limits = {drain = "1s"}', {"drain": "1s"}),
])
def test_gateways_get_a_lame_duck_unless_the_config_decides(config, limits):
    assert gateway_limits(config) == limits


def test_pods_have_the_time_that_the_program_takes_to_drain():
    def default(service, table, key):
        shown = subprocess.run([os.environ["ASSAY"], "config", "show", service], check=True, capture_output=True, text=True).stdout
        number, unit = re.fullmatch("([0-9]+)(s|m)", tomllib.loads(shown)[table][key]).groups()
        return int(number) * {"s": 1, "m": 60}[unit]

    values = yaml.safe_load((CHART / "values.yaml").read_text())
    gateway = values["gateway"]
    drain = gateway["preStopSeconds"] + int(gateway_limits("")["lame_duck"].removesuffix("s")) + default("gateway", "limits", "drain")
    assert drain < gateway["terminationGracePeriodSeconds"]
    assert default("shard", "patience", "drain") < values["shards"]["terminationGracePeriodSeconds"]
