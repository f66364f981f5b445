{{- include "assay.gateway.checkClosed" . }}
{{- $part := dict "root" . "part" "gateway" }}
apiVersion: v1
kind: Service
metadata:
  {{- include "assay.metadata" $part | nindent 2 }}
  {{- with .Values.gateway.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.gateway.service.type }}
  selector: {{- include "assay.selector" $part | nindent 4 }}
  ports:
    - name: clients
      port: 7600
      targetPort: clients
      # gRPC over HTTP/2 without TLS, and HTTP/1.1 for other clients
      appProtocol: {{ if include "assay.gateway.tls" . }}https{{ else }}kubernetes.io/h2c{{ end }}
