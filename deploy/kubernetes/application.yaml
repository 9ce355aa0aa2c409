# An example of a client's pod. Copy its variables, its volume and its fsGroup to your own Deployment.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: liferaft-application
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: liferaft-application }
  template:
    metadata:
      labels: { app.kubernetes.io/name: liferaft-application }
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      securityContext: { runAsNonRoot: true, fsGroup: 10001, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: application
          image: application # kustomization.yaml has the full name
          command: [sleep, infinity]
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: DOMAIN, value: "liferaft.$(NAMESPACE).svc" }
            - name: LIFERAFT_ADDRESS
              value: liferaft-0.$(DOMAIN):7400,liferaft-1.$(DOMAIN):7400,liferaft-2.$(DOMAIN):7400
            - { name: LIFERAFT_TLS_CERTIFICATE, value: /etc/liferaft/client.crt }
            - { name: LIFERAFT_TLS_KEY, value: /etc/liferaft/client.key }
            - { name: LIFERAFT_TLS_AUTHORITY, value: /etc/liferaft/authority.crt }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secrets, mountPath: /etc/liferaft, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: liferaft-client, defaultMode: 288 } # 0440
