{{/*
The reward files of models. Gateways mount them in /etc/assay/config/rewards/MODEL. Shards get only the lines that they
need, so a changed option or judge replaces no shard. _reward-checks.tpl refuses the files that no pods could serve.
*/}}

{{/*
The sections of a model's reward files that name a model, as a JSON list: (dict "root" $ "name" NAME "model" MODEL).
A section is the top of a file, a part or a check. It has:
- "name": REWARD, or REWARD.PART
- "place": its place in the values, for errors
- "folder": the folder of its file in gateways
- "isTop"
- "keys": its keys, with the `policy` of the file but without that policy's modifiers
*/}}
{{- define "assay.reward.sections" -}}
{{- $sections := list }}
{{- range $reward, $text := .model.rewards }}
{{- $place := printf "models.%s.rewards.%s" $.name $reward }}
{{- $top := include "assay.fromToml" (dict "root" $.root "place" $place "text" $text) | fromJson }}
{{- if not (or $top.model $top.parts) }}{{ fail (printf "%s: it has neither a model nor parts: add one of them" $place) }}{{ end }}

{{- $tables := dict "" (omit $top "parts" "checks") }}
{{- range $kind, $members := pick $top "parts" "checks" }}
{{- if not (kindIs "map" $members) }}{{ fail (printf "%s: %s have names: write [%s.NAME]" $place $kind $kind) }}{{ end }}
{{- range $member, $keys := $members }}
{{- if not (kindIs "map" $keys) }}{{ fail (printf "%s: %s have names: write [%s.NAME]" $place $kind $kind) }}{{ end }}
{{- $_ := set $tables (printf ".%s" $member) $keys }}
{{- end }}
{{- end }}

{{- $policy := regexReplaceAll `,(turns|end=|pad=).*` ($top.policy | default "") "" }}
{{- range $suffix, $keys := $tables }}
{{- if $keys.model }}
{{- $section := dict "name" (print $reward $suffix) "place" (print $place $suffix) "isTop" (empty $suffix) }}
{{- $_ := set $section "folder" (printf "/etc/assay/config/rewards/%s" $.name) }}
{{- $sections = append $sections (set $section "keys" (set $keys "policy" $policy)) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $sections }}
{{- end }}

{{/* The folder of owner/name in a cache of the hub; empty for any other source. */}}
{{- define "assay.hub.folder" -}}
{{- if regexMatch `^(hf://.+|\w[\w.-]*/[\w.-]+)$` . }}models--{{ trimPrefix "hf://" . | replace "/" "--" }}{{ end }}
{{- end }}

{{/* The files of gateways as JSON: texts by their name in /etc/assay/config. */}}
{{- define "assay.gateway.files" -}}
{{- $files := fromJson (include "assay.judge.files" .) }}
{{- range $modelName, $model := fromYaml (include "assay.entries" .) }}
{{- range $file, $text := $model.rewardFiles }}
{{- $_ := set $files (printf "rewards/%s/%s" $modelName $file) $text }}
{{- end }}
{{- range $name, $text := $model.rewards }}
{{- $_ := set $files (printf "rewards/%s/%s.toml" $modelName $name) $text }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/* The reward files of a model's shards as JSON, one for each adapter: (dict "name" NAME "model" MODEL). */}}
{{- define "assay.shards.rewards" -}}
{{- $files := dict }}
{{- $judge := empty (include "assay.isJudge" .model) | ternary "" "judge = \"default\"\n" }}
{{- range .model.sections }}
{{- if and .keys.adapter (not .keys.engine) }}
{{- $_ := set $files (printf "rewards/%s.toml" .name) (printf "model = %q\nadapter = %q\n%s" $.name .keys.adapter $judge) }}
{{- end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/*
All files of a model's shards as JSON: (dict "root" $ "name" NAME "model" MODEL). Besides their rewards, these are the
files of gateways that their settings name, such as a chat template.
*/}}
{{- define "assay.shards.files" -}}
{{- $files := fromJson (include "assay.shards.rewards" .) }}
{{- $settings := append .model.args .model.config | join "\n" }}
{{- range $file, $text := fromJson (include "assay.gateway.files" .root) }}
{{- if contains (printf "/etc/assay/config/%s" $file) $settings }}{{ $_ := set $files $file $text }}{{ end }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/* Not empty for a model that is served as a judge. */}}
{{- define "assay.isJudge" -}}
{{- if or .judge .judges }}true{{ end }}
{{- range .sections }}{{ if and .isTop .keys.judge (not .keys.engine) }}true{{ end }}{{ end }}
{{- end }}
