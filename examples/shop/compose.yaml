# An ordinary application for one server. Nothing in this file is specific to Flotilla.
name: shop

x-app: &app
  build: .
  env_file: .env
  restart: unless-stopped
  volumes: [uploads:/app/media]
  depends_on:
    migrate: {condition: service_completed_successfully}
    redis: {condition: service_started}

services:
  nginx:
    image: nginx:stable
    restart: unless-stopped
    ports: ["80:80"]
    volumes:
      - ./nginx/default.conf:/etc/nginx/conf.d/default.conf:ro
      - static:/srv/static:ro
      - uploads:/srv/media:ro
    depends_on: [web]
  web:
    <<: *app
    healthcheck: {test: [CMD, curl, -fs, "localhost:8000/up"], interval: 5s, start_period: 60s}
  worker:
    <<: *app
    command: ./manage.py worker
  scheduler:
    <<: *app
    command: ./manage.py scheduler
  migrate:
    build: .
    env_file: .env
    command: sh -c "./manage.py migrate && ./manage.py collectstatic --noinput"
    volumes: [static:/app/static]
    depends_on:
      db: {condition: service_healthy}
  db:
    image: postgres:15
    restart: unless-stopped
    env_file: .env
    volumes: [pgdata:/var/lib/postgresql/data]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, shop], interval: 5s, start_period: 60s}
  redis:
    image: redis:7
    restart: unless-stopped

volumes:
  pgdata:
  uploads:
  static:
