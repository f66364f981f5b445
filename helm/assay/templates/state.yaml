{{/* Notes what etcd holds, for later revisions and rollbacks. As a hook it survives `helm uninstall`, like etcd's claims. */}}
{{- $state := fromYaml (include "assay.state" .) }}
{{- if or $state.promoted (not .Values.etcd.endpoints) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "assay.metadata" (dict "root" . "part" "state") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
data:
  {{- if not .Values.etcd.endpoints }}
  etcd.members: {{ include "assay.etcd.members" . | quote }}
  {{- end }}
  {{- range $state.promoted }}
  weights.{{ . }}: promoted
  {{- end }}
{{- end }}
