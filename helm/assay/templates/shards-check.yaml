{{/*
Checks the settings of shards before an upgrade changes anything. A StatefulSet gives its newest settings to each pod
that it replaces, also to a lost one. So a mistake would spread although the rollout has stopped.
*/}}
{{- $files := dict }}
{{- $containers := list }}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- if $model.config }}
{{- $file := printf "shard-%s.toml" $name }}
{{- $_ := set $files $file (include "assay.shard.checked" $model) }}
{{- $args := list (printf "/etc/assay/config/%s" $file) }}
{{- $containers = append $containers (dict "name" $name "command" (list "assay" "config" "check" "shard") "args" $args) }}
{{- end }}
{{- end }}
{{- if $containers }}
{{- $job := dict "root" . "part" "check" "hooks" "pre-upgrade" "settings" (.Values.weights | default dict) "isClient" false }}
{{ include "assay.hook.job" (merge (dict "containers" $containers "files" $files) $job) }}
  backoffLimit: 0
{{- end }}
