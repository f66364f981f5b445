{{- /*
Shards never run as a Deployment, because a pod's name determines its replica. The pods of one replica are replaced
together, because a new pod with another fingerprint cannot join the old ones.
*/}}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- $pods := dict "root" $ "name" $name "model" $model }}
{{- $metadata := dict "root" $ "part" "shards" "model" $name "suffix" $name }}
{{- include "assay.shards.checkNodes" $pods }}
{{- $scaling := dict "root" $ "scaled" $model.autoscaling.maxReplicas "kind" $model.kind "suffix" $name }}
{{- $_ := set $scaling "replicas" (eq $model.kind "LeaderWorkerSet" | ternary 1 $model.nodes | mul $model.replicas) }}
{{- /* a tenth, rounded up: both kinds would round a percentage down */}}
{{- $rolloutSize := div (add $model.replicas 9) 10 }}
{{- /* the gate was also on in early releases of 1.35, where it broke parallel pod management */}}
{{- $hasMaxUnavailable := or (semverCompare ">=1.37-0" $.Capabilities.KubeVersion.Version) (has "MaxUnavailableStatefulSet" $.Values.featureGates) }}
---
{{- if eq $model.kind "LeaderWorkerSet" }}
apiVersion: leaderworkerset.x-k8s.io/v1
{{- else }}
apiVersion: apps/v1
{{- end }}
kind: {{ $model.kind }}
metadata:
  {{- include "assay.metadata" $metadata | nindent 2 }}
    {{- with $model.queue }}
    kueue.x-k8s.io/queue-name: {{ . | quote }}
    {{- end }}
  {{- include "assay.replicas.annotations" $scaling | nindent 2 }}
spec:
  {{- include "assay.replicas" $scaling | nindent 2 }}
  {{- if eq $model.kind "LeaderWorkerSet" }}
  {{- if gt $rolloutSize 1 }}
  rolloutStrategy: {type: RollingUpdate, rollingUpdateConfiguration: {maxUnavailable: {{ $rolloutSize }}}}
  {{- end }}
  leaderWorkerTemplate:
    size: {{ $model.nodes }}
    # do not restart the other pods: they keep their weights and rejoin the replica
    restartPolicy: None
    workerTemplate: {{- include "assay.shards.template" $pods | nindent 6 }}
  {{- else }}
  podManagementPolicy: Parallel
  {{- if gt (int $model.nodes) 1 }}
  # All pods of a replica have to be replaced together. A StatefulSet cannot do that: a single new pod would wait for
  # the others forever.
  updateStrategy: {type: OnDelete}
  {{- else if and (gt $rolloutSize 1) $hasMaxUnavailable }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: {{ $rolloutSize }}}}
  {{- else }}
  # Without a type, Kubernetes adds rollingUpdate, which Helm could not remove for OnDelete.
  updateStrategy: {type: RollingUpdate}
  {{- end }}
  # this Service does not exist: pods register their addresses in etcd
  serviceName: {{ include "assay.name" $ }}-{{ $name }}
  selector:
    matchLabels: {{- include "assay.selector" $metadata | nindent 6 }}
  template: {{- include "assay.shards.template" $pods | nindent 4 }}
  {{- end }}
{{- end }}
