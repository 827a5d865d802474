# The values from which `manifests` generates deploy/kubernetes. They keep existing installations working.
image: { repository: windlass }
postgres: { enabled: true, ca: true }
ports: { faktory: true, amqp: true }
settings: { amqp: "off", reserve_management: false }
networkPolicy: { open: true }
