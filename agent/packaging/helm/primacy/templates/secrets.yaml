{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- if not .Values.passwords.existingSecret }}
{{- $kept := (lookup "v1" "Secret" $namespace (printf "%s-passwords" $name)).data }}
{{- if and (not $kept) (dig "data" "initialize" "" (lookup "v1" "ConfigMap" $namespace (printf "%s-primacy" $name))) }}
{{- fail (printf "the cluster %s exists, but the Secret %s-passwords does not, and new passwords would lock its members out. Restore the Secret, or set passwords.existingSecret; `env` in a running pod shows the passwords" $name $name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-passwords
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- range list "superuser" "replication" "rewind" "restapi" }}
  {{ . }}: {{ get ($kept | default dict) . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- if not .Values.tls.existingSecret }}
{{- $data := (lookup "v1" "Secret" $namespace (printf "%s-tls" $name)).data }}
{{- if not $data }}
{{- $names := append .Values.tls.names "localhost" }}
{{- range list $name (printf "%s-replicas" $name) (printf "*.%s-pods" $name) }}
{{- $qualified := printf "%s.%s.svc" . $namespace }}
{{- $names = concat $names (list . (printf "%s.%s" . $namespace) $qualified (printf "%s.%s" $qualified $.Values.tls.clusterDomain)) }}
{{- end }}
{{- $ca := genCA (printf "%s CA" $name) 3650 }}
{{- $own := genSignedCert $name (list "127.0.0.1") $names 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-tls
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data: {{- toYaml $data | nindent 2 }}
{{- end }}
