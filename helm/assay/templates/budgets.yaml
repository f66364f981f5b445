{{- $parts := list (dict "root" . "part" "gateway") }}
{{- range $name := keys (fromYaml (include "assay.models" .)) | sortAlpha }}
{{- $parts = append $parts (dict "root" $ "part" "shards" "model" $name "suffix" $name) }}
{{- end }}
{{- if not .Values.etcd.endpoints }}
{{- $parts = append $parts (dict "root" . "part" "etcd") }}
{{- end }}
{{- range $part := $parts }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "assay.metadata" $part | nindent 2 }}
spec:
  maxUnavailable: 1
  # pods that are not ready do not block a node drain
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "assay.selector" $part | nindent 6 }}
{{- end }}
