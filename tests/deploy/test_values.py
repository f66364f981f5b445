"""Tests the effect of each value. A row has the values, a path in the rendered objects, and the expected value there;
in lists and strings, it must be contained. `REFUSED` has invalid values with Helm's error message."""
import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from chart import CHART, LEAST, ROOT, VERSION, Refused, files, helm, look_up, merged, nested, render

FOLDER = {"shards.model": "/models/m/x", "shards.volume": {"persistentVolumeClaim": {"claimName": "c"}}}
TWO = {"shards.nodes": 2, "shards.tensorParallel": 4}
GPU = {"shards.device": "cuda"}
TLS = {"tls.issuer": {"name": "ca", "kind": "Issuer"}}
OWN = {"etcd.endpoints": ["https://e:2379"]}
OWN_CONTAINER = {"name": "own", "image": "o:1", "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}}
PARENT = [{"name": "edge"}]
SETTINGS = "template: metadata annotations assay.dev/settings"
KEY = {"weights.env": [{"name": "ASSAY_API_KEY", "value": "k"}]}
CACHE = {"shards.volume": {"persistentVolumeClaim": {"claimName": "c"}}}
DISK = "shards: resources requests ephemeral-storage"

TABLE = [
    # images
    ({"image.registry": "r.lab/x/"}, "gateway: image", f"r.lab/x/assay:{VERSION}"),
    ({"image.tag": "1.2.3"}, "shards: image", "assay:1.2.3"),
    ({"image.cpu": "own:7"}, "shards: image", "own:7"),
    ({"image.cuda": "own@sha256:0", **GPU}, "shards: image", "own@sha256:0"),
    ({"image.gateway": "own:8"}, "gateway: image", "own:8"),
    ({"image.cpu": "own:7"}, "gateway: image", "own:7"),
    ({"image.pullPolicy": "Always"}, "shards: imagePullPolicy", "Always"),
    ({"image.pullSecrets": ["pull"]}, "gateway.pod: imagePullSecrets 0 name", "pull"),
    # models
    ({}, "shards: args", "--name=m"),
    ({"models": {"m": {"replicas": 7}}}, "StatefulSet assay-m: spec replicas", 7),
    (FOLDER, "shards: args", "--model=/models/m/x"),
    (FOLDER, "shards.pod: volumes 0 persistentVolumeClaim claimName", "c"),
    (FOLDER, "shards: volumeMounts 0", {"name": "model", "mountPath": "/models/m", "readOnly": True}),
    (FOLDER, "gateway: volumeMounts", {"name": "model-m", "mountPath": "/models/m", "readOnly": True}),
    ({"shards.model": "/models/m", "shards.volume": {"image": {"reference": "r.lab/m:1"}}}, "shards.pod: volumes 0 image reference", "r.lab/m:1"),
    ({}, "shards: env", {"name": "HF_HUB_CACHE", "value": "/models/m"}),
    (CACHE, "shards.pod: volumes 0 persistentVolumeClaim", {"claimName": "c"}),
    ({**CACHE, "gateway.args": ["--offline"]}, "gateway: volumeMounts",
     {"name": "model-m", "mountPath": "/models/.hub/models--owner--name", "subPath": "models--owner--name", "readOnly": True}),
    (CACHE, "gateway.pod: volumes 1 name", "config"),
    ({"shards.replicas": 3, **TWO}, "StatefulSet assay-m: spec replicas", 6),
    (TWO, "shards: args", "--workers=2"),
    (TWO, "StatefulSet assay-m: spec updateStrategy type", "OnDelete"),
    ({"shards.tensorParallel": 2}, "shards: args", "--tensor-parallel=2"),
    ({"shards.kind": "LeaderWorkerSet", **TWO}, "group: args", "--identity=leaderworkerset"),
    ({"shards.kind": "LeaderWorkerSet", **TWO}, "LeaderWorkerSet assay-m: spec leaderWorkerTemplate size", 2),
    # GPUs
    (GPU, "shards: args", "--device=cuda"),
    (GPU, "shards: image", f"assay-cuda:{VERSION}"),
    ({**GPU, **TWO}, "shards: resources limits nvidia.com/gpu", 2),
    ({**GPU, "shards.gpu.resource": "nvidia.com/mig-3g.40gb"}, "shards: resources limits nvidia.com/mig-3g.40gb", 1),
    ({"featureGates": ["DynamicResourceAllocation"], **GPU, "shards.gpu.claimTemplate": "two"}, "shards: resources claims 0 name", "gpu"),
    ({**GPU, "shards.gpu.claimTemplate": "two"}, "shards.pod: resourceClaims 0 resourceClaimTemplateName", "two"),
    ({**GPU, "shards.rdma": "rdma/ib"}, "shards: resources limits rdma/ib", 1),
    ({**GPU, "shards.rdma": "rdma/ib"}, "shards: securityContext capabilities add", ["IPC_LOCK"]),
    ({**GPU, "shards.sharedMemory": "9Gi"}, "shards.pod: volumes 1 emptyDir", {"medium": "Memory", "sizeLimit": "9Gi"}),
    # the defaults for GPUs
    ({**GPU, **TWO}, "shards: resources requests", {"cpu": "2", "memory": "8Gi", "ephemeral-storage": "20Gi"}),
    ({**GPU, "shards.model": "Skywork/Skywork-Reward-Gemma-2-27B-v0.2"}, DISK, "58Gi"),
    ({**GPU, "shards.model": "Skywork/Skywork-Reward-V2-Qwen3-0.6B"}, DISK, "6Gi"),
    ({**GPU, "shards.model": "lab-70b/16bit_llama_3b_rm"}, DISK, "10Gi"),
    ({**GPU, **CACHE}, DISK, None),
    ({**GPU, **FOLDER}, DISK, None),
    ({**GPU, "shards.resources": {"requests": {"ephemeral-storage": "0"}}}, DISK, "0"),
    ({**GPU, **CACHE, "shards.resources": {"limits": {"memory": "2Gi"}}}, "shards: resources requests", {"cpu": "1"}),
    ({**GPU, "shards.queue": "q"}, "shards: resources requests", None),
    ({}, "shards: resources requests", None),
    (GPU, "shards.pod: tolerations", [{"key": "nvidia.com/gpu", "operator": "Exists", "effect": "NoSchedule"}]),
    ({**GPU, "shards.podSpec": {"tolerations": [{"key": "a"}]}}, "shards.pod: tolerations", [{"key": "a"}]),
    ({}, "shards.pod: tolerations", None),
    # shards
    ({"shards.config": "threads = 3"}, f"shards.{SETTINGS}", "threads = 3"),
    ({"shards.gatewayConfig": "max_length = 9"}, f"gateway.{SETTINGS}", 'model = "owner/name"\nmax_length = 9'),
    ({"shards.judge": "default"}, f"gateway.{SETTINGS}", 'judge = "default"'),
    ({"shards.judge": "default"}, "shards: args", "--output-kind=labels"),
    ({"shards.judges": {"tone": "pairwise"}}, "shards: args", "--output-kind=labels"),
    ({"shards.rewards": {"r": 'model = "m"'}}, "gateway: args", "--reward=/etc/assay/config/rewards/m/r.toml"),
    ({"shards.rewardFiles": {"style.toml": "# text"}}, "gateway.template: metadata annotations assay.dev/file-0", "# text"),
    ({"shards.args": ["--offline"]}, "shards: args", "--offline"),
    ({"shards.env": [{"name": "A", "value": "b"}]}, "shards: env", {"name": "A", "value": "b"}),
    ({"shards.secrets": {"s": "x"}}, "shards.pod: volumes", {"name": "secret-s", "secret": {"secretName": "x"}}),
    ({"shards.volumes": [{"name": "v", "emptyDir": {}}], "shards.volumeMounts": [{"name": "v", "mountPath": "/v"}]},
     "shards: volumeMounts", {"name": "v", "mountPath": "/v"}),
    ({"shards.resources": {"requests": {"cpu": 8}}, **GPU}, "shards: resources requests cpu", 8),
    ({"shards.podSpec": {"nodeSelector": {"a": "b"}}}, "shards.pod: nodeSelector a", "b"),
    ({"shards.podLabels": {"a": "b"}}, "shards.template: metadata labels a", "b"),
    ({"shards.podAnnotations": {"a": "b"}}, "shards.template: metadata annotations a", "b"),
    ({"shards.startupSeconds": 100}, "shards: startupProbe failureThreshold", 20),
    ({"shards.terminationGracePeriodSeconds": 99}, "shards.pod: terminationGracePeriodSeconds", 99),
    ({"shards.queue": "lab"}, "StatefulSet assay-m: metadata labels kueue.x-k8s.io/queue-name", "lab"),
    ({"shards.autoscaling.maxReplicas": 4, "shards.replicas": 2}, "ScaledObject assay-m: spec minReplicaCount", 2),
    ({"shards.autoscaling.maxReplicas": 4}, "ScaledObject assay-m: spec maxReplicaCount", 4),
    ({"shards.autoscaling.maxReplicas": 4}, "StatefulSet assay-m: spec replicas", None),
    ({"shards.autoscaling.maxReplicas": 4},
     "ScaledObject assay-m: spec advanced horizontalPodAutoscalerConfig behavior scaleDown stabilizationWindowSeconds", 900),
    ({"shards.autoscaling.maxReplicas": 4, "shards.autoscaling.prometheus": "http://p"},
     "ScaledObject assay-m: spec triggers 0 metadata serverAddress", "http://p"),
    ({"shards.autoscaling.maxReplicas": 4, "shards.autoscaling.waitingTokens": 5}, "ScaledObject assay-m: spec triggers 0 metadata threshold", "5"),
    ({"shards.autoscaling.maxReplicas": 4, "shards.autoscaling.waitingSeconds": 6}, "ScaledObject assay-m: spec triggers 1 metadata threshold", "6"),
    # gateways
    ({"gateway.replicas": 5}, "Deployment assay-gateway: spec replicas", 5),
    ({"gateway.config": "[tenants]\na = 2"}, f"gateway.{SETTINGS}", "[tenants]\na = 2\n"),
    ({"gateway.args": ["--offline"]}, "gateway: args", "--offline"),
    ({"gateway.env": [{"name": "A", "value": "b"}]}, "gateway: env", {"name": "A", "value": "b"}),
    ({"gateway.secrets": {"keys": "x"}}, "gateway: volumeMounts", {"name": "secret-keys", "mountPath": "/etc/assay/keys", "readOnly": True}),
    ({"gateway.volumes": [{"name": "v", "emptyDir": {}}], "gateway.volumeMounts": [{"name": "v", "mountPath": "/v"}]},
     "gateway.pod: volumes", {"name": "v", "emptyDir": {}}),
    ({"gateway.resources": {"limits": {"memory": "2Gi"}}}, "gateway: resources limits memory", "2Gi"),
    ({"gateway.podSpec": {"priorityClassName": "high"}}, "gateway.pod: priorityClassName", "high"),
    ({"gateway.env": [{"name": "HF_HUB_CACHE", "value": "/tmp"}]}, "gateway: env", [{"name": "HF_HUB_CACHE", "value": "/tmp"}]),
    ({"gateway.podLabels": {"a": "b"}}, "gateway.template: metadata labels a", "b"),
    ({"gateway.podAnnotations": {"a": "b"}}, "gateway.template: metadata annotations a", "b"),
    ({"gateway.startupSeconds": 50}, "gateway: startupProbe failureThreshold", 10),
    ({"gateway.preStopSeconds": 9}, "gateway: lifecycle preStop sleep seconds", 9),
    ({"gateway.terminationGracePeriodSeconds": 77}, "gateway.pod: terminationGracePeriodSeconds", 77),
    ({"gateway.service.type": "LoadBalancer", "gateway.allowOpen": True}, "Service assay-gateway: spec type", "LoadBalancer"),
    ({"gateway.service.annotations": {"a": "b"}}, "Service assay-gateway: metadata annotations a", "b"),
    ({"gateway.autoscaling.maxReplicas": 9}, "HorizontalPodAutoscaler assay-gateway: spec maxReplicas", 9),
    ({"gateway.autoscaling.maxReplicas": 9, "gateway.autoscaling.cpu": 55},
     "HorizontalPodAutoscaler assay-gateway: spec metrics 0 resource target averageUtilization", 55),
    ({"gateway.autoscaling.maxReplicas": 9, "gateway.autoscaling.waitingCalls": 20},
     "HorizontalPodAutoscaler assay-gateway: spec metrics 1 pods target averageValue", "20"),
    ({"gateway.ingress.host": "h.lab"}, "Ingress assay-gateway: spec rules 0 host", "h.lab"),
    ({"gateway.ingress.host": "h.lab", "gateway.ingress.className": "nginx"}, "Ingress assay-gateway: spec ingressClassName", "nginx"),
    ({"gateway.ingress.host": "h.lab", "gateway.ingress.annotations": {"a": "b"}}, "Ingress assay-gateway: metadata annotations a", "b"),
    ({"gateway.ingress.host": "h.lab", "gateway.ingress.tlsSecret": "t"},
     "Ingress assay-gateway: spec tls 0", {"hosts": ["h.lab"], "secretName": "t"}),
    ({"gateway.httpRoute.parentRefs": PARENT}, "HTTPRoute assay-gateway: spec parentRefs", PARENT),
    ({"gateway.httpRoute.parentRefs": PARENT, "gateway.httpRoute.hostnames": ["h"]}, "HTTPRoute assay-gateway: spec hostnames", ["h"]),
    ({"gateway.httpRoute.parentRefs": PARENT}, "HTTPRoute assay-gateway: spec rules 0 timeouts request", "0s"),
    ({"gateway.httpRoute.parentRefs": PARENT, "gateway.httpRoute.timeouts": {"request": "2h"}},
     "HTTPRoute assay-gateway: spec rules 0 timeouts request", "2h"),
    ({"gateway.httpRoute.parentRefs": PARENT, "gateway.httpRoute.annotations": {"a": "b"}}, "HTTPRoute assay-gateway: metadata annotations a", "b"),
    ({"gateway.grpcRoute.parentRefs": PARENT, "gateway.grpcRoute.annotations": {"a": "b"}}, "GRPCRoute assay-gateway: metadata annotations a", "b"),
    ({"gateway.grpcRoute.parentRefs": PARENT}, "GRPCRoute assay-gateway: spec parentRefs", PARENT),
    ({"gateway.grpcRoute.parentRefs": PARENT, "gateway.grpcRoute.hostnames": ["g"]}, "GRPCRoute assay-gateway: spec hostnames", ["g"]),
    # TLS
    ({"gateway.tls.secret": "t"}, f"gateway.{SETTINGS}", '[tls]\ncertificate = "/etc/assay/gateway-tls/tls.crt"'),
    ({"gateway.tls.secret": "t"}, "Service assay-gateway: spec ports 0 appProtocol", "https"),
    ({"gateway.tls.secret": "t", "gateway.tls.clients": True}, f"gateway.{SETTINGS}", "client_ca"),
    ({"gateway.tls.secret": "t", "gateway.httpRoute.parentRefs": PARENT}, "BackendTLSPolicy assay-gateway: spec validation",
     {"hostname": "assay-gateway", "caCertificateRefs": [{"group": "", "kind": "Secret", "name": "t"}]}),
    ({"gateway.tls.secret": "t", "gateway.grpcRoute.parentRefs": PARENT, "gateway.tls.hostname": "r.lab"},
     "BackendTLSPolicy assay-gateway: spec validation hostname", "r.lab"),
    ({"gateway.tls.secret": "t", "gateway.grpcRoute.parentRefs": PARENT, "gateway.tls.authority": {"kind": "ConfigMap", "name": "ca"}},
     "BackendTLSPolicy assay-gateway: spec validation caCertificateRefs 0", {"group": "", "kind": "ConfigMap", "name": "ca"}),
    ({"gateway.httpRoute.parentRefs": PARENT}, "BackendTLSPolicy assay-gateway: spec", None),
    ({"gateway.tls.issuer": {"name": "ca"}, "gateway.tls.names": ["n.lab"]}, "Certificate assay-gateway-tls: spec dnsNames", "n.lab"),
    ({"tls.secret": "t"}, "etcd.pod: volumes 2 secret secretName", "t"),
    ({"tls.secret": "t"}, f"shards.{SETTINGS}", '[tls.server]\ncertificate = "/etc/assay/inner-tls/tls.crt"'),
    (TLS, "Certificate assay-inner-tls: spec dnsNames", "assay-etcd-2.assay-etcd.lab.svc"),
    (TLS, "etcd: args", "--peer-client-cert-auth"),
    ({**TLS, **OWN}, "Certificate assay-inner-tls: spec dnsNames", ["assay-shards"]),
    # etcd
    (OWN, "gateway: args", "--etcd=https://e:2379"),
    (OWN, "StatefulSet assay-etcd: spec", None),
    ({"etcd.image": "e:3"}, "etcd: image", "e:3"),
    ({"etcd.shell.image": "b:1"}, "etcd.pod: initContainers 0 image", "b:1"),
    ({"etcd.shell.image": ""}, "etcd: command", ["etcd"]),
    ({"etcd.replicas": 1}, "etcd.pod: initContainers", None),
    ({"etcd.podSpec": {"initContainers": [OWN_CONTAINER]}}, "etcd.pod: initContainers 0 name", "own"),
    ({"etcd.podSpec": {"initContainers": [OWN_CONTAINER]}}, "etcd.pod: initContainers 1 name", "shell"),
    ({"etcd.replicas": 1}, "gateway: args", "--etcd=http://assay-etcd-0.assay-etcd.lab.svc:2379"),
    ({"etcd.storage": "5Gi"}, "StatefulSet assay-etcd: spec volumeClaimTemplates 0 spec resources requests storage", "5Gi"),
    ({"etcd.storageClass": "ssd"}, "StatefulSet assay-etcd: spec volumeClaimTemplates 0 spec storageClassName", "ssd"),
    ({"etcd.resources": {"requests": {"cpu": 3}}}, "etcd: resources requests cpu", 3),
    ({"etcd.podSpec": {"priorityClassName": "high"}}, "etcd.pod: priorityClassName", "high"),
    ({"etcd.podLabels": {"a": "b"}}, "etcd.template: metadata labels a", "b"),
    ({"etcd.podAnnotations": {"a": "b"}}, "etcd.template: metadata annotations a", "b"),
    ({}, "etcd: livenessProbe httpGet path", "/health?serializable=true"),
    # other
    ({"networkPolicy.enabled": False}, "NetworkPolicy assay-gateway: spec", None),
    ({"networkPolicy.clients": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
     "NetworkPolicy assay-gateway: spec ingress 0 from 0 ipBlock cidr", "10.0.0.0/8"),
    ({"networkPolicy.scrapers": [{"podSelector": {}}]}, "NetworkPolicy assay-m: spec ingress 1 from", [{"podSelector": {}}]),
    ({"monitoring.podMonitor": True}, "PodMonitor assay-metrics: spec podMetricsEndpoints 0 port", "admin"),
    ({"monitoring.rules": True}, "PrometheusRule assay-rules: spec groups 0 name", "assay"),
    ({"monitoring.dashboards": True}, "ConfigMap assay-dashboards: data assay.json", '"title": "Assay"'),
    ({"monitoring.rules": True, "monitoring.labels": {"release": "p"}}, "PrometheusRule assay-rules: metadata labels release", "p"),
    ({"listen": "[::]"}, "shards: args", "--listen=[::]:7610"),
    ({"hub.secret": "hf"}, "gateway: env", {"name": "HF_TOKEN", "valueFrom": {"secretKeyRef": {"name": "hf", "key": "token"}}}),
    ({"hub.secret": "hf", "hub.key": "k"}, "shards: env 4 valueFrom secretKeyRef key", "k"),
    ({"test.env": [{"name": "ASSAY_API_KEY", "value": "k"}]}, "test: env 0 name", "ASSAY_API_KEY"),
    ({"test.resources": {"limits": {"memory": "1Gi"}}}, "test: resources limits memory", "1Gi"),
    ({"test.podSpec": {"priorityClassName": "high"}}, "test.pod: priorityClassName", "high"),
    ({"commonLabels": {"team": "rl"}}, "Service assay-gateway: metadata labels team", "rl"),
    ({"commonLabels": {"team": "rl"}}, "etcd.template: metadata labels team", "rl"),
    ({"commonLabels": {"app.kubernetes.io/name": "x"}}, "shards.template: metadata labels app.kubernetes.io/name", "assay"),
    # weights
    ({"weights.models": {"m": {"adapter": "a/b"}}, **KEY},
     "weights.template: metadata annotations assay.dev/file-0", '["m"]\nadapter = "a/b"'),
    (KEY, "weights: env 0 name", "ASSAY_API_KEY"),
    ({}, "Job assay-weights: metadata annotations", {
        "helm.sh/hook": "post-rollback", "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded",
        "helm.sh/hook-output-log-policy": "hook-failed"}),
    ({"weights.resources": {"limits": {"memory": "1Gi"}}}, "weights: resources limits memory", "1Gi"),
    ({"gateway.resources": {"limits": {"cpu": 2}}}, "weights: resources limits cpu", 2),
    ({"gateway.podSpec": {"tolerations": [{"key": "a"}]}}, "weights.pod: tolerations", [{"key": "a"}]),
    ({"weights.podSpec": {"priorityClassName": "high"}}, "weights.pod: priorityClassName", "high"),
    ({"extraObjects": [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "{{ .Release.Name }}-x"}, "data": {}}]},
     "ConfigMap assay-x: kind", "ConfigMap"),
]

REFUSED = [
    ({"shards.judges": {"m": "default"}}, "the name m is already in use"),
    ({"shard.replicas": 1}, "additional properties 'shard' not allowed"),
    ({"shards.podSpec": {"toleration": []}}, "additional properties 'toleration' not allowed"),
    ({"models": {"M": {}}}, "does not match pattern"),
    ({"models": {"gateway": {"model": "a/b"}}}, "'not' failed"),
    ({"shards.replicas": -1}, "minimum"),
    ({"models": {"m": {"model": ""}}}, "models.m.model is missing"),
    ({"models": {"m": {"model": "/models/m"}}}, "models.m.volume is missing: /models/m would be empty"),
    ({"models": {"m": {"model": "/models/n"}}, "shards.volume": {"emptyDir": {}}}, "/models/n is not at or below /models/m"),
    ({"shards.volume": {"emptyDir": {}, "hostPath": {"path": "/x"}}}, "expected one kind of volume, not emptyDir, hostPath"),
    ({"shards.nodes": 2, "shards.tensorParallel": 3}, "3 ranks cannot be divided evenly among 2 nodes"),
    ({"shards.rdma": "rdma/ib"}, "rdma and gpu.claimTemplate need device: cuda"),
    ({"shards.autoscaling.maxReplicas": 1, "shards.replicas": 2}, "models.m.autoscaling.maxReplicas is less than replicas"),
    ({"shards.queue": "lab", "shards.autoscaling.maxReplicas": 4}, "Kueue does not let a StatefulSet be scaled"),
    ({**TWO, "shards.autoscaling.maxReplicas": 4}, "can only be scaled as a LeaderWorkerSet"),
    ({"weights.models": {"m": {"source": "a/b"}}}, "weights.env is missing: only an API key"),
    ({"tls.secret": "t", "tls.issuer": {"name": "ca"}}, "'not' failed"),
    ({"gateway.tls.secret": "t", "gateway.config": "[tls]\nkey = 1"}, "[tls] is in a config and comes from the chart's tls as well"),
]


@pytest.mark.parametrize("values, path, expected", TABLE, ids=[f"{index}-{row[1]}" for index, row in enumerate(TABLE)])
def test_each_value_reaches_the_rendered_objects(values, path, expected):
    found = look_up(render(merged(LEAST, nested({"gateway.allowOpen": True, **values}))), path)
    is_in = isinstance(found, (list, str)) and type(found) is not type(expected) or isinstance(found, str)
    assert expected in found if is_in else found == expected, found


@pytest.mark.parametrize("values, message", REFUSED, ids=[row[1] for row in REFUSED])
def test_invalid_values_are_refused(values, message):
    with pytest.raises(Refused) as refused:
        render(merged(LEAST, nested(values)))
    assert message in str(refused.value)


@pytest.mark.parametrize("values, first, gate", [
    ({**GPU, "shards.gpu.claimTemplate": "two"}, 34, "DynamicResourceAllocation"),
    ({"shards.model": "/models/m", "shards.volume": {"image": {"reference": "r.lab/m:1"}}}, 35, "ImageVolume"),
])
def test_values_that_need_a_missing_feature_gate_are_refused(values, first, gate):
    """Kubernetes silently drops fields whose feature gate is off."""
    values = merged(LEAST, nested(values))
    with pytest.raises(Refused, match=f"before 1.{first}, and this is v1.{first - 1}.0: .* feature gate {gate}"):
        render(values, "--kube-version", f"1.{first - 1}.0")
    render(values, "--kube-version", f"1.{first}.0")
    with_gate = merged(values, {"featureGates": [gate]})
    render(with_gate, "--kube-version", "1.31.0")
    with pytest.raises(Refused, match="this is v1.30.0"):
        render(with_gate, "--kube-version", "1.30.0")


@pytest.mark.parametrize("published", [
    {"gateway.service.type": "LoadBalancer"},
    {"gateway.service.type": "NodePort"},
    {"gateway.ingress.host": "h.lab"},
    {"gateway.httpRoute.parentRefs": PARENT},
    {"gateway.grpcRoute.parentRefs": PARENT},
])
def test_gateways_are_published_only_if_they_check_their_clients(published: dict[str, object]) -> None:
    certificates = [
        {"gateway.config": '[tls]\nclient_ca = "/etc/assay/own/ca.crt"'},
        {"gateway.tls.secret": "t", "gateway.tls.clients": True},
    ]
    ends_tls = "gateway.service.type" not in published
    for still_open in (
        *(certificates if ends_tls else []),
        {},
        {"gateway.tls.secret": "t"},
        {"gateway.config": '[keys]\n# registry = true\n# file = "k"\naudit = "/tmp/audit.jsonl"'},
    ):
        with pytest.raises(Refused, match="without API keys"):
            render(merged(LEAST, nested({**published, **still_open})))

    for closed in (
        {"gateway.config": '[keys]\nfile = "/etc/assay/keys/keys.toml"'},
        {"gateway.config": "keys.registry = true"},
        {"gateway.args": ["--keys", "/etc/assay/keys/keys.toml"]},
        *([] if ends_tls else certificates),
    ):
        render(merged(LEAST, nested({**published, **closed})))


def test_names_for_which_kubernetes_creates_no_pods_are_refused():
    values = merged(LEAST, {"models": {"m" * 20: {}}})
    assert ("StatefulSet", f"{'r' * 25}-assay-{'m' * 20}") in render(values, release="r" * 25)
    with pytest.raises(Refused, match="has 53 characters"):
        render(values, release="r" * 26)


@pytest.mark.parametrize("values, source", [
    ({}, 'source = "owner/name"\n'),
    ({"shards.config": '[adapters]\nx = "a/b"'}, 'source = "owner/name"\n'),
    ({"shards.config": 'threads = 1\nadapter = "a/b"'}, ""),
    ({"shards.args": ["--revision", "abc"]}, ""),
    ({"shards.args": ["--adapter=a/b"]}, ""),
])
def test_a_models_own_weights_have_a_source_only_if_it_says_everything(values, source):
    job = look_up(render(merged(LEAST, nested(values))), "weights.template:")
    assert files(job)["m.promoted.toml"] == f'["m"]\n{source}'


def test_the_defaults_of_earlier_charts_render(tmp_path):
    """`helm upgrade --reuse-values` uses them, and they lack all later values."""
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())
    for path in ("weights", "featureGates", "commonLabels", "image.gateway", "test.resources", "test.podSpec", "etcd.podAnnotations",
                 "etcd.podLabels", "etcd.shell", "gateway.podLabels", "shards.podLabels", "shards.judge", "shards.judges",
                 "shards.rewards", "shards.rewardFiles"):
        parent, _, key = path.rpartition(".")
        del (defaults[parent] if parent else defaults)[key]
    shutil.copytree(CHART, tmp_path / "assay")
    (tmp_path / "assay/values.yaml").write_text(yaml.dump(defaults))
    assert render(LEAST, chart=tmp_path / "assay") == render(merged(LEAST, nested({"etcd.shell.image": ""})))


def test_the_script_of_etcd_is_the_same_in_a_checkout_on_windows(tmp_path):
    shutil.copytree(CHART, tmp_path / "assay")
    script = tmp_path / "assay/files/start-etcd.sh"
    script.write_bytes(script.read_bytes().replace(b"\n", b"\r\n"))
    assert render(LEAST, chart=tmp_path / "assay") == render(LEAST)


def test_a_model_changes_no_pod_of_another_one():
    more = merged(LEAST, {"models": {"n": {"config": "threads = 2"}}})
    assert look_up(render(more), "shards.template:") == look_up(render(LEAST), "shards.template:")


def test_every_value_is_in_the_table():
    def leaves(tree, path=""):
        return {leaf for key, value in tree.items() for leaf in leaves(value, f"{path}.{key}")} if isinstance(tree, dict) and tree else {path[1:]}

    tried = {path for row in TABLE for path in row[0]}
    values = leaves(yaml.safe_load((CHART / "values.yaml").read_text()))
    missing = [value for value in sorted(values) if not any(f"{value}.".startswith(f"{path}.") for path in tried)]
    assert not missing


def test_the_chart_refuses_to_render_without_a_model():
    with pytest.raises(Refused, match="models is empty"):
        helm("template", "assay", CHART)


@pytest.mark.parametrize("registry, changes, image", [
    ("", {}, f"assay:{VERSION}"),
    ("ghcr.io/lab", {}, f"ghcr.io/lab/assay:{VERSION}"),
    ("ghcr.io/lab", GPU, f"ghcr.io/lab/assay-cuda:{VERSION}"),
    ("ghcr.io/lab", {"image.cpu": "assay:7"}, "ghcr.io/lab/assay:7"),
    ("ghcr.io/lab", {"image.registry": "r.lab"}, f"r.lab/assay:{VERSION}"),
    ("ghcr.io/lab", {"image.cpu": "r.lab/assay:7"}, "r.lab/assay:7"),
])
def test_a_released_chart_names_the_released_images(registry: str, changes: dict[str, str], image: str, tmp_path: Path) -> None:
    archive = tmp_path / "assay.tgz"
    subprocess.run(["deploy/wheel/chart.sh", archive], cwd=ROOT, env={**os.environ, "REGISTRY": registry}, check=True)
    assert look_up(render(merged(LEAST, nested(changes)), chart=archive), "shards: image") == image
