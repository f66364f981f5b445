{{/*
The reward files of models. Gateways mount them in /etc/assay/config/rewards/MODEL. Shards get only the lines that they
need, so a changed option or judge replaces no shard.
*/}}

{{/* The text value of a key in a reward file, or nothing: (list KEY TEXT). */}}
{{- define "assay.reward.value" -}}
{{- regexFind (printf `(?m)^\x{feff}?[ \t]*["']?%s["']?[ \t]*=[ \t]*["'][^"'\n]+` (first .)) (last .) | regexFind `[^"']+$` }}
{{- end }}

{{/* The files of gateways as JSON: texts by their name in /etc/assay/config. */}}
{{- define "assay.gateway.files" -}}
{{- $files := fromJson (include "assay.judge.files" .) }}
{{- range $modelName, $model := fromYaml (include "assay.models" .) }}
{{- range $file, $text := $model.rewardFiles }}
{{- $_ := set $files (printf "rewards/%s/%s" $modelName $file) $text }}
{{- end }}
{{- range $name, $text := $model.rewards }}
{{- $named := include "assay.reward.value" (list "model" $text) }}
{{- if not (or (has $named (list $modelName $model.model)) (contains (quote $named) $model.gatewayConfig)) }}
{{- fail (printf "models.%s.rewards.%s: its model is %q: write %q, or add that name to aliases in gatewayConfig" $modelName $name $named $modelName) }}
{{- end }}
{{- $_ := set $files (printf "rewards/%s/%s.toml" $modelName $name) $text }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/* The same for the shards of a model, with the rewards that have an adapter: (dict "name" NAME "model" MODEL). */}}
{{- define "assay.shards.files" -}}
{{- $files := dict }}
{{- $judge := empty (include "assay.isJudge" .model) | ternary "" "judge = \"default\"\n" }}
{{- range $name, $text := .model.rewards }}
{{- with include "assay.reward.value" (list "adapter" $text) }}
{{- $_ := set $files (printf "rewards/%s.toml" $name) (printf "model = %q\nadapter = %q\n%s" $.name . $judge) }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/* Not empty for a model that is served as a judge. */}}
{{- define "assay.isJudge" -}}
{{- if or .judge .judges }}true{{ end }}
{{- range .rewards }}{{ include "assay.reward.value" (list "judge" .) }}{{ end }}
{{- end }}
