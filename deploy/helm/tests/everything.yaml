image: { repository: windlass }
postgres: { enabled: true, migrationSecret: migration }
ports: { faktory: true, amqp: true }
tls: { secret: tls, issuerRef: { kind: ClusterIssuer, name: internal } }
ingress: { host: jobs.example, className: nginx }
serviceMonitor: { tokenSecret: prometheus }
workers:
  shell:
    image: windlass
    command: [windlass, worker, run, --shell]
    tokenSecret: worker
    autoscaling: { enabled: true, min: 0, queues: [default] }
