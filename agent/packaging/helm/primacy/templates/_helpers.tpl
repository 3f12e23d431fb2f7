{{/* The labels of the pods, and of the objects that the agent creates. */}}
{{- define "primacy.selector" -}}
app.kubernetes.io/name: primacy
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "primacy.labels" -}}
{{ include "primacy.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | quote }}
{{- end }}

{{- define "primacy.passwordSecret" -}}
{{ .Values.passwords.existingSecret | default (printf "%s-passwords" .Release.Name) | quote }}
{{- end }}

{{/* The agent's file. Pods have no stable address, so the members verify each other's CA but not the name. */}}
{{- define "primacy.configuration" -}}
{{- $defaults := `
restapi:
  listen: 0.0.0.0:8008
  certfile: /etc/primacy-tls/tls.crt
  keyfile: /etc/primacy-tls/tls.key
  cafile: /etc/primacy-tls/ca.crt
  mask_config: true
ctl:
  verify_name: false
kubernetes:
  use_endpoints: true
  ports: [{name: postgresql, port: 5432}]
postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/primacy/main/data
  parameters:
    ssl: "on"
    ssl_cert_file: /etc/primacy-tls/tls.crt
    ssl_key_file: /etc/primacy-tls/tls.key
  authentication:
    superuser: {username: postgres, sslmode: verify-ca, sslrootcert: /etc/primacy-tls/ca.crt}
    replication: {username: replicator}
    rewind: {username: rewinder}
` | fromYaml }}
{{- $store := dict "namespace" .Release.Namespace "labels" (include "primacy.selector" . | fromYaml) }}
{{- mergeOverwrite $defaults (deepCopy .Values.configuration) (dict "scope" .Release.Name "kubernetes" $store) | toYaml }}
{{- end }}
