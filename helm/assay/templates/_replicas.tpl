{{/*
The number of replicas of a Deployment, StatefulSet or LeaderWorkerSet. Each template takes (dict "root" $ "kind" KIND
"suffix" SUFFIX "replicas" NUMBER "scaled" MAXIMUM).
*/}}

{{/*
The field `replicas`. A rollback would bring back a number that a revision stores, so it is left out for an autoscaler.
But if Helm removes a number that is its own, Kubernetes uses 1 and stops all other pods. So the current number stays
until the autoscaler has changed it. Only server-side apply can hand a field over in this way.
*/}}
{{- define "assay.replicas" -}}
{{- if not .scaled }}replicas: {{ .replicas }}
{{- else }}
{{- $api := eq .kind "LeaderWorkerSet" | ternary "leaderworkerset.x-k8s.io/v1" "apps/v1" }}
{{- $running := lookup $api .kind .root.Release.Namespace (printf "%s-%s" (include "assay.name" .root) .suffix) }}
{{- $isServerSide := false }}
{{- $hasOtherOwner := false }}
{{- range dig "metadata" "managedFields" list $running }}
{{- if eq .manager "helm" }}{{ $isServerSide = or $isServerSide (eq .operation "Apply") }}
{{- else if hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas" }}{{ $hasOtherOwner = true }}
{{- end }}
{{- end }}
{{- $isHandedOver := or (dig "metadata" "annotations" "assay.dev/replicas" "" $running) (and $isServerSide $hasOtherOwner) }}
{{- if and $running (not $isHandedOver) }}replicas: {{ $running.spec.replicas }}{{ end }}
{{- end }}
{{- end }}

{{/* The annotation that tells the next upgrade that this revision has no number. */}}
{{- define "assay.replicas.annotations" -}}
{{- if not (include "assay.replicas" .) }}annotations: {assay.dev/replicas: autoscaler}{{ end }}
{{- end }}
