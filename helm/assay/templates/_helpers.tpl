{{/* The prefix of all object names of a release. */}}
{{- define "assay.name" -}}
{{ ternary .Release.Name (printf "%s-assay" .Release.Name) (contains "assay" .Release.Name) | trunc 40 | trimSuffix "-" }}
{{- end }}

{{/* The selector for the pods of a part: (dict "root" $ "part" "gateway"); with "model" NAME for those of one model. */}}
{{- define "assay.selector" -}}
app.kubernetes.io/name: assay
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .part }}
{{- with .model }}
assay.dev/model: {{ . | quote }}
{{- end }}
{{- end }}

{{/* The labels of an object. Takes the same arguments, and "labels" with more of them. */}}
{{- define "assay.labels" -}}
{{- $labels := fromYaml (include "assay.selector" .) }}
{{- $_ := set $labels "app.kubernetes.io/version" .root.Chart.AppVersion }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" .root.Release.Service }}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" .root.Chart.Name .root.Chart.Version) }}
{{- merge $labels (.labels | default dict) (.root.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{/* The labels of a pod. They have no version, so that a new chart alone replaces no pod. Takes the same arguments. */}}
{{- define "assay.podLabels" -}}
{{ merge (fromYaml (include "assay.selector" .)) (.labels | default dict) (.root.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{/* The name and labels of an object. Takes the same arguments and "suffix", which is the part by default. */}}
{{- define "assay.metadata" -}}
name: {{ include "assay.name" .root }}-{{ .suffix | default .part }}
labels: {{- include "assay.labels" . | nindent 2 }}
{{- end }}

{{/* The same for objects that Prometheus and Grafana look for. */}}
{{- define "assay.found" -}}
{{ include "assay.metadata" (merge (dict "labels" .root.Values.monitoring.labels) .) }}
{{- end }}

{{/* The pods of a part as a peer in a NetworkPolicy. Takes the arguments of the selector. */}}
{{- define "assay.peer" -}}
podSelector:
  matchLabels: {{- include "assay.selector" . | nindent 4 }}
{{- end }}

{{/* An image by its key in `image`: (dict "root" $ "key" "cpu"). */}}
{{- define "assay.image" -}}
{{- $image := .root.Values.image -}}
{{- $name := get $image .key | default $image.cpu -}}
{{- $registry := $image.registry -}}
{{- /* the chart of a release knows where the released images are */ -}}
{{- if and (not $registry) (regexMatch `^assay(-cuda)?([:@][^/]*)?$` $name) -}}
{{- $registry = index .root.Chart.Annotations "assay.dev/registry" -}}
{{- end -}}
{{- with $registry }}{{ trimSuffix "/" . }}/{{ end }}{{ $name }}
{{- if not (regexMatch "[:@]" (base $name)) }}:{{ $image.tag | default .root.Chart.AppVersion }}{{ end }}
{{- end }}

{{/*
All entries of `models` as YAML, merged with the defaults of `shards`, and with the "sections" of their reward files.
An entry without a `model` has no shards. It only lists rewards, such as those that engines compute.
*/}}
{{- define "assay.entries" -}}
{{- if not .Values.models }}{{ fail "models is empty: name at least one, as in models.27b.model=owner/name" }}{{ end }}
{{- range $name, $model := .Values.models }}
{{- $merged := mustMergeOverwrite (deepCopy $.Values.shards) (deepCopy ($model | default dict)) }}
{{- if or $merged.model (not $merged.rewards) }}
{{- include "assay.checkName" (printf "%s-%s" (include "assay.name" $) $name) }}
{{- include "assay.check" (dict "name" $name "model" $merged "version" $.Capabilities.KubeVersion.Version "gates" $.Values.featureGates) }}
{{- end }}
{{- $_ := set $merged "sections" (include "assay.reward.sections" (dict "root" $ "name" $name "model" $merged) | fromJsonArray) }}
{{ $name | quote }}: {{- toYaml $merged | nindent 2 }}
{{- end }}
{{- end }}

{{/* The entries that have shards, in the same form. */}}
{{- define "assay.models" -}}
{{- $models := dict }}
{{- range $name, $entry := fromYaml (include "assay.entries" .) }}
{{- if $entry.model }}{{ $_ := set $models $name $entry }}{{ end }}
{{- end }}
{{- toYaml $models }}
{{- end }}

{{/* Refuses a name for a StatefulSet that would get no pods: a label of 63 characters holds it and a hash. */}}
{{- define "assay.checkName" -}}
{{- if gt (len .) 52 }}
{{- fail (printf "%s has %d characters, and Kubernetes creates no pods for more than 52: shorten the name of the release or of the model" . (len .)) }}
{{- end }}
{{- end }}

{{/* Checks a model for combinations of values that the schema cannot express. */}}
{{- define "assay.check" -}}
{{- $at := printf "models.%s" .name }}
{{- with .model }}
{{- $isFolder := hasPrefix "/" .model }}
{{- if not .model }}{{ fail (printf "%s.model is missing" $at) }}{{ end }}
{{- if and $isFolder (not .volume) }}{{ fail (printf "%s.volume is missing: %s would be empty" $at .model) }}{{ end }}
{{- if and $isFolder (not (hasPrefix (printf "/models/%s/" $.name) (printf "%s/" .model))) }}
{{- fail (printf "%s.model: %s is not at or below /models/%s, where its volume is" $at .model $.name) }}
{{- end }}
{{- if gt (len .volume) 1 }}{{ fail (printf "%s.volume: expected one kind of volume, not %s" $at (keys .volume | sortAlpha | join ", ")) }}{{ end }}
{{- if mod (int .tensorParallel) (int .nodes) }}
{{- fail (printf "%s: %v ranks cannot be divided evenly among %v nodes" $at .tensorParallel .nodes) }}
{{- end }}
{{- if and (eq .device "cpu") (or .rdma .gpu.claimTemplate) }}{{ fail (printf "%s: rdma and gpu.claimTemplate need device: cuda" $at) }}{{ end }}
{{- if .gpu.claimTemplate }}
{{- include "assay.since" (merge (dict "value" (printf "%s.gpu.claimTemplate" $at) "minor" 34 "gate" "DynamicResourceAllocation") $) }}
{{- end }}
{{- if .volume.image }}
{{- include "assay.since" (merge (dict "value" (printf "%s.volume.image" $at) "minor" 35 "gate" "ImageVolume") $) }}
{{- end }}
{{- if .autoscaling.maxReplicas }}
{{- if and .queue (eq .kind "StatefulSet") }}
{{- fail (printf "%s: Kueue does not let a StatefulSet be scaled: set kind: LeaderWorkerSet, or leave out queue or autoscaling" $at) }}
{{- end }}
{{- if lt (int .autoscaling.maxReplicas) (int .replicas) }}{{ fail (printf "%s.autoscaling.maxReplicas is less than replicas" $at) }}{{ end }}
{{- if and (eq .kind "StatefulSet") (gt (int .nodes) 1) }}
{{- fail (printf "%s: replicas of several pods can only be scaled as a LeaderWorkerSet: set kind" $at) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Refuses a value that Kubernetes would silently drop because its feature gate is off:
(dict "value" PATH "minor" FIRST "gate" NAME "version" VERSION "gates" LIST).
*/}}
{{- define "assay.since" -}}
{{- $isOn := and (semverCompare ">=1.31-0" .version) (has .gate .gates) }}
{{- if and (not $isOn) (semverCompare (printf "<1.%d-0" (int .minor)) .version) }}
{{- fail (printf "%s: Kubernetes drops it before 1.%d, and this is %s: from 1.31 on the feature gate %s turns it on; name it in featureGates once the cluster has it" .value (int .minor) .version .gate) }}
{{- end }}
{{- end }}

{{/* The URLs of etcd, separated by commas. */}}
{{- define "assay.etcd" -}}
{{- $urls := .Values.etcd.endpoints }}
{{- if not $urls }}
{{- range splitList " " (include "assay.etcd.hosts" .) }}
{{- $urls = append $urls (printf "%s://%s:2379" (include "assay.scheme" $) .) }}
{{- end }}
{{- end }}
{{- join "," $urls }}
{{- end }}

{{/* The DNS names of the chart's etcd nodes, separated by blanks. Each begins with the pod's name. */}}
{{- define "assay.etcd.hosts" -}}
{{- $hosts := list }}
{{- range $member := until (int .Values.etcd.replicas) }}
{{- $hosts = append $hosts (printf "%s-etcd-%d.%s" (include "assay.name" $) $member (include "assay.etcd.domain" $)) }}
{{- end }}
{{- join " " $hosts }}
{{- end }}

{{- define "assay.etcd.domain" -}}
{{ include "assay.name" . }}-etcd.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The Secret with the certificate for internal connections; empty without TLS. */}}
{{- define "assay.tls" -}}
{{- if .Values.tls.secret }}{{ .Values.tls.secret }}
{{- else if .Values.tls.issuer }}{{ include "assay.name" . }}-inner-tls
{{- end }}
{{- end }}

{{- define "assay.scheme" -}}
{{ if include "assay.tls" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* The Secret with the certificate for clients; empty without TLS. */}}
{{- define "assay.gateway.tls" -}}
{{- if .Values.gateway.tls.secret }}{{ .Values.gateway.tls.secret }}
{{- else if .Values.gateway.tls.issuer }}{{ include "assay.name" . }}-gateway-tls
{{- end }}
{{- end }}
