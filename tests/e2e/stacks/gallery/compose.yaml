x-application: &application
  image: localhost/gallery:debian
  env_file: gallery.env
  volumes:
    - uploads:/uploads
    - ./gallery.toml:/etc/gallery.toml:ro

x-dependencies: &dependencies
  db:
    condition: service_healthy
  redis:
    condition: service_healthy
  migrate:
    condition: service_completed_successfully

x-timing: &timing
  interval: 2s
  timeout: 5s
  retries: 30

services:
  web:
    <<: *application
    restart: unless-stopped
    ports:
      - 8081:8000
    depends_on: *dependencies
    healthcheck:
      <<: *timing
      test: wget -q -O /dev/null http://127.0.0.1:8000/health

  worker:
    <<: *application
    command: python3 gallery_app.py work
    restart: unless-stopped
    depends_on: *dependencies

  migrate:
    <<: *application
    command: python3 gallery_app.py migrate
    depends_on:
      db:
        condition: service_healthy

  db:
    image: localhost/postgres:debian
    restart: unless-stopped
    env_file: gallery.env
    shm_size: 128mb
    volumes:
      - database:/var/lib/postgresql/data
    healthcheck:
      <<: *timing
      test: pg_isready --host 127.0.0.1 --username $$POSTGRES_USER

  # Its data is in the image's anonymous volume.
  redis:
    image: localhost/redis:debian
    command: redis-server --appendonly yes --appendfsync always
    restart: unless-stopped
    healthcheck:
      <<: *timing
      test: redis-cli ping | grep -q PONG

volumes:
  database:
  uploads:
