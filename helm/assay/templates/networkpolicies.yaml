{{/* The permitted connections, as listed in docs/reference/cluster.md#ports. */}}
{{- if .Values.networkPolicy.enabled }}
{{- $scrapers := .Values.networkPolicy.scrapers }}
{{- $gateways := fromYaml (include "assay.peer" (dict "root" . "part" "gateway")) }}
{{- $shards := fromYaml (include "assay.peer" (dict "root" . "part" "shards")) }}
{{- $etcd := fromYaml (include "assay.peer" (dict "root" . "part" "etcd")) }}
{{- $policies := list (dict "part" "gateway" "rules" (list
  (dict "from" .Values.networkPolicy.clients "port" 7600)
  (dict "from" $scrapers "port" 7601))) }}
{{- if not .Values.etcd.endpoints }}
{{- $rules := list
  (dict "from" (list $gateways $shards $etcd) "port" 2379)
  (dict "from" (list $etcd) "port" 2380)
  (dict "from" $scrapers "port" 2381) }}
{{- if include "assay.etcd.shell" . }}{{ $rules = append $rules (dict "from" (list $etcd) "port" 2382) }}{{ end }}
{{- $policies = append $policies (dict "part" "etcd" "rules" $rules) }}
{{- end }}
{{- range $name := keys (fromYaml (include "assay.models" .)) | sortAlpha }}
{{- $workers := fromYaml (include "assay.peer" (dict "root" $ "part" "shards" "model" $name)) }}
{{- $policies = append $policies (dict "part" "shards" "model" $name "suffix" $name "rules" (list
  (dict "from" (list $gateways $workers) "port" 7610)
  (dict "from" $scrapers "port" 7611))) }}
{{- end }}
{{- range $policy := $policies }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "assay.metadata" (merge (dict "root" $) $policy) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "assay.selector" (merge (dict "root" $) $policy) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- range $policy.rules }}
    - ports: [{port: {{ .port }}}]
      {{- with .from }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
