# Encrypts the store of docker-compose.yml (docs/operations/personal-data.md). Keep a copy of the key elsewhere.
#
#   docker compose run --rm --no-deps -T windlass-1 store key > secrets/encryption_keys
#   chmod 644 secrets/encryption_keys
#   docker compose -f docker-compose.yml -f docker-compose.encrypted.yml up --detach

x-encrypted: &encrypted
  secrets: [encryption_keys]
  environment:
    WINDLASS_ENCRYPTION_KEYS_FILE: /run/secrets/encryption_keys

services:
  windlass-1: *encrypted
  windlass-2: *encrypted
  windlass-3: *encrypted

secrets:
  encryption_keys:
    file: ./secrets/encryption_keys
