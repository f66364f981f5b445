{{- $part := dict "root" . "part" "gateway" }}
{{- $scaling := dict "root" . "kind" "Deployment" "suffix" "gateway" "replicas" .Values.gateway.replicas "scaled" .Values.gateway.autoscaling.maxReplicas }}
{{- include "assay.rewards.check" . }}
{{- $settings := include "assay.annotations" (dict "text" (include "assay.gateway.toml" .) "settings" .Values.gateway) }}
{{- $files := include "assay.hook.annotations" (dict "files" (fromJson (include "assay.gateway.files" .))) }}
{{- include "assay.gateway.checkSize" (fromYaml (print $settings $files)) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "assay.metadata" $part | nindent 2 }}
  {{- include "assay.replicas.annotations" $scaling | nindent 2 }}
spec:
  {{- include "assay.replicas" $scaling | nindent 2 }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{- include "assay.selector" $part | nindent 6 }}
  template:
    metadata:
      labels: {{- include "assay.podLabels" (merge (dict "labels" .Values.gateway.podLabels) $part) | nindent 8 }}
      annotations: {{- print $settings $files | nindent 8 }}
    spec: {{- include "assay.over" (dict "spec" (include "assay.gateway.spec" .) "pod" .Values.gateway.podSpec) | nindent 6 }}
