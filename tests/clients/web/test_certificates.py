"""Certificates as OpenSSL makes them, and clients that start with a TLS handshake."""

import socket
import ssl
import struct
import subprocess
import unittest

from harness import BINARY, Server, make_folder


class CertificateTest(unittest.TestCase):
    def test_self_signed_certificate_and_direct_tls(self):
        folder = make_folder()
        for name in ["own", "other"]:
            request = f"req -x509 -nodes -subj /CN=db -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}"
            subprocess.run(["openssl", *request.split()], cwd=folder, check=True, capture_output=True)
        server = Server(pg_tls_cert=folder / "own", pg_tls_key=folder / "own.key").start()
        for name, printed in [("own", "n\n1\n"), ("other", "")]:
            url = f"postgresql://root@127.0.0.1:{server.port}/postgres?sslmode=verify-full&sslrootcert={folder / name}"
            export = [BINARY, "export", "--server", url, "--query", "SELECT 1 AS n", "--out", "-"]
            result = subprocess.run(export, capture_output=True, text=True, check=False)
            self.assertEqual(result.stdout, printed, result.stderr)

        context = ssl.create_default_context(cafile=folder / "own")
        context.set_alpn_protocols(["postgresql"])
        with context.wrap_socket(socket.create_connection(("127.0.0.1", server.port)), server_hostname="127.0.0.1") as tls:
            startup = b"user\0root\0database\0postgres\0\0"
            tls.sendall(struct.pack("!ii", len(startup) + 8, 3 << 16) + startup)
            self.assertEqual(tls.recv(1), b"R")
