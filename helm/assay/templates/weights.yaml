{{/*
Promotes the weights that the values name, without new pods. A promotion is stored in etcd, so a model that has left
`weights.models` needs one too. Every revision has this Job, because a later one may promote weights and be rolled back.
*/}}
{{- $settings := .Values.weights | default dict }}
{{- $named := $settings.models | default dict }}
{{- $promoted := (fromYaml (include "assay.state" .)).promoted }}
{{- $state := printf "%s-state" (include "assay.name" .) }}
{{- $command := list "assay" "models" "apply" }}
{{- $hooks := "post-rollback" }}
{{- $files := dict }}
{{- $containers := list }}

{{- if $named }}
{{- if not $settings.env }}
{{- fail "weights.env is missing: only an API key that was created with --manages-models may change weights; pass it as ASSAY_API_KEY" }}
{{- end }}
{{- $hooks = "post-install,post-upgrade,post-rollback" }}
{{- $_ := set $files "weights.toml" (include "assay.weights.toml" $named) }}
{{- $containers = append $containers (dict "name" "weights" "command" $command "args" (list "/etc/assay/config/weights.toml")) }}
{{- end }}

{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- if not (hasKey $named $name) }}
{{- if has $name $promoted }}
{{- if not $settings.env }}
{{- fail (printf "weights.env is missing: etcd has a promotion of other weights for %s, and the Job needs its API key to serve %s again. To leave the weights to `assay models` instead: kubectl --namespace %s delete configmap %s" $name $model.model $.Release.Namespace $state) }}
{{- end }}
{{- $hooks = "post-install,post-upgrade,post-rollback" }}
{{- end }}
{{- /*
The state selects the file when the pod starts. Without the key, Kubernetes leaves $(STATE) as it is. That file is empty,
and the command then needs neither a gateway nor an API key.
*/}}
{{- $unset := printf "%s.$(STATE).toml" $name }}
{{- $_ := set $files $unset "" }}
{{- $_ := set $files (printf "%s.promoted.toml" $name) (include "assay.weights.toml" (dict $name (fromYaml (include "assay.weights.own" $model)))) }}
{{- $env := dict "name" "STATE" "valueFrom" (dict "configMapKeyRef" (dict "name" $state "key" (printf "weights.%s" $name) "optional" true)) }}
{{- $containers = append $containers (dict "name" $name "command" $command "args" (list (printf "/etc/assay/config/%s" $unset)) "env" (list $env)) }}
{{- end }}
{{- end }}

{{- if $containers }}
{{- $job := dict "root" . "part" "weights" "hooks" $hooks "settings" $settings "isClient" true }}
{{ include "assay.hook.job" (merge (dict "containers" $containers "files" $files) $job) }}
  # the gateways of a new release need some time
  backoffLimit: 20
  podFailurePolicy:
    rules:
      # the status of errors that no retry can cure
      - {action: FailJob, onExitCodes: {operator: In, values: [3]}}
{{- end }}
