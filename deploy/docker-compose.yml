# Three Windlass nodes and one PostgreSQL on a single machine, for trying out fail-over and as a template.
# This setup survives the loss of a node, but not of the machine or the database. See docs/operations/cluster.md.
#
#   cd deploy && mkdir -m 700 secrets
#   password=$(openssl rand -hex 24)
#   printf %s "$password" > secrets/postgres_password
#   printf %s "postgres://windlass:$password@postgres:5432/windlass?sslmode=disable" > secrets/store
#   printf %s "wl_$(openssl rand -hex 32)" > secrets/admin_token
#   chmod 644 secrets/*       # readable in the containers; the directory's mode protects them on the host
#   docker compose up --build --detach
#   docker compose exec windlass-1 windlass cluster status --token-file /run/secrets/admin_token  # shows the owner
#   docker compose kill windlass-3       # if this is the owner, another node takes over in about 1.3 s
#   docker compose start windlass-3      # a container that was killed manually is not restarted
#
# Every node serves the whole cluster. The dashboards are at http://127.0.0.1:7420, :7430 and :7440; sign in
# with the admin token. The native ports are 7421, 7431 and 7441, and the Faktory ports 7419, 7429 and 7439.
#
# One node runs the namespace `default`. To give the others work too, add namespaces:
#
#   docker compose exec windlass-1 windlass namespace create shop --memory 32MiB --token-file /run/secrets/admin_token
#   docker compose exec windlass-1 windlass namespace list --token-file /run/secrets/admin_token   # shows the owners

name: windlass

# The settings that all three nodes share.
x-windlass: &windlass
  # Only `migrate`, which runs first, builds the image. Concurrent builds of the same image name conflict.
  image: windlass
  pull_policy: never
  restart: unless-stopped
  # Time for a graceful stop, which finishes accepted work and hands over ownership. See docs/operations/server.md,
  # "Stop and restart".
  stop_grace_period: 60s
  secrets: [store, admin_token]
  networks:
    default:
      # A shared name for all nodes. Clients in other containers use windlass:7421, and gossip finds all nodes
      # through this one seed.
      aliases: [windlass]
  environment:
    # The URL contains the password, so it is read from a file instead of the command line. It has
    # sslmode=disable because the network is local to this machine.
    WINDLASS_STORE_FILE: /run/secrets/store
    WINDLASS_ADMIN_TOKEN_FILE: /run/secrets/admin_token
    WINDLASS_SEED: windlass:7422
    # The HTTP port rejects requests for host names that are not listed.
    WINDLASS_HOSTS: windlass,windlass-1,windlass-2,windlass-3
    WINDLASS_MEMORY: 256MiB
    # Set listeners here, because the image's variables override a mounted windlass.toml. For Celery and
    # RabbitMQ clients, use 0.0.0.0:5672.
    WINDLASS_AMQP: "off"
  # Twice the memory for the jobs of all namespaces, plus 256 MiB for connections. Without a limit, one node
  # could starve the other nodes.
  mem_limit: 768m
  read_only: true
  # The data directory is not used with PostgreSQL. Without this mount, every node would leave an anonymous
  # volume behind.
  volumes: [{type: tmpfs, target: /var/lib/windlass}]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Disable core dumps, which may contain payloads and tokens.
  ulimits:
    core: 0
    nofile: 32768
  depends_on:
    postgres:
      condition: service_healthy
    migrate:
      condition: service_completed_successfully

services:
  postgres:
    image: postgres:16
    restart: unless-stopped
    # The image would replace a missing data directory with an empty database. A file in a second volume records
    # that there was one. `docker compose down -v` deletes both.
    entrypoint:
      - sh
      - -c
      - |
        if [ -e /marker/created ] && [ ! -s "$$PGDATA/PG_VERSION" ]; then
          echo "the database is missing; restore its volume, or begin without data after: docker compose down -v" >&2
          exit 3
        fi
        exec docker-entrypoint.sh postgres
    environment:
      POSTGRES_USER: windlass
      POSTGRES_DB: windlass
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres_password
      # Checksums detect a damaged page when it is read. This setting only applies when the volume is created.
      POSTGRES_INITDB_ARGS: --data-checksums
    secrets: [postgres_password]
    volumes:
      - postgres:/var/lib/postgresql/data
      - marker:/marker
    healthcheck:
      test: ["CMD-SHELL", "pg_isready --quiet --host 127.0.0.1 --username windlass --dbname windlass && touch /marker/created"]
      interval: 2s
      timeout: 2s
      retries: 30
    # Request a fast shutdown, and allow time for its final checkpoint.
    stop_signal: SIGINT
    stop_grace_period: 60s
    # The default of 64 MiB is too small for parallel queries by users who inspect the tables.
    shm_size: 128m

  # Creates or upgrades the tables, then exits. The nodes can do this too, but would all try at the same time.
  migrate:
    image: windlass
    build:
      context: ..
      dockerfile: deploy/docker/Dockerfile
    restart: on-failure
    command: ["store", "migrate"]
    environment:
      WINDLASS_STORE_FILE: /run/secrets/store
    healthcheck:
      disable: true
    secrets: [store]
    read_only: true
    volumes: [{type: tmpfs, target: /var/lib/windlass}]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    depends_on:
      postgres:
        condition: service_healthy

  windlass-1:
    <<: *windlass
    # Each node needs a unique, stable name. Two nodes with the same name would each treat the other as its
    # own earlier run.
    command: ["server", "--name", "windlass-1", "--advertise", "windlass-1"]
    # Published on loopback only. To serve other machines, use one of this machine's addresses and enable TLS
    # (docs/operations/tls.md).
    ports: ["127.0.0.1:7419:7419", "127.0.0.1:7420:7420", "127.0.0.1:7421:7421"]

  windlass-2:
    <<: *windlass
    command: ["server", "--name", "windlass-2", "--advertise", "windlass-2"]
    ports: ["127.0.0.1:7429:7419", "127.0.0.1:7430:7420", "127.0.0.1:7431:7421"]

  windlass-3:
    <<: *windlass
    command: ["server", "--name", "windlass-3", "--advertise", "windlass-3"]
    ports: ["127.0.0.1:7439:7419", "127.0.0.1:7440:7420", "127.0.0.1:7441:7421"]

volumes:
  postgres:
  marker:

secrets:
  postgres_password:
    file: ./secrets/postgres_password
  store:
    file: ./secrets/store
  admin_token:
    file: ./secrets/admin_token
