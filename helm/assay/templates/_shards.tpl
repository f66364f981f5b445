{{/* The pod template of a model's shards: (dict "root" $ "name" NAME "model" MODEL). */}}
{{- define "assay.shards.template" -}}
metadata:
  labels: {{- include "assay.podLabels" (dict "root" .root "part" "shards" "model" .name "labels" .model.podLabels) | nindent 4 }}
  annotations:
    {{- include "assay.annotations" (dict "text" (include "assay.shard.toml" .) "settings" .model) | nindent 4 }}
    {{- with fromJson (include "assay.shards.files" .) }}
    {{- include "assay.hook.annotations" (dict "files" .) | trim | nindent 4 }}
    {{- end }}
spec: {{- include "assay.over" (dict "spec" (include "assay.shards.spec" .) "pod" .model.podSpec) | nindent 2 }}
{{- end }}

{{- define "assay.shards.spec" -}}
{{- $common := dict "root" .root "settings" .model "file" (printf "shard-%s.toml" .name) "files" (fromJson (include "assay.shards.files" .)) -}}
{{- $isFolder := hasPrefix "/" .model.model -}}
{{- $onGpus := eq .model.device "cuda" -}}
{{ include "assay.pod" .root }}
terminationGracePeriodSeconds: {{ .model.terminationGracePeriodSeconds }}
{{- if include "assay.shards.hasGpuDefaults" .model }}
tolerations:
  - {key: {{ .model.gpu.resource | quote }}, operator: Exists, effect: NoSchedule}
{{- end }}
containers:
  - name: shard
    image: {{ include "assay.image" (dict "root" .root "key" .model.device) }}
    imagePullPolicy: {{ .root.Values.image.pullPolicy }}
    command: [assay, shard]
    args: {{- include "assay.shards.args" . | nindent 6 }}
    env: {{- include "assay.env" (merge (dict "own" (fromYamlArray (include "assay.shards.env" .))) $common) | nindent 6 }}
    ports:
      - {name: shard, containerPort: 7610}
      - {name: admin, containerPort: 7611}
    {{- include "assay.probes" $common | nindent 4 }}
    {{- include "assay.security" (dict "add" (ternary (list "IPC_LOCK") list (ne .model.rdma ""))) | nindent 4 }}
    resources: {{- include "assay.shards.resources" . | nindent 6 }}
    volumeMounts:
      - {name: model, mountPath: /models/{{ .name }}, readOnly: {{ $isFolder }}}
      {{- if $onGpus }}
      - {name: shared-memory, mountPath: /dev/shm}
      {{- end }}
      {{- include "assay.mounts" $common | nindent 6 }}
{{- if and $onGpus .model.gpu.claimTemplate }}
resourceClaims:
  - {name: gpu, resourceClaimTemplateName: {{ .model.gpu.claimTemplate | quote }}}
{{- end }}
volumes:
  - name: model
    {{- if $isFolder }}
    {{- include "assay.readOnly" .model.volume | nindent 4 }}
    {{- else }}
    {{- toYaml (.model.volume | default (dict "emptyDir" dict)) | nindent 4 }}
    {{- end }}
  {{- if $onGpus }}
  - name: shared-memory
    emptyDir: {medium: Memory, sizeLimit: {{ .model.sharedMemory }}}
  {{- end }}
  {{- include "assay.volumes" $common | nindent 2 }}
{{- end }}

{{- define "assay.shards.env" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- if eq .model.device "cuda" }}
- name: NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
{{- end }}
- {name: XDG_CACHE_HOME, value: /tmp/cache}
{{- if not (hasPrefix "/" .model.model) }}
- {name: HF_HUB_CACHE, value: /models/{{ .name }}}
{{- end }}
{{- end }}

{{- define "assay.shards.args" -}}
- --config=/etc/assay/config/shard-{{ .name }}.toml
- --name={{ .name }}
- --model={{ .model.model }}
- --identity={{ lower .model.kind }}
{{- if eq .model.kind "StatefulSet" }}
- --workers={{ .model.nodes }}
{{- end }}
- --tensor-parallel={{ .model.tensorParallel }}
- --device={{ .model.device }}
{{- range $file, $_ := fromJson (include "assay.shards.rewards" .) }}
- --reward=/etc/assay/config/{{ $file }}
{{- end }}
{{- if include "assay.isJudge" .model }}
- --output-kind=labels
{{- end }}
- --listen={{ .root.Values.listen }}:7610
- --http={{ .root.Values.listen }}:7611
- --etcd={{ include "assay.etcd" .root }}
{{- range .model.args }}
- {{ . | quote }}
{{- end }}
{{- end }}

{{/* The resources from the values, plus the GPUs, the RDMA device and the default requests of a pod. */}}
{{- define "assay.shards.resources" -}}
{{- $devices := dict -}}
{{- $claims := dict -}}
{{- with .model }}
{{- if .rdma }}{{ $_ := set $devices .rdma 1 }}{{ end }}
{{- if .gpu.claimTemplate }}{{ $_ := set $claims "claims" (list (dict "name" "gpu")) }}
{{- else if eq .device "cuda" }}{{ $_ := set $devices .gpu.resource (div .tensorParallel .nodes) }}
{{- end }}
{{- if $devices }}{{ $_ := set $claims "limits" $devices }}{{ end }}
{{- if include "assay.shards.hasGpuDefaults" . }}
{{- with fromYaml (include "assay.shards.defaultRequests" .) }}{{ $_ := set $claims "requests" . }}{{ end }}
{{- end }}
{{- mustMergeOverwrite (deepCopy .resources) $claims | toYaml }}
{{- end }}
{{- end }}

{{/* Not empty if a model gets default requests and a toleration. Kueue admits no pod that requests a resource without
a quota, and adds the tolerations itself. */}}
{{- define "assay.shards.hasGpuDefaults" -}}
{{- if and (eq .device "cuda") (not .queue) }}true{{ end }}
{{- end }}

{{/* The requests of a model on GPUs, for the resources that its values do not name. A limit alone is a request too. */}}
{{- define "assay.shards.defaultRequests" -}}
{{- $gpus := div .tensorParallel .nodes }}
{{- $requests := dict "cpu" (toString $gpus) "memory" (printf "%dGi" (mul 4 $gpus)) }}
{{- if not .volume }}{{ $_ := set $requests "ephemeral-storage" (include "assay.shards.downloadSize" .model) }}{{ end }}
{{- range keys (.resources.requests | default dict) (.resources.limits | default dict) }}
{{- $_ := unset $requests . }}
{{- end }}
{{- toYaml $requests }}
{{- end }}

{{/* Estimates the disk for owner/name from the billions of parameters in the name, or for 8 billion, at 16 bits each.
Helm cannot ask the hub, and the size of the 27B for all would keep small models off the nodes that they fit. */}}
{{- define "assay.shards.downloadSize" -}}
{{- $billions := base . | lower | regexFind `[0-9]+(\.[0-9]+)?b(\b|_)` | trimAll "b_" | default "8" }}
{{- add 4 (mulf 2 $billions | ceil) }}Gi
{{- end }}

{{/* The label selector for the pods of one replica: (dict "model" MODEL "copy" NUMBER). */}}
{{- define "assay.shards.group" -}}
operator: In
{{- if eq .model.kind "LeaderWorkerSet" }}
key: leaderworkerset.sigs.k8s.io/group-index
values: [{{ .copy | quote }}]
{{- else }}
key: apps.kubernetes.io/pod-index
values:
  {{- $first := mul .copy .model.nodes }}
  {{- range untilStep (int $first) (int (add $first .model.nodes)) 1 }}
  - {{ . | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuses more nodes for a StatefulSet that has a field which OnDelete forbids: (dict "root" $ "name" NAME "model" MODEL). */}}
{{- define "assay.shards.checkNodes" -}}
{{- if and (eq .model.kind "StatefulSet") (gt (int .model.nodes) 1) }}
{{- $name := printf "%s-%s" (include "assay.name" .root) .name }}
{{- $running := lookup "apps/v1" "StatefulSet" .root.Release.Namespace $name }}
{{- if dig "spec" "updateStrategy" "rollingUpdate" dict $running }}
{{- $patch := `[{"op": "remove", "path": "/spec/updateStrategy/rollingUpdate"}]` }}
{{- fail (printf "models.%s.nodes: Helm cannot change the update strategy of this StatefulSet. Give the model a new name, or first run: kubectl --namespace %s patch statefulset %s --type json --patch '%s'" .name .root.Release.Namespace $name $patch) }}
{{- end }}
{{- end }}
{{- end }}
