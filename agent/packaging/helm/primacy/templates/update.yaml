{{- if and (eq (toString .Values.updateStrategy) "StandbysFirst") (not .Values.stopAgents) }}
{{- $name := printf "%s-update" .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ .Release.Name }}-primacy], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ .Release.Name | quote }}], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ include "primacy.podNames" . }}, verbs: [get, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
# Each upgrade has its own Job. It runs with the new image and configuration, so a mistake in those stops no member.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "primacy.updateJob" . }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: primacy-update
        app.kubernetes.io/instance: {{ $name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        primacy/configuration: | {{- include "primacy.configuration" . | nindent 10 }}
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      {{- include "primacy.podSettings" . | nindent 6 }}
      {{- with .Values.nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      containers:
        - name: update
          {{- include "primacy.container" . | nindent 10 }}
          command: [primacy, replace-pods]
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts: {{- include "primacy.volumeMounts" . | nindent 12 }}
      volumes: {{- include "primacy.volumes" . | nindent 8 }}
{{- end }}
