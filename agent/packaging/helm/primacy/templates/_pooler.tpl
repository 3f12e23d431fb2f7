{{/* These labels differ from the members' in both keys, so that a selection by either one finds no pooler. */}}
{{- define "primacy.poolerSelector" -}}
app.kubernetes.io/name: primacy-pooler
app.kubernetes.io/instance: {{ .Release.Name }}-pooler
{{- end }}

{{/* The user's Secret with the certificate that the pooler shows to applications, or nothing. */}}
{{- define "primacy.poolerExistingTlsSecret" -}}
{{ ((.Values.pooler).tls).existingSecret | default .Values.tls.existingSecret }}
{{- end }}

{{/* The proxy's file. The proxy finds the members in the store. */}}
{{- define "primacy.poolerConfiguration" -}}
{{- $defaults := `
ctl:
  cacert: /etc/primacy-tls/ca.crt
  verify_name: false
proxy:
  read_write: 127.0.0.1:5000
  http: 0.0.0.0:8009
  pooler:
    listen: 0.0.0.0:6432
    key_file: /etc/primacy-pooler/key
    settings:
      client_tls_sslmode: require
      client_tls_cert_file: /etc/primacy-pooler-tls/tls.crt
      client_tls_key_file: /etc/primacy-pooler-tls/tls.key
` | fromYaml }}
{{- $settings := dict "proxy" (dict "pooler" (dict "settings" (deepCopy (.Values.pooler.settings | default dict)))) }}
{{- $cluster := dict "scope" .Release.Name "kubernetes" (dict "namespace" .Release.Namespace) }}
{{- mergeOverwrite $defaults (deepCopy (.Values.pooler.configuration | default dict)) $settings $cluster | toYaml }}
{{- end }}
