# This Service has no selector. The leader writes its address into the EndpointSlice RELEASE-primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "primacy.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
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
    {{ dig "kubernetes" "role_label" "role" .Values.configuration | quote }}: {{ dig "kubernetes" "follower_label_value" "replica" .Values.configuration | quote }}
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
