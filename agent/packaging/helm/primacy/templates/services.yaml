{{- $routing := include "primacy.routing" . | fromYaml -}}
{{- $role := $routing.role_label | default "role" | quote -}}
# With use_endpoints, this Service has no selector. The leader writes its address into the EndpointSlice RELEASE-primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  {{- if not $routing.use_endpoints }}
  selector:
    {{- include "primacy.selector" . | nindent 4 }}
    {{ $role }}: {{ $routing.leader_label_value | default "primary" | quote }}
  {{- end }}
  ports:
    - {name: postgresql, port: 5432}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-replicas
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "primacy.selector" . | nindent 4 }}
    {{ $role }}: {{ $routing.follower_label_value | default "replica" | quote }}
  ports:
    - {name: postgresql, port: 5432}
---
# This Service gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-pods
  labels: {{- include "primacy.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "primacy.selector" . | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432}
    - {name: rest, port: 8008}
