# Makes nginx.tar, the files of an image, in the folder $1 where Debian's nginx is unpacked.
set -eu
cd "$1"
mkdir -p image/etc/nginx image/var/lib/nginx image/run
cp usr/sbin/nginx image/
if ldd usr/sbin/nginx | grep 'not found' >&2; then
    exit 1
fi
ldd usr/sbin/nginx | grep -o '/[^ ]*' | xargs cp --dereference --parents -t image
echo root:x:0:0::/: >image/etc/passwd
echo root:x:0: >image/etc/group
cat >image/etc/nginx/nginx.conf <<'END'
user root;
daemon off;
master_process off;
events { worker_connections 1024; }
http {
    access_log off;
    keepalive_requests 1000000;
    server {
        listen 80;
        location / { return 200 "here\n$hostname\n"; }
        location /seen { return 200 "$host $request_uri $http_x_forwarded_for $http_x_forwarded_proto $http_cookie"; }
        location /files { root /run; dav_methods PUT; create_full_put_path on; client_max_body_size 0; }
    }
    server {
        listen 81 proxy_protocol;
        return 200 "$proxy_protocol_addr $proxy_protocol_server_addr $proxy_protocol_server_port";
    }
}
END
tar -cf nginx.tar -C image .
rm -r image
