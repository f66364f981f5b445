{{- /*
The number of members is fixed, because changing it would need an operator. etcd's image has no shell for the start
script. It comes from BusyBox, because with one from Assay's image, every upgrade would restart etcd.
*/}}
{{- if not .Values.etcd.endpoints }}
{{- $part := dict "root" . "part" "etcd" }}
{{- include "assay.etcd.check" . }}
{{- $annotations := deepCopy (.Values.etcd.podAnnotations | default dict) }}
{{- if include "assay.etcd.shell" . }}
{{- /* Git on Windows may have changed the line ends */}}
{{- $_ := set $annotations "assay.dev/script" (.Files.Get "files/start-etcd.sh" | replace "\r" "") }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "assay.metadata" $part | nindent 2 }}
spec:
  replicas: {{ .Values.etcd.replicas }}
  podManagementPolicy: Parallel
  serviceName: {{ include "assay.name" . }}-etcd
  selector:
    matchLabels: {{- include "assay.selector" $part | nindent 6 }}
  template:
    metadata:
      labels: {{- include "assay.podLabels" (merge (dict "labels" .Values.etcd.podLabels) $part) | nindent 8 }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec: {{- include "assay.over" (dict "spec" (include "assay.etcd.spec" .) "pod" (omit .Values.etcd.podSpec "initContainers")) | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.etcd.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.etcd.storage }}}
{{- end }}
