{{/* Prints the status after the scores, with each replica's result for its known answers. A warning fails no test. */}}
{{- $command := list "assay" "status" }}
{{- if contains "engine" (toJson (list $.Values.models $.Values.gateway)) }}
{{- /* the exit status is 1 while an engine is down, but engines are no part of the release */}}
{{- $command = list "sh" "-c" `assay status "$@" || [ $? -eq 1 ]` "sh" }}
{{- end }}
{{- $containers := list (dict "name" "status" "command" $command "args" (list "--log=warn")) }}
{{- $pod := dict "root" $ "settings" $.Values.test "containers" $containers "files" dict "isClient" true }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "assay.metadata" (dict "root" $ "part" "test" "suffix" "status-test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
spec: {{- include "assay.hook.spec" $pod | nindent 2 }}
