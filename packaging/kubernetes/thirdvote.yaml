# Deploys one arbitrator, as docs/other-platforms.md describes. Never run more than one pod with this volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: thirdvote
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: thirdvote
  labels: {app: thirdvote}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: thirdvote}
  template:
    metadata:
      labels: {app: thirdvote}
    spec:
      terminationGracePeriodSeconds: 20
      enableServiceLinks: false  # variables of a service named thirdvote would look like settings
      securityContext:
        runAsNonRoot: true
        runAsUser: 5403
        runAsGroup: 5403
        fsGroup: 5403
        fsGroupChangePolicy: OnRootMismatch  # sets the group's access once, not at each mount
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: thirdvote
          image: thirdvote  # replace this with the image's name in your registry
          env:
            - name: THIRDVOTE_ENROLL_ADDRESS
              value: ""  # enter the external address of the Service below, once it is assigned
          ports:
            - {name: vote, containerPort: 5403}
            - {name: enroll-ssh, containerPort: 2222}
            - {name: enroll-https, containerPort: 5443}
            - {name: page, containerPort: 5480}  # over TLS
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          livenessProbe:
            exec: {command: [thirdvote, doctor, --quick]}
            periodSeconds: 30
            timeoutSeconds: 60
            initialDelaySeconds: 300  # a slow host must be able to finish the first start
          resources:
            requests: {memory: 96Mi, cpu: 10m}
          volumeMounts:
            - {name: data, mountPath: /var/lib/thirdvote}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: thirdvote}
---
apiVersion: v1
kind: Service
metadata:
  name: thirdvote
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local  # nodes are seen with their own addresses
  selector: {app: thirdvote}
  ports:
    - {name: vote, port: 5403, targetPort: vote}
    - {name: enroll-ssh, port: 2222, targetPort: enroll-ssh}
    - {name: enroll-https, port: 5443, targetPort: enroll-https}
    - {name: page, port: 5480, targetPort: page}
