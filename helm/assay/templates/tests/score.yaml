{{/* Scores two conversations with each model, as a client does. `helm test --logs` needs pods with one container. */}}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- $args := list (printf "--model=%s" $name) "--input=/etc/assay/config/test.jsonl" }}
{{- $containers := list (dict "name" "score" "command" (list "assay" "score") "args" $args) }}
{{- $rows := empty (include "assay.isJudge" $model) | ternary "files/test.jsonl" "files/test-judge.jsonl" }}
{{- $files := dict "test.jsonl" ($.Files.Get $rows) }}
{{- $pod := dict "root" $ "settings" $.Values.test "containers" $containers "files" $files "isClient" true }}
---
apiVersion: v1
kind: Pod
metadata:
  {{- include "assay.metadata" (dict "root" $ "part" "test" "suffix" (printf "test-%s" $name)) | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    {{- include "assay.hook.annotations" $pod | trim | nindent 4 }}
spec: {{- include "assay.hook.spec" $pod | nindent 2 }}
{{- end }}
