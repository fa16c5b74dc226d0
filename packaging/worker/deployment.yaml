# An example: runs /usr/local/bin/send-mail for each record of the channel `mails`.
# docs/reference/command-line.md explains how a worker stops.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mail-worker
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: mail-worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: mail-worker
    spec:
      # 15 s more than --grace.
      terminationGracePeriodSeconds: 35
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
      containers:
        - name: worker
          # Your image, with `tidelog` and the program of the jobs.
          image: registry.example.com/mail-worker:1
          # No shell around it: the worker must be process 1 to get SIGTERM.
          command: ["/usr/bin/tidelog"]
          args: ["work", "mails", "--jobs", "4", "--timeout", "10m", "--grace", "20s", "--", "/usr/local/bin/send-mail"]
          env:
            - name: TIDELOG_PROFILE
              value: /etc/mail-worker/client.toml
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: profile
              mountPath: /etc/mail-worker
              readOnly: true
      volumes:
        # The profile, and the files that it names.
        - name: profile
          secret:
            secretName: mail-worker-profile
            defaultMode: 0440
