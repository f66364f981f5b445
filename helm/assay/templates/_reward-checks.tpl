{{/*
Refuses the reward files that the chart's pods could not serve. A gateway would fail at its start with advice that does
not fit the chart, or wait for replicas that never come. The gateway itself checks the options of a reward.

The templates below the first take (dict "root" $ "section" SECTION "owner" NAME "entries" ENTRIES "files" FILES):
- SECTION is one of "assay.reward.sections", and NAME the model under which its file is listed
- ENTRIES are those of "assay.entries", and FILES those of "assay.gateway.files"
*/}}

{{- define "assay.rewards.check" -}}
{{- $entries := fromYaml (include "assay.entries" .) }}
{{- $files := fromJson (include "assay.gateway.files" .) }}
{{- range $owner, $entry := $entries }}
{{- range $entry.sections }}
{{- $context := dict "root" $ "section" . "owner" $owner "entries" $entries "files" $files }}
{{- include "assay.reward.checkFiles" $context }}
{{- include (empty .keys.engine | ternary "assay.reward.checkShards" "assay.reward.checkEngine") $context }}
{{- include "assay.reward.checkFolders" $context }}
{{- end }}
{{- end }}
{{- end }}

{{/* Checks that the shards of one of the chart's models compute a section. The rules are those of the gateway's catalog. */}}
{{- define "assay.reward.checkShards" -}}
{{- $place := .section.place }}
{{- $keys := .section.keys }}
{{- $choices := pick $keys "bos" "chat_template" "encoder_input" "reward_head" "score_label" }}
{{- /* `pair` uses the replicas of a model without a choice */}}
{{- if eq ($choices.encoder_input | default "") "pair" }}{{ $_ := unset $choices "encoder_input" }}{{ end }}
{{- with $choices.chat_template }}
{{- $_ := set $choices "chat_template" (include "assay.reward.path" (list $.section .)) }}
{{- end }}

{{- /* a reward belongs to its owner, while a part or a check may use any model. The owner is last, so that it wins. */}}
{{- $models := fromYaml (include "assay.models" .root) }}
{{- $candidates := .section.isTop | ternary list (without (keys $models | sortAlpha) .owner) }}
{{- if hasKey $models .owner }}{{ $candidates = append $candidates .owner }}{{ end }}
{{- $named := "" }}
{{- $found := "" }}
{{- $isInSettings := false }}
{{- range $name := $candidates }}
{{- $model := get $models $name }}
{{- $config := dict "root" $.root "place" (printf "models.%s.gatewayConfig" $name) "text" (print "[[models]]\n" $model.gatewayConfig) }}
{{- $tables := (include "assay.fromToml" $config | fromJson).models }}
{{- $served := first $tables }}
{{- if eq ($served.encoder_input | default "") "pair" }}{{ $_ := unset $served "encoder_input" }}{{ end }}
{{- $hasName := has $keys.model (append ($served.aliases | default list) $name) }}
{{- if or $hasName (eq (trimPrefix "hf://" $keys.model) (trimPrefix "hf://" $model.model)) }}
{{- $named = $name }}
{{- $hasChoices := deepEqual $choices (pick $served "adapter" "bos" "chat_template" "encoder_input" "reward_head" "score_label") }}
{{- if or $hasChoices (and $hasName (not $choices)) }}{{ $found = $name }}{{ end }}
{{- end }}
{{- if contains (quote $keys.model) (toJson (rest $tables)) }}{{ $isInSettings = true }}{{ end }}
{{- end }}

{{- if $found }}
{{- $isJudge := include "assay.isJudge" (get $models $found) }}
{{- if and $keys.judge (not $isJudge) }}
{{- fail (printf "%s: it has a judge: set models.%s.judge too, so that the shards compute labels" $place $found) }}
{{- else if and $keys.adapter (ne $found .owner) }}
{{- fail (printf "%s: it has an adapter: list the reward under models.%s" $place $found) }}
{{- end }}
{{- else if $isInSettings }}
{{- /* a further [[models]] in a gatewayConfig has it, and the chart does not know who computes that */}}
{{- else if and $named $choices }}
{{- $lines := list }}
{{- range $key, $value := $choices }}{{ $lines = append $lines (printf "%s = %q" $key $value) }}{{ end }}
{{- fail (printf "%s: all rewards of %s share its replicas, so one of them cannot choose %s: write model = %q, and move `%s` to both models.%s.gatewayConfig and models.%s.config" $place $named (keys $choices | sortAlpha | join " and ") $named (join "` and `" $lines) $named $named) }}
{{- else if $named }}
{{- fail (printf "%s: its model is %q without the settings of models.%s.gatewayConfig, which no shards compute: write model = %q" $place $keys.model $named $named) }}
{{- else if not $candidates }}
{{- fail (printf "%s: no shards compute its model %q: set models.%s.model, or give the reward engine.urls" $place $keys.model .owner) }}
{{- else }}
{{- fail (printf "%s: no shards compute its model %q: write %s, add that name to aliases in gatewayConfig, or add the model to models" $place $keys.model (sortAlpha $candidates | join " or ")) }}
{{- end }}
{{- end }}

{{/* Checks the model of a section that an engine computes. Gateways serve it under the last part of its name. */}}
{{- define "assay.reward.checkEngine" -}}
{{- $place := .section.place }}
{{- $source := .section.keys.model }}
{{- $models := fromYaml (include "assay.models" .root) }}
{{- if contains "engine" (dig $source "gatewayConfig" "" $models) }}
{{- /* the settings give that model an engine too */}}
{{- else if hasKey $models $source }}
{{- fail (printf "%s: shards compute %s: remove the engine, or write the owner/name or the folder of the engine's model" $place $source) }}
{{- else if and .section.isTop (hasKey $models (base $source)) }}
{{- fail (printf "%s: the engine's model is served as %s, which is also a model of the chart: rename models.%s" $place (base $source) (base $source)) }}
{{- end }}
{{- end }}

{{/* Checks that gateways have the files that a section names. A file outside /etc/assay/config is the user's to mount. */}}
{{- define "assay.reward.checkFiles" -}}
{{- $keys := .section.keys }}
{{- $named := pick $keys "chat_template" }}
{{- if not (regexMatch `^[a-z0-9-]*$` ($keys.judge | default "")) }}{{ $_ := set $named "judge" $keys.judge }}{{ end }}
{{- if kindIs "map" $keys.engine }}
{{- range $key, $file := pick $keys.engine "key_file" "known_answers" }}{{ $_ := set $named (print "engine." $key) $file }}{{ end }}
{{- end }}

{{- range $key, $file := $named }}
{{- $path := include "assay.reward.path" (list $.section $file) | clean }}
{{- if and (hasPrefix "/etc/assay/config/" $path) (not (hasKey $.files (trimPrefix "/etc/assay/config/" $path))) }}
{{- $remedy := printf "put its text into models.%s.rewardFiles as %q" $.owner (clean $file) }}
{{- if eq $key "engine.key_file" }}{{ $remedy = "mount a Secret with gateway.secrets, and write /etc/assay/NAME/FILE" }}{{ end }}
{{- fail (printf "%s: %s: gateways have no file %s: %s" $.section.place $key $file $remedy) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Refuses the folders beside a reward file, which stay on the user's machine unless `rewardFiles` has their files. */}}
{{- define "assay.reward.checkFolders" -}}
{{- $keys := .section.keys }}
{{- range $key, $source := pick $keys "policy" (empty $keys.engine | ternary "adapter" "model") }}
{{- if and (regexMatch `^\.|^[^/].*/` $source) (not (include "assay.hub.folder" $source)) }}
{{- $folder := include "assay.reward.path" (list $.section $source) | clean }}
{{- $isMounted := not (hasPrefix "/etc/assay/config/" $folder) }}
{{- range $file, $_ := $.files }}
{{- if hasPrefix (print $folder "/") (print "/etc/assay/config/" $file) }}{{ $isMounted = true }}{{ end }}
{{- end }}
{{- if not $isMounted }}
{{- fail (printf "%s: %s: pods have no folder %s: put it into models.%s.volume and write /models/%s/FOLDER, or write owner/name on the hub" $.section.place $key $source $.owner $.owner) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The absolute path of a file that a section names: (list SECTION FILE). */}}
{{- define "assay.reward.path" -}}
{{- if hasPrefix "/" (last .) }}{{ last . }}{{ else }}{{ (first .).folder }}/{{ trimPrefix "./" (last .) }}{{ end }}
{{- end }}
