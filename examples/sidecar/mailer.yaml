# A web service that consumes the topic `orders` without a client library. See docs/guides/push.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mailer
spec:
  replicas: 2
  selector:
    matchLabels: {app: mailer}
  template:
    metadata:
      labels: {app: mailer}
    spec:
      serviceAccountName: mailer
      automountServiceAccountToken: false
      # Longer than the worker's --grace-period, so that it can report its last results.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        # Replace this container with your service.
        - name: app
          image: python:3.15-alpine
          command: [python3, -u, -c]
          args:
            - |
              import signal
              from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

              class Orders(BaseHTTPRequestHandler):
                  def do_POST(self):
                      body = self.rfile.read(int(self.headers["Content-Length"]))
                      print(f"event {self.headers['ce-id']}: {len(body)} bytes")
                      self.send_response(204)
                      self.end_headers()

              signal.signal(signal.SIGTERM, lambda *_: exit())
              # Loopback only: nothing outside the pod can send it events.
              ThreadingHTTPServer(("127.0.0.1", 3000), Orders).serve_forever()
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
        - name: worker
          # The image that the brokers run.
          image: pubsub:0.6.0
          args:
            - work
            - orders
            - --group=mailers
            - --post=http://127.0.0.1:3000/orders
            - --workers=4
            - --time-limit=20s
            - --grace-period=25s
          env:
            - {name: PUBSUB_BROKERS, value: "http://pubsub.pubsub.svc:8080"}
          # Only the worker has the token.
          volumeMounts:
            - {name: pubsub-token, mountPath: /var/run/secrets/pubsub.dev, readOnly: true}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: pubsub-token
          projected:
            sources:
              # SERVICE.NAMESPACE of the brokers.
              - serviceAccountToken: {path: token, audience: pubsub.pubsub}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: mailer
