{{/*
The reward files of models. Gateways mount them in /etc/assay/config/rewards/MODEL. Shards get only the lines that they
need, so a changed option or judge replaces no shard.
*/}}

{{/* The text value of a key before the first table of a reward file, or nothing: (list KEY TEXT). */}}
{{- define "assay.reward.value" -}}
{{- regexFind (printf `(?m)^\x{feff}?[ \t]*["']?%s["']?[ \t]*=[ \t]*["'][^"'\n]+` (first .)) (regexSplit `(?m)^\x{feff}?[ \t]*\[` (last .) 2 | first) | regexFind `[^"']+$` }}
{{- end }}

{{/*
The texts that name a model in a reward file as JSON, by the name of their reward: (list NAME TEXT). They are the top of
the file, and its parts and checks, which are named NAME.PART.
*/}}
{{- define "assay.reward.sections" -}}
{{- $sections := dict }}
{{- range $index, $text := regexSplit `(?m)^\x{feff}?[ \t]*\[[ \t]*(parts|checks)\.` (last .) -1 }}
{{- if include "assay.reward.value" (list "model" $text) }}
{{- $suffix := eq $index 0 | ternary "" (regexFind `[\w-]+` $text | printf ".%s") }}
{{- $_ := set $sections (print (first $) $suffix) $text }}
{{- end }}
{{- end }}
{{- toJson $sections }}
{{- end }}

{{/* Not empty if a text names this model: (list TEXT NAME MODEL). */}}
{{- define "assay.reward.names" -}}
{{- $named := include "assay.reward.value" (list "model" (first .)) }}
{{- if or (has $named (list (index . 1) (last .).model)) (contains (quote $named) (last .).gatewayConfig) }}true{{ end }}
{{- end }}

{{/* Refuses a part or a check that no shards would compute: (dict "place" PLACE "text" TEXT "owner" NAME "models" MODELS). */}}
{{- define "assay.reward.checkMember" -}}
{{- $found := "" }}
{{- range $name, $model := .models }}{{ if include "assay.reward.names" (list $.text $name $model) }}{{ $found = $name }}{{ end }}{{ end }}
{{- if regexMatch `(?m)^[ \t]*engine[ \t]*[.=]` .text }}
{{- /* an engine computes it */}}
{{- else if not $found }}
{{- fail (printf "%s: its model is none of the chart's: write one of %s" .place (keys .models | sortAlpha | join ", ")) }}
{{- else if and (include "assay.reward.value" (list "judge" .text)) (not (include "assay.isJudge" (get .models $found))) }}
{{- fail (printf "%s: it has a judge: set models.%s.judge too, so that the shards compute labels" .place $found) }}
{{- else if and (include "assay.reward.value" (list "adapter" .text)) (ne $found .owner) }}
{{- fail (printf "%s: it has an adapter: list the reward under models.%s" .place $found) }}
{{- end }}
{{- end }}

{{/* The files of gateways as JSON: texts by their name in /etc/assay/config. */}}
{{- define "assay.gateway.files" -}}
{{- $files := fromJson (include "assay.judge.files" .) }}
{{- $models := fromYaml (include "assay.models" .) }}
{{- range $modelName, $model := $models }}
{{- range $file, $text := $model.rewardFiles }}
{{- $_ := set $files (printf "rewards/%s/%s" $modelName $file) $text }}
{{- end }}
{{- range $name, $text := $model.rewards }}
{{- $named := include "assay.reward.value" (list "model" $text) }}
{{- $members := omit (include "assay.reward.sections" (list $name $text) | fromJson) $name }}
{{- range $member, $section := $members }}
{{- include "assay.reward.checkMember" (dict "place" (printf "models.%s.rewards.%s" $modelName $member) "text" $section "owner" $modelName "models" $models) }}
{{- end }}
{{- if and (or $named (not $members)) (not (include "assay.reward.names" (list $text $modelName $model))) }}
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
{{- range $file, $whole := .model.rewards }}
{{- range $name, $text := include "assay.reward.sections" (list $file $whole) | fromJson }}
{{- with include "assay.reward.value" (list "adapter" $text) }}
{{- $_ := set $files (printf "rewards/%s.toml" $name) (printf "model = %q\nadapter = %q\n%s" $.name . $judge) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/* Not empty for a model that is served as a judge. */}}
{{- define "assay.isJudge" -}}
{{- if or .judge .judges }}true{{ end }}
{{- range .rewards }}{{ include "assay.reward.value" (list "judge" .) }}{{ end }}
{{- end }}
