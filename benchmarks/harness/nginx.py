"""Runs nginx as a proxy before a gateway, with nginx's defaults: requests of at most 1 MiB, and
buffered bodies.
"""

import contextlib
import getpass
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmarks.harness.certificates import a_certificate
from devcluster.ports import free_ports

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
CONFIGURATION = """
user {user};
daemon off;
worker_processes 1;
pid {home}/pid;
error_log {home}/error.log;
events {{}}
http {{
  log_format sizes '$request_method $uri $status $http_content_length $body_bytes_sent';
  access_log {home}/access.log sizes;
  client_body_temp_path {home}/bodies;
  proxy_temp_path {home}/answers;
  fastcgi_temp_path {home}/fastcgi;
  uwsgi_temp_path {home}/uwsgi;
  scgi_temp_path {home}/scgi;
  server {{
    listen {address}:{port} ssl;
    ssl_certificate {certificate};
    ssl_certificate_key {key};
    {clients}
    location / {{ proxy_pass {gateway}; }}
  }}
}}
"""


@contextlib.contextmanager
def nginx(
    home: Path, gateway: str, address: str = "127.0.0.1", client_ca: Path | None = None
) -> Iterator[tuple[str, Path]]:
    """Start nginx as a proxy before the gateway; yield nginx's URL and certificate file.

    client_ca: makes nginx demand a client certificate from one of the CAs in this file.
    """
    home.mkdir()
    certificate, key = a_certificate(home, address)
    (port,) = free_ports(1)
    configuration = home / "nginx.conf"
    configuration.write_text(
        CONFIGURATION.format(
            user=getpass.getuser(),
            home=home,
            address=address,
            port=port,
            certificate=certificate,
            key=key,
            gateway=gateway,
            clients=f"ssl_verify_client on; ssl_client_certificate {client_ca};"
            if client_ca
            else "",
        )
    )
    process = subprocess.Popen([str(NGINX), "-c", configuration, "-e", home / "error.log"])
    try:
        yield f"https://{address}:{port}", certificate
    finally:
        process.terminate()
        process.wait(timeout=10)
