{{/* Prints the status after the scores, with each replica's result for its known answers. A warning fails no test. */}}
{{- $containers := list (dict "name" "status" "command" (list "assay" "status") "args" (list "--log=warn")) }}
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
