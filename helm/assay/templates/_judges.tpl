{{/*
The judges of models. A value is the name of a built-in judge, or the text of a file, which gateways mount beside their
settings. So a changed judge replaces the gateways, and no shard.
*/}}

{{/* The setting for a judge: (dict "name" NAME "value" VALUE), where NAME is the one that clients use. */}}
{{- define "assay.judge.source" -}}
{{ regexMatch `^[a-z0-9-]+$` .value | ternary .value (printf "judge-%s.toml" .name) }}
{{- end }}

{{/* The settings of a model's judges for gateways: (dict "name" NAME "model" MODEL). */}}
{{- define "assay.judge.toml" -}}
{{- with .model.judge }}
judge = {{ include "assay.judge.source" (dict "name" $.name "value" .) | quote }}
{{- end }}
{{- range $name, $value := .model.judges }}
judges.{{ $name | quote }} = {{ include "assay.judge.source" (dict "name" $name "value" $value) | quote }}
{{- end }}
{{- end }}

{{/* The files of all judges as JSON: texts by their name in /etc/assay/config. */}}
{{- define "assay.judge.files" -}}
{{- $files := dict }}
{{- $models := fromYaml (include "assay.models" .) }}
{{- $taken := keys $models }}
{{- range $modelName, $model := $models }}
{{- $judges := deepCopy ($model.judges | default dict) }}
{{- range $name := keys $judges }}
{{- if has $name $taken }}{{ fail (printf "models.%s.judges: the name %s is already in use" $modelName $name) }}{{ end }}
{{- $taken = append $taken $name }}
{{- end }}
{{- with $model.judge }}{{ $_ := set $judges $modelName . }}{{ end }}
{{- range $name, $value := $judges }}
{{- $source := include "assay.judge.source" (dict "name" $name "value" $value) }}
{{- if ne $source $value }}{{ $_ := set $files $source $value }}{{ end }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}
