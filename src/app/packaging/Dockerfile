# `docker build -t flotilla .` in the unpacked archive. SSH endpoints need a base image with `ssh`:
# `docker build -t flotilla --build-arg BASE=IMAGE .`
ARG BASE=scratch
FROM ${BASE}
COPY image/flotilla /usr/local/bin/flotilla
# CA roots for ACME. The whole directory is read, so the roots of a base image stay trusted.
COPY image/ca-roots.pem /etc/ssl/certs/flotilla-ca-roots.pem
ENTRYPOINT ["/usr/local/bin/flotilla"]
CMD ["serve"]
