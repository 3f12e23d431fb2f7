{{- $monitoring := .Values.monitoring | default dict }}
{{- if $monitoring.enabled }}
{{- $job := printf "primacy/%s/%s" .Release.Namespace .Release.Name }}
{{- $labels := merge (deepCopy ($monitoring.labels | default dict)) (include "primacy.labels" . | fromYaml) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "primacy.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: rest
      scheme: https
      interval: 15s
      tlsConfig:
        ca: {secret: {name: {{ include "primacy.tlsSecret" . }}, key: ca.crt}}
        serverName: {{ $monitoring.serverName | default (printf "%s.%s.svc" .Release.Name .Release.Namespace) | quote }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        # A replaced pod has another address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if (.Values.pooler).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-pooler
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "primacy.poolerSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      relabelings:
        # The rules select this job.
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
---
{{- /* Each release has its own copy of the rules, so they must select only its pods. */}}
{{- $rules := .Files.Get "files/alerts.yml" | fromYaml }}
{{- range $group := $rules.groups }}
{{- range $group.rules }}
{{- $_ := set . "expr" (printf "(%s) and on (job) up{job=%q}" (trim .expr) $job) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
