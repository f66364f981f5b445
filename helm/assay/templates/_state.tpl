{{/*
The state in etcd, which outlives revisions and the release itself, as YAML:
- "members": the nodes on the disks of the chart's etcd; empty if there are no disks
- "promoted": the models whose weights the chart has ever promoted
*/}}
{{- define "assay.state" -}}
{{- $name := include "assay.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $etcd := lookup "apps/v1" "StatefulSet" $namespace (printf "%s-etcd" $name) }}
{{- $state := dict }}
{{- if or .Values.etcd.endpoints $etcd (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-etcd-0" $name)) }}
{{- $state = dig "data" dict (lookup "v1" "ConfigMap" $namespace (printf "%s-state" $name)) }}
{{- end }}

{{- $members := get $state "etcd.members" }}
{{- range dig "spec" "template" "spec" "containers" list $etcd }}
{{- range .args }}
{{- if hasPrefix "--initial-cluster=" . }}{{ $members = trimPrefix "--initial-cluster=" . }}{{ end }}
{{- end }}
{{- end }}

{{- $promoted := list }}
{{- range $key := keys $state }}
{{- if hasPrefix "weights." $key }}{{ $promoted = append $promoted (trimPrefix "weights." $key) }}{{ end }}
{{- end }}
{{- /* earlier charts have only the file of their Job */}}
{{- $file := dig "data" "weights.toml" "" (lookup "v1" "ConfigMap" $namespace (printf "%s-config" $name)) }}
{{- range $model := keys .Values.models }}
{{- if or (contains (printf "[%q]" $model) $file) (hasKey (dig "weights" "models" dict $.Values.AsMap) $model) }}
{{- $promoted = append $promoted $model }}
{{- end }}
{{- end }}

{{- dict "members" $members "promoted" (uniq $promoted | sortAlpha) | toYaml }}
{{- end }}
