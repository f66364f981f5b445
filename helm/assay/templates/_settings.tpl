{{/*
The settings files: the `config` values, followed by the tables that the chart generates.
*/}}

{{- define "assay.gateway.toml" -}}
{{- $config := .Values.gateway.config -}}
{{ include "assay.gateway.lameDuck" $config }}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
[[models]]
name = {{ $name | quote }}
model = {{ $model.model | quote }}
{{- include "assay.judge.toml" (dict "name" $name "model" $model) }}
{{ $model.gatewayConfig }}
{{- end }}
{{- if include "assay.gateway.tls" . }}
{{ include "assay.table" (dict "config" $config "table" "tls") }}
certificate = "/etc/assay/gateway-tls/tls.crt"
key = "/etc/assay/gateway-tls/tls.key"
{{- if .Values.gateway.tls.clients }}
client_ca = "/etc/assay/gateway-tls/ca.crt"
{{- end }}
{{- end }}
{{- if include "assay.tls" . }}
{{ include "assay.table" (dict "config" $config "table" "shards.client") }}
{{ include "assay.client" . }}
domain = "{{ include "assay.name" . }}-shards"
{{ include "assay.registry" (dict "root" . "config" $config) }}
{{- end }}
{{- end }}

{{/*
A gateway's config with a default for limits.lame_duck. In that time it tells HTTP/1.1 clients to close their connections,
which would otherwise break at its end. A config that sets `limits` without a table header stays as it is.
*/}}
{{- define "assay.gateway.lameDuck" -}}
{{- $header := `(?m)^[ \t]*\[[ \t]*limits[ \t]*\].*$` }}
{{- $setting := `lame_duck = "5s"` }}
{{- if regexMatch `(?m)^[^#\n]*lame_duck` . }}{{ . }}
{{- else if regexMatch $header . }}{{ regexReplaceAll $header . (printf "${0}\n%s" $setting) }}
{{- else if regexMatch `(?m)^[ \t\[]*["']?limits\b` . }}{{ . }}
{{- else }}{{ printf "%s\n[limits]\n%s" . $setting }}
{{- end }}
{{- end }}

{{/* The settings of a model's shards: (dict "root" $ "model" MODEL). */}}
{{- define "assay.shard.toml" -}}
{{- $config := .model.config -}}
{{ $config }}
{{- if include "assay.tls" .root }}
{{ include "assay.table" (dict "config" $config "table" "tls.server") }}
certificate = "/etc/assay/inner-tls/tls.crt"
key = "/etc/assay/inner-tls/tls.key"
client_ca = "/etc/assay/inner-tls/ca.crt"
{{ include "assay.table" (dict "config" $config "table" "tls.client") }}
{{ include "assay.client" .root }}
domain = "{{ include "assay.name" .root }}-shards"
{{ include "assay.registry" (dict "root" .root "config" $config) }}
{{- end }}
{{- end }}

{{/* TLS settings for the chart's etcd. Users set those of their own etcd themselves. */}}
{{- define "assay.registry" -}}
{{- if not .root.Values.etcd.endpoints }}
{{ include "assay.table" (dict "config" .config "table" "registry.tls") }}
{{ include "assay.client" .root }}
{{- end }}
{{- end }}

{{- define "assay.client" -}}
ca = "/etc/assay/inner-tls/ca.crt"
certificate = "/etc/assay/inner-tls/tls.crt"
key = "/etc/assay/inner-tls/tls.key"
{{- end }}

{{/* The header of a TOML table. Fails if the values have the same table. */}}
{{- define "assay.table" -}}
{{- if regexMatch (printf `(?m)^\s*\[%s\]` (replace "." `\.` .table)) .config }}
{{- fail (printf "[%s] is in a config and comes from the chart's tls as well: leave out one of them" .table) }}
{{- end }}
[{{ .table }}]
{{- end }}

{{/* The file of `assay models apply`, from weights by the name of their model. */}}
{{- define "assay.weights.toml" -}}
{{- range $name, $weights := . -}}
[{{ $name | quote }}]
{{- range $field, $value := $weights }}
{{ $field }} = {{ $value | quote }}
{{- end }}
{{ end }}
{{- end }}

{{/*
A model's own weights in the form of `weights.models`. A source cannot name a revision or the adapter of the settings.
Without a source, the weights are those that the shards were started with.
*/}}
{{- define "assay.weights.own" -}}
{{- if not (regexMatch `(?m)^\s*(adapter\s*=|--(adapter|revision)(=|$))` (append .args .config | join "\n")) -}}
source: {{ .model | quote }}
{{- end }}
{{- end }}

{{/*
A model's config for `assay config check`, with the values of the chart's flags. The settings under `registry` and `tls`
are left out: the command would open their files, whose Secrets may come with the upgrade.
*/}}
{{- define "assay.shard.checked" -}}
device = {{ .device | quote }}
tensor_parallel = {{ .tensorParallel }}
{{- $table := "" }}
{{- range splitList "\n" .config }}
{{- with regexFind `^\s*\[+\s*\w+` . }}{{ $table = regexFind `\w+` . }}{{ end }}
{{- if not (has ($table | default (regexFind `\w+` .)) (list "device" "tensor_parallel" "registry" "tls")) }}
{{ . }}
{{- end }}
{{- end }}
{{ end }}
